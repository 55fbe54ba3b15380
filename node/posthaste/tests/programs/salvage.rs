//! `posthasted salvage`, the messages that lead to it, and what `inspect --verify` notices before.

use crate::QUEUE;
use crate::advice::*;
use crate::lost_quorum::files_of;
use crate::support::*;
use client::{Client, NewMessage, ReceiveMode};
use engine::ids::NodeId;
use engine::storage::disk::{Disk, DiskError, DiskOp, FileName};
use engine::storage::format::Owner;
use serde_json::Value;

const NODE: NodeId = NodeId(1);
const SMALL_FILES: [&str; 2] = ["--segment-bytes-max=19MiB", "--snapshot-log-bytes=1MiB"];

fn dry_run(cluster: &Cluster, flags: &[&str]) -> String {
    let (from, new) = (cluster.data(NODE), cluster.file("new"));
    stdout_of_success(&run(&[&["salvage", "--from", &from, "--data", &new], flags].concat()))
}

fn json_report(cluster: &Cluster) -> Value {
    serde_json::from_str(&dry_run(cluster, &["--json"])).unwrap()
}

async fn salvage(cluster: &Cluster) -> (Process, Client) {
    confirm_and_start(&dry_run(cluster, &[]), "salvage").await
}

/// Sends until the first segment is closed and covered by a snapshot.
async fn archive_first_segment(cluster: &Cluster, client: &Client) {
    for _ in 0..30 {
        client.queue("bulk").send(vec![7; 1 << 20].into(), Default::default()).await.unwrap();
    }
    wait_for_all(cluster, client).await;
}

#[tokio::test]
async fn a_flipped_bit_on_a_single_node_costs_one_message_of_a_thousand() {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    send_each(&client, 1..1_001).await;
    stop_all(&mut cluster);
    let (from, new) = (cluster.data(NODE), cluster.file("new"));
    flip_bit_in(&from, &body(15));
    cluster.start_all(&[]);
    let (advice, all) = finding(&cluster, "node 1 lacks entry").await;
    assert!(!all.contains("start more nodes") && !all.contains("members replace"), "{all}");
    let values = [("DIR", &*from), ("NEWDIR", &*new)];
    assert_contains(&stderr_of_failure(1, &follow(&advice, "salvage", &values)), "is in use");
    stop_all(&mut cluster);

    let (before, confirm) = (files_of(&from), format!("--confirm-cluster={}", cluster.id));
    let refusal = run(&["recover-from-lost-quorum", "--from", &from, "--data", &new, &confirm]);
    let report = stdout_of_success(&follow(&stderr_of_failure(1, &refusal), "salvage", &[]));
    assert_eq!(report, stdout_of_success(&follow(&advice, "salvage", &values)));
    assert!(!std::path::Path::new(&new).exists(), "a report makes nothing");
    let json = json_report(&cluster);
    let [lost] = &json["lost_entries"].as_array().unwrap()[..] else { panic!("{json}") };
    assert_eq!((&lost["first"], &json["messages"]), (&lost["last"], &999.into()));
    assert_contains(&advice, &format!("lacks entry {}", lost["first"]));
    assert_contains(&report, &format!("entry {}", lost["first"]));

    let (_node, client) = confirm_and_start(&report, "salvage").await;
    send_each(&client, 1_001..1_002).await;
    assert_eq!(drain(&client, QUEUE).await, bodies((1..1_002).filter(|it| *it != 15)));
    assert_eq!(files_of(&from), before, "the old directory is as it was");
}

