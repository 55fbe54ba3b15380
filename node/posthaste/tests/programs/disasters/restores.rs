//! A restore decides from all the copies, or waits.

use super::*;
use crate::advice::{body, confirm_and_start, files_with, flip_bit_in, follow, send_each};

const SMALL_FILES: [&str; 2] = ["--segment-bytes-max=19MiB", "--snapshot-log-bytes=1MiB"];

/// Starts a cluster whose first segment, with messages 0 to 9, is older than its snapshot. Returns the flag to restore it.
async fn start_with_an_archived_segment(site: &mut Site) -> (Client, String) {
    let client = site.with_messages(0..10).await;
    while (1..=3).any(|it| files_with(&site.data(it), "seg").len() < 3) {
        client.queue("bulk").send(vec![7; 1 << 20].into(), Default::default()).await.unwrap();
    }
    let restore = format!("--restore-volumes={}", id_of(&client));
    (client, restore)
}

fn delete_oldest_segment(site: &Site, number: usize) {
    std::fs::remove_file(&files_with(&site.data(number), "seg")[0]).unwrap();
}

/// Does what the `mv` command in a refusal does.
fn rename_as_advised(log: &str) {
    let (_, advice) = log.split_once("`mv ").expect(log);
    let [from, to] = Vec::from_iter(advice.split('`').next().unwrap().split(' '))[..] else {
        panic!("{log}")
    };
    std::fs::rename(from, to).unwrap();
}

#[tokio::test]
async fn a_copy_without_old_bodies_or_with_a_corrupt_one_loses_against_an_equally_new_one() {
    let mut site = Site::new(&SMALL_FILES);
    let (client, restore) = start_with_an_archived_segment(&mut site).await;
    site.kill_all();
    drop(client);
    // All three get the same log, whatever was in flight.
    for number in [1, 2] {
        site.detach(number);
        copy_directory(&site.data(3), &site.data(number));
    }
    delete_oldest_segment(&site, 1);
    flip_bit_in(&site.data(2), &body(5));
    site.start_all(&[&restore]);
    for number in [1, 2] {
        site.node(number).wait_for_line("this copy is incomplete");
    }
    site.node(3).wait_for_line("restore complete");
    site.assert_has(0..10).await;
    assert_eq!(site.doctor_until(|it| !it.contains("soon:")).await.0, 0);
}

#[tokio::test]
async fn an_incomplete_newest_copy_is_not_restored_and_says_how_to_do_without_it() {
    let mut site = Site::new(&SMALL_FILES);
    let (client, restore) = start_with_an_archived_segment(&mut site).await;
    site.wait_for_all(&client).await;
    site.kill(3);
    send_each(&client, 10..12).await;
    site.kill_all();
    site.detach(2);
    delete_oldest_segment(&site, 1);
    [2, 3].into_iter().for_each(|number| _ = site.start(number, &[&restore]));
    let log = site.refusal(1, &[&restore]);
    assert_contains(&log, "the bodies of");
    rename_as_advised(&log);
    site.start(1, &[&restore]);
    site.assert_has(0..10).await;
}

#[tokio::test]
async fn an_abandoned_restore_starts_no_empty_cluster_and_names_the_way_back() {
    let mut site = Site::new(&[]);
    let old = id_of(&site.with_messages(0..100).await);
    site.kill_all();
    for number in 1..=3 {
        site.start(number, &[&format!("--restore-volumes={old}")])
            .wait_for_line("this copy ends with");
        site.kill(number);
    }
    assert_contains(&site.refusal(1, &["--restore-volumes=show"]), &old.to_string());
    let (data, member) =
        (format!("--data={}", site.data(1)), format!("--member=1={}", site.addresses[0]));
    for command in [&["start", &data][..], &["init", &data, "--cluster=new", "--node=1", &member]] {
        assert_contains(&stderr_of_failure(1, &run(command)), "was never restored");
    }
    assert_contains(&stdout_of_success(&run(&["inspect", &site.data(1)])), "was never restored");
    site.detach(3);
    site.start_all(&[]);
    let [advice, _] = [1, 2].map(|number| site.node(number).wait_for_line("was never restored"));
    site.node(3).wait_for_line("no node of this cluster is running");
    site.start_all(&[&advised_restore(&advice)]);
    site.assert_has(0..100).await;
}

#[tokio::test]
async fn an_empty_majority_names_the_restore_that_brings_the_cluster_back() {
    let mut site = Site::new(&[]);
    site.with_messages(0..10).await;
    [1, 2].into_iter().for_each(|number| _ = site.detach(number));
    site.start_all(&[]);
    let advice = site.node(1).wait_for_line("has no reachable leader");
    site.start_all(&[&advised_restore(&advice)]);
    site.assert_has(0..10).await;
}

