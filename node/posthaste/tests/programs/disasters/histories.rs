//! Nothing that a client or a node carries from one history counts in another.

use super::*;
use crate::advice::{body, send_each};
use client::ErrorKind;
use std::time::Duration;

#[tokio::test]
async fn a_reinstalled_cluster_has_a_new_id_and_refuses_the_clients_of_the_old_one() {
    for secret in secrets() {
        let mut site = Site::new(&[]).secured(secret);
        let old = site.with_messages(0..1).await;
        (1..=3).for_each(|number| _ = site.detach(number));
        let new = site.with_messages(10..15).await;
        assert_ne!(id_of(&old), id_of(&new));
        let error = old.queue(QUEUE).send(body(1).into(), Default::default()).await.unwrap_err();
        assert_contains(&error.to_string(), "the cluster was replaced");
        site.assert_has(10..15).await;
    }
}

#[tokio::test]
async fn an_id_in_the_start_command_names_a_new_cluster_and_finds_an_initialised_one() {
    let mut site = Site::new(&[]);
    let data = site.data(1);
    let init = ["init", "--cluster=new", "--node=1", "--data", &data].map(str::to_owned);
    let id = created_cluster_id(&run(&[&init[..], &member_flags(&site.addresses)].concat()));
    let start_all = |site: &mut Site| {
        site.kill_all();
        for number in 1..=3 {
            let mut arguments = site.arguments(number, &[]);
            arguments[1] = format!("--cluster={id}");
            site.nodes[number - 1] = Some(Process::start(&arguments, &[]));
        }
    };
    start_all(&mut site);
    assert_eq!(id_of(&site.whole().await), id);
    (1..=3).for_each(|number| _ = site.detach(number));
    start_all(&mut site);
    let client = site.whole().await;
    assert_ne!(id_of(&client), id);
    send_each(&client, 0..3).await;
    site.detach(2);
    start_all(&mut site);
    site.assert_has(0..3).await;
}

/// `init` is offline, and cannot know that its id was used before.
fn initialise_again(cluster: &mut Cluster) -> Vec<String> {
    cluster.kill_all();
    Vec::from_iter((1..=3).map(NodeId).map(|node| {
        let kept = cluster.file(&format!("old-{node}"));
        std::fs::rename(cluster.data(node), &kept).unwrap();
        cluster.init_node(node, &cluster.id.to_string());
        kept
    }))
}

#[tokio::test]
async fn a_cluster_with_an_old_id_gives_no_session_or_handle_of_its_predecessor_to_another_client()
{
    let (mut cluster, old) = Cluster::with_client(3, &[]).await;
    let nodes = format!("--nodes={}", cluster.addresses.join(","));
    send_each(&old, 0..1).await;
    let lease = async |client: &Client| {
        client.queue(QUEUE).receive(1, LEASE).await.unwrap()[0].delivery.handle
    };
    let old_handle = lease(&old).await;
    initialise_again(&mut cluster);
    cluster.start_all(&[]);
    let new = cluster.connect().await;
    wait_for_feature_level(&new).await;
    send_each(&new, 10..11).await;
    let mut handle = lease(&new).await;
    handle.0.token = old_handle.0.token;
    stderr_of_failure(5, &posthaste(&[&nodes, "ack", QUEUE, &handle.to_string()]));

    let mut acknowledged = Vec::new();
    for number in 20..26 {
        send_each(&new, number..number + 1).await;
        acknowledged.push(number);
        match old.queue(QUEUE).send(body(number + 10).into(), Default::default()).await {
            Ok(_) => acknowledged.push(number + 10),
            Err(error) => assert_eq!(error.kind(), ErrorKind::OutcomeUnknown, "{error}"),
        }
    }
    assert!(acknowledged.len() >= 11, "the old client starts afresh");
    assert_eq!(drain(&new, QUEUE).await, bodies(acknowledged));
}

#[tokio::test]
async fn an_old_volume_is_refused_with_advice_and_the_others_go_on() {
    for secret in secrets() {
        let mut site = Site::new(&[]).secured(secret);
        let old = id_of(&site.with_messages(0..1).await);
        let [.., volume] = [1, 2, 3].map(|number| site.detach(number));
        let client = site.with_messages(10..12).await;
        site.attach(3, &volume);
        let log = site.refusal(3, &[]);
        for part in
            [&format!("directory is from cluster {old}"), "Keep this directory", "move it aside"]
        {
            assert_contains(&log, part);
        }
        send_each(&client, 12..14).await;
        site.detach(3);
        site.start(3, &[]);
        site.assert_has(10..14).await;
    }
}