/// The log has the feature level, a session, sends, receives with and without a lease, and acknowledgements.
#[tokio::test]
async fn whichever_entry_is_lost_no_message_of_another_entry_is() {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    let queue = client.queue(QUEUE);
    send_each(&client, 0..5).await;
    for _ in 0..2 {
        acknowledge_all(&queue, &queue.receive(1, LEASE).await.unwrap()).await;
    }
    assert_eq!(queue.receive(1, ReceiveMode::Take).await.unwrap().len(), 1);
    send_each(&cluster.connect().await, 5..6).await;
    stop_all(&mut cluster);
    let data = cluster.data(NODE);
    let segment = files_with(&data, "seg").remove(0);
    let intact = std::fs::read(&segment).unwrap();
    assert_eq!(json_report(&cluster)["messages"], 3);
    let mut lost_acknowledgements = 0;
    for record in
        parse_json_lines(&stdout_of_success(&run(&["inspect", "--records", "--json", &data])))
    {
        let [at, len] = ["offset", "bytes"].map(|it| record[it].as_u64().unwrap() as usize);
        let mut bytes = intact.clone();
        bytes[at..at + len].fill(0);
        std::fs::write(&segment, bytes).unwrap();
        let json = json_report(&cluster);
        assert_eq!(json["lost_entries"][0]["first"], record["index"]);
        let (mut node, client) = salvage(&cluster).await;
        // A lease from before the lost entry still hides its message.
        let text =
            stdout_of_success(&posthaste(&["--nodes", &cluster.addresses[0], "browse", QUEUE]));
        let browsed = Vec::from_iter((0..6).filter(|it| text.contains(&body(*it))));
        lost_acknowledgements += browsed.iter().filter(|it| **it < 2).count();
        let lost = String::from_utf8_lossy(&intact[at..at + len]);
        let waiting = bodies((3..6).filter(|it| !lost.contains(&body(*it))));
        assert!(drain(&client, QUEUE).await.ends_with(&waiting), "{record}: {browsed:?}");
        node.kill();
        std::fs::remove_dir_all(cluster.file("new")).unwrap();
    }
    assert_eq!(
        lost_acknowledgements, 2,
        "an acknowledged message returns only if that entry is lost"
    );
}

#[tokio::test]
async fn corrupt_headers_and_a_corrupt_identity_cost_no_message() {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    send_each(&client, 0..10).await;
    stop_all(&mut cluster);
    let data = cluster.data(NODE);
    change_segment(&data, &body(0), |bytes, _| {
        let (blocks, _) = bytes.as_chunks_mut::<64>();
        blocks.iter_mut().filter(|it| &it[8..11] == b"PHF").for_each(|it| it[30] ^= 1);
    });
    std::fs::write(format!("{data}/identity"), "corrupt").unwrap();
    assert_contains(
        &stderr_of_failure(1, &run(&["start", "--data", &data])),
        "keep this directory",
    );
    let report = dry_run(&cluster, &["--address", &cluster.addresses[0]]);
    assert_contains(&report, "No entry or message is known to be lost");
    let (_node, client) = confirm_and_start(&report, "salvage").await;
    assert_eq!(drain(&client, QUEUE).await, bodies(0..10));
}

#[tokio::test]
async fn a_lost_queue_is_created_again_and_messages_to_a_lost_topic_are_listed() {
    let (mut cluster, _client) = Cluster::with_client(1, &[]).await;
    for command in [
        "queue create jobs --grouped",
        "topic create news",
        "send jobs first --group a",
        "publish news second",
    ] {
        let words = ["--nodes", &cluster.addresses[0]].into_iter().chain(command.split(' '));
        stdout_of_success(&posthaste(&Vec::from_iter(words)));
    }
    stop_all(&mut cluster);
    ["jobs", "news"].into_iter().for_each(|name| flip_bit_in(&cluster.data(NODE), name));
    let json = json_report(&cluster);
    assert_eq!(
        (&json["lost_message_count"], &json["lost_messages"][0]["to"]),
        (&1.into(), &"news".into())
    );
    let (_node, client) = salvage(&cluster).await;
    assert_eq!(drain(&client, "jobs").await, ["first"]);
}

