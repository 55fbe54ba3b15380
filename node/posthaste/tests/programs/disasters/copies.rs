//! Nodes can move, and a copy at other addresses never talks to its original.

use super::*;
use crate::advice::send_each;

fn copy_of(original: &Site) -> Site {
    let copy = Site::new(&[]).secured(original.secret.clone());
    (1..=3).for_each(|number| copy_directory(&original.data(number), &copy.data(number)));
    copy
}

#[tokio::test]
async fn a_copy_of_a_running_cluster_refuses_to_start_and_is_restored_as_it_advises() {
    for secret in secrets() {
        let mut original = Site::new(&[]).secured(secret);
        let client = original.with_messages(0..5).await;
        let mut copy = copy_of(&original);
        send_each(&client, 5..10).await;
        let [log, ..] = [1, 2, 3, 1].map(|number| copy.refusal(number, &[]));
        assert_contains(&log, "this data directory is a copy");
        copy.start_all(&[&advised_restore(&log)]);
        copy.assert_has(0..5).await;
        original.assert_has(0..10).await;
    }
}

#[tokio::test]
async fn a_copy_whose_own_original_is_down_reaches_none_of_the_others() {
    for secret in secrets() {
        let mut original = Site::new(&[]).secured(secret);
        let client = original.with_messages(0..5).await;
        let mut copy = copy_of(&original);
        original.kill(1);
        send_each(&client, 5..10).await;
        copy.start(1, &[]).wait_for_line("cannot reach node");
        let way_in = match copy.secret {
            Some(_) => format!("--pass={}/admin.pass", copy.data(1)),
            None => format!("--nodes={}", copy.addresses[0]),
        };
        stderr_of_failure(4, &posthaste(&[&way_in, "--timeout=3s", "receive", QUEUE, "--take"]));
        original.start(1, &[]);
        original.assert_has(0..10).await;
    }
}

#[tokio::test]
async fn a_cloned_machine_with_the_same_command_refuses_to_start() {
    let mut original = Site::new(&[]);
    original.with_messages(0..1).await;
    let mut clone = copy_of(&original);
    let listen = format!("--listen={}", clone.addresses[0]);
    clone.addresses.clone_from(&original.addresses);
    assert_contains(&clone.refusal(1, &[&listen]), "this data directory is a copy");
}

#[tokio::test]
async fn all_nodes_move_by_their_list_after_a_replacement_and_after_a_restore() {
    for secret in secrets() {
        let mut site = Site::new(&[]).secured(secret);
        let old = id_of(&site.with_messages(0..3).await);
        site.detach(3);
        for flags in [&[][..], &[&*format!("--restore-volumes={old}")]] {
            site.start_all(flags);
            site.whole().await;
            site.kill_all();
            site.addresses = free_addresses(3);
            site.start_all(&[]);
            site.whole().await;
        }
        site.assert_has(0..3).await;
    }
}

#[tokio::test]
async fn a_replaced_node_moves_alone_also_with_its_address_as_a_flag() {
    let mut site = Site::new(&[]);
    site.with_messages(0..3).await;
    site.detach(3);
    site.start(3, &[]);
    site.whole().await;
    site.addresses[2] = free_addresses(1).remove(0);
    site.start(3, &[&format!("--address={}", site.addresses[2])]);
    site.assert_has(0..3).await;
}

#[tokio::test]
async fn nodes_whose_volumes_were_swapped_go_on_at_each_others_addresses() {
    let mut site = Site::new(&[]);
    site.with_messages(0..3).await;
    let [one, other] = [1, 2].map(|number| site.detach(number));
    site.attach(1, &other);
    site.attach(2, &one);
    site.start_all(&[]);
    let client = site.connect().await;
    until("the members have their new addresses", async || {
        client
            .admin()
            .members()
            .await
            .is_ok_and(|it| it.membership.members()[0].address == site.addresses[1])
    })
    .await;
    site.assert_has(0..3).await;
}