#[tokio::test]
async fn an_old_volume_with_the_same_cluster_id_stops_only_itself_also_while_the_others_restart() {
    let (mut cluster, client) = Cluster::with_client(3, &[]).await;
    send_each(&client, 0..1).await;
    crate::advice::wait_for_all(&cluster, &client).await;
    let old = initialise_again(&mut cluster).pop().unwrap();
    cluster.start_all(&[]);
    let client = cluster.connect().await;
    wait_for_feature_level(&client).await;
    send_each(&client, 10..12).await;
    crate::advice::wait_for_all(&cluster, &client).await;
    cluster.kill_all();

    let mut third = Process::start(&["start", "--data", &old], &[]);
    cluster.start_node(NodeId(1), &[]);
    cluster.process(NodeId(1)).wait_for_line("do not know each other");
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.start_node(NodeId(2), &[]);
    third.wait_for_line("node 3 previously used another data directory");
    assert_eq!(third.wait().code(), Some(1));
    assert_eq!(drain(&client, QUEUE).await, bodies(10..12));
}

#[tokio::test]
async fn a_second_cluster_whose_list_has_one_address_of_the_first_does_not_join_it() {
    let (mut first, mut second) = (Site::new(&[]), Site::new(&[]));
    first.with_messages(0..3).await;
    let right = std::mem::replace(&mut second.addresses[2], first.addresses[2].clone());
    for number in [1, 2] {
        second.start(number, &[]).wait_for_line("names only 1 of the 3 voters");
    }
    first.assert_has(0..3).await;
    second.addresses[2] = right;
    second.with_messages(10..11).await;
    second.assert_has(10..11).await;
}

#[tokio::test]
async fn doctor_reports_two_clusters_at_the_given_addresses() {
    let (mut first, mut second) = (Site::new(&[]), Site::new(&[]));
    first.with_messages(0..1).await;
    second.with_messages(0..1).await;
    first.addresses[2].clone_from(&second.addresses[2]);
    assert_eq!(first.doctor_until(|it| it.contains("two clusters answer")).await.0, 1);
}

#[tokio::test]
async fn a_majority_that_was_rolled_back_and_uses_a_term_again_is_found_out() {
    for later in [0, 20] {
        let mut site = Site::new(&[]);
        site.with_messages(0..5).await;
        site.kill_all();
        let older = [1, 2].map(|number| site.file(&format!("snapshot-{number}")));
        (1..).zip(&older).for_each(|(number, to)| copy_directory(&site.data(number), to));
        site.with_messages(5..15).await;
        site.kill_all();
        (1..).zip(&older).for_each(|(number, volume)| site.attach(number, volume));
        [1, 2].into_iter().for_each(|number| _ = site.start(number, &[]));
        send_each(&site.connect().await, 20..21 + later).await;
        site.start(3, &[]);
        site.doctor_until(|it| it.contains("has lost acknowledged data")).await;
    }
}

#[tokio::test]
async fn a_term_that_was_used_again_is_found_out_after_a_further_election() {
    let mut site = Site::new(&[]);
    site.with_messages(0..5).await;
    site.kill_all();
    let older = [1, 2].map(|number| site.file(&format!("snapshot-{number}")));
    (1..).zip(&older).for_each(|(number, to)| copy_directory(&site.data(number), to));
    site.with_messages(5..15).await;
    [1, 2].into_iter().for_each(|number| site.kill(number));
    // The second run makes the last entry durable, so that no leader has to send it again.
    site.nodes[2].as_mut().unwrap().terminate();
    site.start(3, &[]).wait_for_line("pre-candidate");
    site.nodes[2].as_mut().unwrap().terminate();
    (1..).zip(&older).for_each(|(number, volume)| site.attach(number, volume));
    for numbers in [20..60, 60..61] {
        site.kill_all();
        [1, 2].into_iter().for_each(|number| _ = site.start(number, &[]));
        send_each(&site.connect().await, numbers).await;
    }
    // The members' positions are saved at intervals, so a node may have none.
    _ = std::fs::remove_file(format!("{}/vouched", site.data(3)));
    site.start(3, &[]);
    site.doctor_until(|it| it.contains("has lost acknowledged data")).await;
}