#[tokio::test]
async fn any_intact_copy_is_used_when_one_entry_is_corrupt_on_all_nodes() {
    let (mut cluster, client) = Cluster::with_client(3, &[]).await;
    send_each(&client, 0..10).await;
    wait_for_all(&cluster, &client).await;
    stop_all(&mut cluster);
    let from = [1, 2, 3].map(|node| cluster.data(NodeId(node)));
    from.iter().for_each(|data| flip_bit_in(data, &body(1)));
    cluster.start_all(&[]);
    let (advice, _) = finding(&cluster, "--from DIR --from DIR --from DIR").await;
    stop_all(&mut cluster);
    (3..).zip(&from).for_each(|(number, data)| flip_bit_in(data, &body(number)));
    let new = cluster.file("new");
    let values = [("DIR", &*from[0]), ("DIR", &from[1]), ("DIR", &from[2]), ("NEWDIR", &new)];
    let report = stdout_of_success(&follow(&advice, "salvage", &values));
    let other = Cluster::init(1);
    let mixed = run(&["salvage", "--from", &from[0], "--from", &other.data(NODE), "--data", &new]);
    assert_contains(&stderr_of_failure(1, &mixed), &other.id.to_string());
    let (_node, client) = confirm_and_start(&report, "salvage").await;
    assert_eq!(drain(&client, QUEUE).await, bodies((0..10).filter(|it| *it != 1)));
}

#[tokio::test]
async fn a_backup_that_lacks_an_old_body_on_all_nodes_leads_to_a_salvage_that_names_the_message() {
    let (mut cluster, client) = Cluster::with_client(3, &SMALL_FILES).await;
    let id = client.mint_id();
    send_all(&client.queue(QUEUE), [NewMessage::default().id(id).body(body(0))]).await.unwrap();
    send_each(&client, 1..10).await;
    archive_first_segment(&cluster, &client).await;
    stop_all(&mut cluster);
    (1..=3).for_each(|node| flip_bit_in(&cluster.data(NodeId(node)), &body(0)));
    cluster.start_all(&SMALL_FILES);
    client.list().await.unwrap();
    let (nodes, file) = (cluster.addresses.join(","), cluster.file("backup"));
    let backup = || posthaste(&["--nodes", &nodes, "backup", &file]);
    let advice = stderr_of_failure(6, &backup());
    assert_contains(&advice, "corrupt or missing");
    stop_all(&mut cluster);
    let (from, new) = (cluster.data(NODE), cluster.file("new"));
    let report =
        stdout_of_success(&follow(&advice, "salvage", &[("DIR", &from), ("NEWDIR", &new)]));
    assert_contains(&report, &format!("message {id} of {QUEUE}"));
    let (_node, client) = confirm_and_start(&report, "salvage").await;
    stdout_of_success(&backup());
    assert_eq!(drain(&client, QUEUE).await, bodies(1..10));
}

#[tokio::test]
async fn a_deleted_old_segment_is_noticed_and_the_log_stands_in_for_corrupt_snapshots() {
    let (mut cluster, client) = Cluster::with_client(1, &SMALL_FILES).await;
    send_each(&client, 0..5).await;
    archive_first_segment(&cluster, &client).await;
    send_each(&client, 5..10).await;
    stop_all(&mut cluster);
    let data = cluster.data(NODE);
    stdout_of_success(&run(&["inspect", "--verify", &data]));
    std::fs::remove_file(&files_with(&data, "seg")[0]).unwrap();
    assert_contains(&failed_verification(&data), "bodies");
    files_with(&data, "snap").iter().for_each(|it| std::fs::write(it, "corrupt").unwrap());
    assert_eq!(json_report(&cluster)["lost_entries"][0]["first"], 1);
    let (_node, client) = salvage(&cluster).await;
    assert_eq!(drain(&client, QUEUE).await, bodies(5..10));
}