#[tokio::test]
async fn a_copy_reaches_no_original_after_a_restart_without_its_list_or_at_the_first_addresses() {
    let mut original = Site::new(&[]);
    original.with_messages(0..5).await;
    let first = std::mem::replace(&mut original.addresses, free_addresses(3));
    original.with_messages(5..10).await;
    let mut copy = copy_of(&original);
    copy.addresses = first;
    original.kill(1);
    copy.start(1, &[]).wait_for_line("cannot reach node");
    let take = |site: &Site| site.posthaste(&["--timeout=3s", "receive", QUEUE, "--take"]);
    stderr_of_failure(4, &take(&copy));
    copy.kill(1);
    let restarted = Process::start(&["start".to_owned(), format!("--data={}", copy.data(1))], &[]);
    restarted.wait_for_line("listening on");
    stderr_of_failure(4, &take(&copy));
    original.start(1, &[]);
    original.assert_has(0..10).await;
}

#[tokio::test]
async fn the_credentials_of_a_copy_that_waits_for_its_restore_do_not_lead_to_the_original() {
    let mut original = Site::new(&[]).secured(Some(Secret::mint().unwrap()));
    let restore = format!("--restore-volumes={}", id_of(&original.with_messages(0..5).await));
    let mut copy = copy_of(&original);
    copy.start(1, &[&restore]).wait_for_line("waiting for node");
    let pass = Pass::read(&Path::new(&copy.data(1)).join("admin.pass")).unwrap();
    assert_eq!(pass.nodes, copy.addresses[..1]);
}

#[tokio::test]
async fn one_node_of_another_history_does_not_stop_a_node_that_moves() {
    let mut site = Site::new(&[]);
    site.with_messages(0..1).await;
    let [old, ..] = [1, 2, 3].map(|number| site.detach(number));
    site.with_messages(1..3).await;
    let own = site.detach(1);
    site.attach(1, &old);
    site.kill_all();
    site.addresses = free_addresses(3);
    for number in [1, 2] {
        site.start(number, &[]).wait_for_line("cannot reach node");
    }
    // It would have stopped by now.
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    site.start(3, &[]);
    site.attach(1, &own);
    site.start(1, &[]);
    site.assert_has(1..3).await;
}

#[tokio::test]
async fn a_disk_that_is_lost_in_a_move_leaves_no_dead_voter() {
    let mut site = Site::new(&[]);
    site.with_messages(0..3).await;
    site.detach(3);
    site.kill_all();
    site.addresses = free_addresses(3);
    site.start_all(&[]);
    site.node(3).wait_for_line("run `posthaste members remove 3`");
    until("it is removed", async || site.posthaste(&["members", "remove", "3"]).status.success())
        .await;
    site.assert_has(0..3).await;
}

#[tokio::test]
async fn a_node_does_not_move_to_the_address_of_a_running_member() {
    for secret in secrets() {
        let mut site = Site::new(&[]).secured(secret);
        site.with_messages(0..1).await;
        let listen = format!("--listen={}", site.addresses[0]);
        site.addresses.swap(0, 1);
        assert_contains(&site.refusal(1, &[&listen]), "cannot move there");
    }
}

#[tokio::test]
async fn a_member_that_the_list_of_a_move_lacks_is_named() {
    let mut site = Site::new(&[]);
    site.with_messages(0..1).await;
    let mut all = std::mem::replace(&mut site.addresses, free_addresses(2));
    [1, 2].into_iter().for_each(|number| site.kill(number));
    for number in [1, 2] {
        site.start(number, &[]).wait_for_line(&format!("a member list that lacks {}", all[2]));
    }
    site.doctor_until(|it| it.contains("a member list that lacks node 3")).await;
    site.addresses.extend(all.pop());
    [1, 2].into_iter().for_each(|number| _ = site.start(number, &[]));
    site.assert_has(0..1).await;
}

#[tokio::test]
async fn copies_that_are_given_only_each_other_reach_no_original() {
    let mut original = Site::new(&[]);
    original.with_messages(0..1).await;
    original.kill_all();
    let copy = copy_of(&original);
    let _copies = [(1, 2), (2, 1)].map(|(own, other)| {
        let flags = [
            format!("--data={}", copy.data(own)),
            format!("--address={}", copy.addresses[own - 1]),
            format!("--member={other}={}", copy.addresses[other - 1]),
        ];
        Process::start(&[&["start".to_owned()], &flags[..]].concat(), &[])
    });
    original.start(3, &[]);
    let client = copy.connect().await;
    send_each(&client, 1..2).await;
    copy.doctor_until(|it| it.contains("a member list that lacks node 3")).await;
    original.start_all(&[]);
    original.assert_has(0..1).await;
}