#[tokio::test]
async fn a_newer_copy_that_comes_late_is_reported_until_it_is_dismissed() {
    let mut site = Site::new(&[]);
    let client = site.with_messages(0..10).await;
    let restore = format!("--restore-volumes={}", id_of(&client));
    site.kill_all();
    let older = [1, 2].map(|number| site.file(&format!("snapshot-{number}")));
    (1..).zip(&older).for_each(|(number, to)| copy_directory(&site.data(number), to));
    site.with_messages(10..20).await;
    site.kill_all();
    let newest = site.detach(3);
    (1..).zip(&older).for_each(|(number, volume)| site.attach(number, volume));
    site.start_all(&[&restore]);
    site.assert_has(0..10).await;
    assert_eq!(site.doctor_until(|it| !it.contains("soon:")).await.0, 0);

    site.attach(3, &newest);
    site.start(3, &[&restore]).wait_for_line("is newer than what was restored");
    // The report outlives another restore.
    let again = format!("--restore-volumes={}", id_of(&site.whole().await));
    site.start_all(&[&again]);
    site.whole().await;
    site.kill_all();
    [1, 2].into_iter().for_each(|number| _ = site.start(number, &[]));
    let (code, findings) =
        site.doctor_until(|it| it.contains("newer than what was restored")).await;
    assert_eq!(code, 1);

    let (new, address) = (site.file("new"), free_addresses(1).remove(0));
    let advice = findings.lines().find(|it| it.contains("newer than")).unwrap();
    let report =
        follow(advice, "recover-from-lost-quorum", &[("NEWDIR", &new), ("HOST:PORT", &address)]);
    let (_node, rescued) =
        confirm_and_start(&stdout_of_success(&report), "recover-from-lost-quorum").await;
    assert_eq!(drain(&rescued, QUEUE).await, bodies(0..20));

    assert_contains(advice, "`posthaste doctor --dismiss-losses`");
    site.connect().await.admin().members().await.unwrap();
    stdout_of_success(&site.posthaste(&["doctor", "--dismiss-losses"]));
    site.start_all(&[]);
    site.whole().await;
    site.doctor_until(str::is_empty).await;
}

#[tokio::test]
async fn a_volume_that_is_mounted_while_the_others_wait_is_restored() {
    let mut site = Site::new(&[]);
    let restore = format!("--restore-volumes={}", id_of(&site.with_messages(0..10).await));
    let [.., volume] = [1, 2, 3].map(|number| site.detach(number));
    site.start_all(&[&restore]);
    site.node(1).wait_for_line("no member has data to restore yet");
    site.attach(3, &volume);
    site.start(3, &[&restore]);
    site.assert_has(0..10).await;
}

#[tokio::test]
async fn a_copy_that_joins_a_reinstalled_cluster_is_reported_and_can_be_recovered() {
    let mut site = Site::new(&[]).secured(Some(Secret::mint().unwrap()));
    let restore = format!("--restore-volumes={}", id_of(&site.with_messages(0..10).await));
    let [.., old] = [1, 2, 3].map(|number| site.detach(number));
    site.with_messages(10..11).await;
    site.attach(3, &old);
    site.start(3, &[&restore]);
    site.node(1).wait_for_line("which was never restored");
    let pass = format!("--pass={}/admin.pass", site.data(1));
    let (_, findings) = doctor_until(&[&pass], |it| it.contains("never restored")).await;
    let advice = findings.lines().find(|it| it.contains("never restored")).unwrap();
    let (new, address) = (site.file("new"), free_addresses(1).remove(0));
    let report =
        follow(advice, "recover-from-lost-quorum", &[("NEWDIR", &new), ("HOST:PORT", &address)]);
    assert_contains(&stdout_of_success(&report), "--confirm-cluster");
}

#[tokio::test]
async fn a_copy_that_loses_against_older_snapshots_with_a_later_term_is_reported() {
    let mut site = Site::new(&[]);
    let restore = format!("--restore-volumes={}", id_of(&site.with_messages(0..5).await));
    let older = [1, 2].map(|number| site.file(&format!("snapshot-{number}")));
    (1..).zip(&older).for_each(|(number, to)| copy_directory(&site.data(number), to));
    let client = site.connect().await;
    send_each(&client, 5..30).await;
    site.wait_for_all(&client).await;
    site.kill_all();
    (1..).zip(&older).for_each(|(number, volume)| site.attach(number, volume));
    [1, 2].into_iter().for_each(|number| _ = site.start(number, &[]));
    send_each(&site.connect().await, 30..31).await;
    site.kill_all();
    let from = [1, 2, 3].map(|number| format!("--from={}", site.data(number)));
    let salvage = |from: &[String]| {
        let fixed = ["salvage".to_owned(), format!("--data={}", site.file("new"))];
        run(&[&fixed, from].concat())
    };
    assert_contains(&stderr_of_failure(1, &salvage(&from)), "salvage their directories separately");
    assert_contains(&stdout_of_success(&salvage(&from[2..])), "30 message(s)");
    site.start_all(&[&restore]);
    site.doctor_until(|it| it.contains("has acknowledged entries that the restore lacks")).await;
}