#[tokio::test]
async fn verification_notices_bad_metadata_files_and_a_snapshot_that_cannot_be_restored() {
    use engine::storage::format::{SnapshotHeader, decode_snapshot, encode_snapshot_head};
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    send_each(&client, 0..5).await;
    stdout_of_success(&posthaste(&[
        "--nodes",
        &cluster.addresses[0],
        "backup",
        &cluster.file("backup"),
    ]));
    stop_all(&mut cluster);
    let (data, owner) = (cluster.data(NODE), Owner::new(cluster.id, Default::default(), NODE));
    let verify_with = |name: &str, bytes: &[u8]| {
        let path = format!("{data}/{name}");
        std::fs::write(&path, bytes).unwrap();
        assert_contains(&failed_verification(&data), &path);
        std::fs::remove_file(path).unwrap();
    };
    for name in ["claim", "known", "machine", "vouched", "diverged", "secret"] {
        verify_with(name, b"corrupt");
    }
    let marker = b"PHD\x01\x05";
    verify_with("diverged", &[&owner.checksum(marker).to_le_bytes()[..], marker].concat());

    let path = files_with(&data, "snap").pop().unwrap();
    let file = std::fs::read(&path).unwrap();
    let mut meta =
        decode_snapshot(&SnapshotHeader::decode(&file).unwrap(), &file.into()).unwrap().meta;
    let state = [9; 20];
    (meta.bytes, meta.checksum) = (20, engine::record::ChecksumSeed(0).checksum(&state));
    std::fs::write(path, [&encode_snapshot_head(&owner, &meta)[..], &state].concat()).unwrap();
    assert_contains(&failed_verification(&data), "cannot be restored");
    let (_node, client) = salvage(&cluster).await;
    assert_eq!(drain(&client, QUEUE).await, bodies(0..5));
}

#[tokio::test]
async fn every_kind_of_message_and_the_users_of_a_secured_cluster_are_saved() {
    use crate::secured::{connect, pass_file, run_ok_as_user, start_secured};
    let mut cluster = start_secured(1);
    let (client, admin, shop) =
        (connect(&cluster).await, pass_file(&cluster), cluster.file("shop.pass"));
    wait_for_feature_level(&client).await;
    let run_all = |commands: &str| {
        String::from_iter(
            commands.split("; ").map(|it| run_ok_as_user(&admin, &Vec::from_iter(it.split(' ')))),
        )
    };
    run_all(
        "queue create failing --max-deliveries 1 --dead-letter dead; send failing a; receive failing --lease 1ms",
    );
    run_all(
        "send other lost-entry; topic create news --max-messages 9; subscribe copies news; publish news b",
    );
    run_all(
        "queue set sorted --order sent-at --window 50s; send sorted c; send later d --delay 1h; send input e",
    );
    run_all(&format!("queue delete failing; user add shop --send q --out {shop}"));
    run_all("queue set moved --order sent-at --window 1ms; send moved g");
    let input = client.queue("input").receive(1, LEASE).await.unwrap();
    client.transaction().ack(&input[0]).send("output", "f".into()).commit().await.unwrap();
    let contents = || run_all("browse dead; browse copies; topic browse news; browse output");
    let (before, count) = (contents(), client.admin().status(NODE).await.unwrap().messages);
    stop_all(&mut cluster);
    assert_eq!((count, &json_report(&cluster)["messages"]), (8, &8.into()));

    flip_bit_in(&cluster.data(NODE), "lost-entry");
    let done = dry_run(&cluster, &["--json", &format!("--confirm-cluster={}", cluster.id)]);
    let json: Value = serde_json::from_str(&done).unwrap();
    assert_eq!((&json["messages"], &json["new"]["node"]), (&7.into(), &2.into()), "{json}");
    let node = Process::start(&["start", "--data", &cluster.file("new")], &[]);
    node.wait_for_line("role=\"leader\"");
    assert_eq!(contents(), before);
    run_ok_as_user(&shop, &["send", "q", "boots"]);
    stderr_of_failure(1, &posthaste(&["--nodes", &cluster.addresses[0], "send", "q", "boots"]));
}

#[tokio::test]
async fn entries_that_a_later_leader_replaced_are_not_saved_and_others_can_join() {
    let (mut cluster, client, old) = Cluster::with_leader(&[]).await;
    send_each(&client, 0..2).await;
    let others = [0, 1].map(|step| NodeId((old.0 + step) % 3 + 1));
    others.into_iter().for_each(|node| cluster.kill(node));
    let hasty = client.with_timeout(std::time::Duration::from_millis(500));
    hasty.queue(QUEUE).send("uncommitted".into(), Default::default()).await.unwrap_err();
    drop((client, hasty));
    cluster.kill(old);
    // Lets the client's tasks end, which would send the message again.
    tokio::task::yield_now().await;
    others.into_iter().for_each(|node| cluster.start_node(node, &[]));
    let client = cluster.connect().await;
    send_each(&client, 2..5).await;
    let (stale, from, new) = (cluster.data(old), cluster.data(others[0]), cluster.file("new"));
    let saved = |flags: &[&str]| {
        let report =
            stdout_of_success(&run(
                &[&["salvage", "--from", &stale, "--data", &new], flags].concat()
            ));
        assert_contains(&report, " 5 message(s)");
        report
    };
    cluster.kill_all();
    saved(&["--from", &from]);
    cluster.start_all(&[]);
    client.list().await.unwrap();
    wait_for_all(&cluster, &client).await;
    stop_all(&mut cluster);
    let (_node, client) = confirm_and_start(&saved(&[]), "salvage").await;
    std::fs::rename(&from, cluster.file("kept")).unwrap();
    cluster.join_as(others[0], NodeId(5));
    assert_eq!(drain(&client, QUEUE).await, bodies(0..5));
}

/// A directory whose first segment has an unreadable byte.
struct BadSector(node::disk::Directory, u64);

impl Disk for BadSector {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError> {
        self.0.list()
    }

    fn perform(&mut self, op: &DiskOp) -> Result<bytes::Bytes, DiskError> {
        match *op {
            DiskOp::Read { file: file @ FileName::Segment(1), offset, len }
                if (offset..offset + len as u64).contains(&self.1) =>
            {
                let (file, reason) = (file.to_string(), "I/O error".to_owned());
                Err(DiskError { operation: "read", file, reason, is_full: false, is_medium: true })
            }
            _ => self.0.perform(op),
        }
    }
}

#[tokio::test]
async fn an_unreadable_sector_costs_only_its_entry() {
    use queues::salvage::{Salvage, Survey};
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    for _ in 0..3 {
        send_all(&client.queue(QUEUE), [vec![7; 100_000]]).await.unwrap();
    }
    stop_all(&mut cluster);
    let mut disk = BadSector(
        node::disk::Directory::open_to_look(cluster.data(NODE).as_ref()).unwrap(),
        150_000,
    );
    let survey = Survey::of(&mut disk, |_, _| ()).unwrap();
    let salvage = Salvage::of(vec![survey], &Default::default(), 1, |_, _| ()).unwrap();
    assert_eq!((salvage.report().messages, salvage.report().lost_entries.len()), (2, 1));
}

#[tokio::test]
async fn messages_that_compaction_has_copied_outlive_their_entries_and_the_snapshot() {
    let (mut cluster, client) = Cluster::with_client(1, &SMALL_FILES).await;
    let (queue, data) = (client.queue(QUEUE), cluster.data(NODE));
    // Compaction begins once it frees an eighth of the slack.
    let count = (engine::limits::Limits::default().slack_bytes >> 23) as usize + 2;
    for number in 0..count {
        let id =
            send_all(&queue, ["x".repeat(1 << 20), body(number)]).await.unwrap()[0].id.to_string();
        stdout_of_success(&posthaste(&["--nodes", &cluster.addresses[0], "delete", QUEUE, &id]));
    }
    archive_first_segment(&cluster, &client).await;
    stop_all(&mut cluster);
    assert_contains(&stdout_of_success(&run(&["inspect", "--records", &data])), "relocation");
    flip_bit_in(&data, &body(0));
    files_with(&data, "snap").iter().for_each(|it| std::fs::write(it, "corrupt").unwrap());
    let (_node, client) = salvage(&cluster).await;
    let mut saved = drain(&client, QUEUE).await;
    saved.remove(saved.iter().position(|it| *it == body(0)).expect("its copy is saved"));
    assert_eq!(saved, bodies(1..count));
}

/// Loses the first message, in another queue, of a node on which `story` happens. Returns the report and a client.
async fn salvage_after(
    story: impl AsyncFnOnce(&Client, &dyn Fn(&[&str])),
) -> (Value, Process, Client, Cluster) {
    let (mut cluster, client) = Cluster::with_client(1, &[]).await;
    let nodes = format!("--nodes={}", cluster.addresses[0]);
    let command = |words: &[&str]| _ = stdout_of_success(&posthaste(&[&[&*nodes], words].concat()));
    client.queue("other").send("the lost one".into(), Default::default()).await.unwrap();
    story(&client, &command).await;
    stop_all(&mut cluster);
    flip_bit_in(&cluster.data(NODE), "the lost one");
    let report = json_report(&cluster);
    let (process, client) = salvage(&cluster).await;
    (report, process, client, cluster)
}

#[tokio::test]
async fn no_limit_refuses_or_drops_a_message_for_those_that_a_salvage_brings_back() {
    let limits: [&[&str]; 3] = [
        &["--max-messages=100", "--overflow=reject"],
        &["--max-messages=100", "--overflow=drop-oldest"],
        &["--share=32k"],
    ];
    for limit in limits {
        let (report, _node, client, _cluster) = salvage_after(async |client, command| {
            command(&[&["queue", "create", QUEUE], limit].concat());
            command(&["topic", "create", "news"]);
            command(&["subscribe", QUEUE, "news"]);
            for round in 0..9 {
                for body in bodies(round * 50..round * 50 + 50) {
                    client.topic("news").publish(body.into(), Default::default()).await.unwrap();
                }
                if round < 8 {
                    assert_eq!(drain(client, QUEUE).await.len(), 50);
                }
            }
        })
        .await;
        assert_eq!(
            (&report["lost_message_count"], &report["dropped_messages"]),
            (&0.into(), &0.into())
        );
        assert_eq!(drain(&client, QUEUE).await, bodies(0..450), "{limit:?}");
    }
}

#[tokio::test]
async fn the_state_limit_refuses_nothing_for_the_messages_that_a_salvage_brings_back() {
    let (report, _node, _client, _cluster) = salvage_after(async |client, command| {
        command(&["settings", "set", "state_bytes_max=1MiB"]);
        let queue = client.queue(QUEUE);
        for round in 0..16 {
            send_all(&queue, bodies(0..1_000)).await.unwrap();
            if round < 15 {
                assert_eq!(queue.receive(1_000, ReceiveMode::Take).await.unwrap().len(), 1_000);
            }
        }
    })
    .await;
    assert_eq!((&report["lost_message_count"], &report["messages"]), (&0.into(), &16_000.into()));
}

#[tokio::test]
async fn a_salvage_purges_no_dead_letter_and_refuses_no_message_for_its_group() {
    let (report, _node, client, _cluster) = salvage_after(async |client, command| {
        command(&["queue", "create", QUEUE, "--max-deliveries=1", "--dead-letter=dead"]);
        send_each(client, 0..1).await;
        let handle = client.queue(QUEUE).receive(1, LEASE).await.unwrap()[0].delivery.handle;
        command(&["nack", QUEUE, &handle.to_string()]);
        command(&["purge", QUEUE]);
        command(&["send", "jobs", "taken"]);
        command(&["receive", "jobs", "--take"]);
        command(&["queue", "change", "jobs", "--grouped"]);
        command(&["send", "jobs", "waiting", "--group=a"]);
    })
    .await;
    assert_eq!(report["skipped_removals"], serde_json::json!([QUEUE]));
    assert_eq!(drain(&client, QUEUE).await, bodies(0..1));
    assert_eq!(drain(&client, "jobs").await, ["taken", "waiting"]);
}
