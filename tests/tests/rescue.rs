//! Rescue builds a single-node cluster from a survivor's data. Everything is kept, and the new cluster accepts no file
//! or record of the old one.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use bytes::Bytes;
use engine::api::{Request, Response};
use engine::hlc::Hlc;
use engine::host::{GROUP, Session, formatted};
use engine::ids::{LogIndex, NodeId, Sequence, Term};
use engine::raft::{
    Change, ChangeRequest, LogPosition, Membership, Reset, Snapshot, SnapshotMeta, Step,
};
use engine::record::{ChecksumSeed, Record, RecordError};
use engine::storage::disk::{Disk, FileName, JobId};
use engine::storage::{
    HardState, Identity, IoId, Persist, Rescue, RescueError, StorageError, Store,
};
use queues::fixtures::message;
use queues::{Command, Reply};
use sim::disk::{SimDisk, UnsyncedOutcome};
use tests::commands::{applied, proposal, send, take};
use tests::sole_voter::{SoleVoter, identity, small_limits};

/// The number of initial commands whose replies are no longer cached; the replies to the next `KEPT` commands stay
/// cached.
const GONE: u64 = 60;
const KEPT: u64 = 60;

/// Sends message `number` with the same number as its session sequence number, and acknowledges no reply after the
/// first `GONE`.
fn send_kept(node: &mut SoleVoter, number: u64) -> Reply {
    let request = proposal(node.session.id, number, GONE + 1, &[send("kept", number, 150)]);
    node.session.last = Sequence(number);
    applied(node.ask(request)).0
}

/// A survivor's disk, with its client's session and receipts.
struct Survivor {
    disk: SimDisk,
    session: Session,
    receipts: Vec<Reply>,
}

/// A member with snapshots and a purged log, in a cluster to which a second member was added.
fn survivor() -> Survivor {
    let mut node = SoleVoter::new(&small_limits());
    for ordinal in 1..GONE {
        node.command(&send("gone", ordinal, 150));
    }
    node.command(&Command::Purge { queue: "gone".into() });
    let address = "localhost:2".into();
    let steps = vec![Step::Add { address, claim: None, is_joining: false }];
    let change = Change { steps, ..Change::default() };
    let changed = node.ask(Request::Change(ChangeRequest::Change(change)));
    assert!(matches!(changed, Response::Changed { .. }), "{changed:?}");
    let receipts = (GONE + 1..=GONE + KEPT).map(|number| send_kept(&mut node, number)).collect();
    let status = node.host.replica.status();
    assert!(status.first_index > LogIndex(1), "the beginning is gone");
    assert!(status.snapshot_index > status.first_index);
    Survivor { disk: node.host.disk, session: node.session, receipts }
}

fn files(disk: &mut SimDisk) -> Vec<(FileName, Vec<u8>)> {
    let names = disk.list().unwrap().into_iter().map(|(file, _)| file);
    names.map(|file| (file, disk.contents(file).unwrap().to_vec())).collect()
}

fn rescue(
    source: &mut SimDisk,
    target: &mut SimDisk,
    identity: &Identity,
) -> Result<(), RescueError> {
    Rescue::open(source)?.copy(target, identity, |_| {})
}

#[test]
fn every_message_and_every_session_survives_with_the_receipts_that_were_given() {
    let Survivor { mut disk, session, receipts } = survivor();
    let before = files(&mut disk);
    let findings = Rescue::open(&mut disk).unwrap().findings().clone();
    assert_eq!(findings.identity, identity(1, 1));
    assert_eq!(findings.address(), "localhost:1");
    assert!(findings.snapshot > LogIndex::ZERO && findings.base > LogIndex::ZERO);
    assert_eq!(Rescue::open(&mut disk).unwrap().next_node(), NodeId(3), "2 was given out");

    let (mut new, identity) = (SimDisk::new(), identity(2, 3));
    rescue(&mut disk, &mut new, &identity).unwrap();
    assert_eq!(files(&mut disk), before, "the source is as it was");
    let mut node = SoleVoter { session, ..SoleVoter::start(new, &identity, &small_limits()) };
    let status = node.host.replica.status();
    assert_eq!(status.membership_index, findings.last.index.next());
    let members: Vec<_> = status.membership.members().iter().map(|m| m.node).collect();
    assert_eq!((members, status.term > findings.hard_state.term), (vec![NodeId(3)], true));
    for (ordinal, receipt) in (GONE + 1..).zip(&receipts) {
        assert_eq!(send_kept(&mut node, ordinal), *receipt, "the remembered reply");
    }
    for number in GONE + 1..=GONE + KEPT {
        let (_, taken) = node.command(&take("kept", 1));
        assert_eq!(taken, [message("kept", number, vec![number as u8; 150])]);
    }
}

#[test]
fn nothing_of_the_old_cluster_passes_in_the_new_one_and_the_other_way_round() {
    let Survivor { mut disk, .. } = survivor();
    let (mut new, new_identity) = (SimDisk::new(), identity(2, 3));
    rescue(&mut disk, &mut new, &new_identity).unwrap();
    let open = |disk: &mut SimDisk, identity: &Identity| {
        Store::open(disk, identity.cluster, GROUP, identity.node, &small_limits()).map(|_| ())
    };
    let error = open(&mut new, &identity(1, 1)).unwrap_err();
    assert!(matches!(error, StorageError::Foreign { file: FileName::Identity, .. }), "{error}");
    // Copy a segment or a snapshot of the old cluster's member into the new node's directory.
    for (file, bytes) in files(&mut disk) {
        let mut mixed = new.clone();
        if matches!(file, FileName::Segment(_) | FileName::Snapshot(_)) {
            let last = new.list().unwrap().into_iter().map(|(name, _)| name);
            let is_segment = |name: &FileName| matches!(name, FileName::Segment(_));
            let is_snapshot = |name: &FileName| matches!(name, FileName::Snapshot(_));
            let mut same_kind = last
                .filter(|name| is_segment(name) == is_segment(&file))
                .filter(|name| is_snapshot(name) == is_snapshot(&file));
            let place = same_kind.next_back().unwrap();
            mixed.set_contents(place, bytes);
            let error = open(&mut mixed, &new_identity).unwrap_err();
            assert!(matches!(error, StorageError::Foreign { .. }), "{error}");
        }
    }
    // A log record from the old cluster, as an append would deliver it.
    let (old, _) =
        Store::open(&mut disk, identity(1, 1).cluster, GROUP, NodeId(1), &small_limits())
            .expect("it is whole");
    let last = Rescue::open(&mut disk.clone()).unwrap().findings().last.index;
    let (job, _) = old.plan_read_one(last, JobId(1)).unwrap();
    let mut bytes = job.perform(&mut disk).result.unwrap().remove(0);
    let refused = Record::take(ChecksumSeed::of(new_identity.cluster, GROUP), &mut bytes.clone());
    assert!(matches!(refused, Err(RecordError::Checksum { .. })), "{refused:?}");
    Record::take(old.record_seed(), &mut bytes).unwrap();
}

#[test]
fn a_copy_that_was_interrupted_at_any_operation_is_no_nodes_directory() {
    let Survivor { mut disk, .. } = survivor();
    let identity = identity(2, 3);
    let mut failures = 0;
    for operations in 0.. {
        let mut new = SimDisk::new();
        new.fail_after(operations, false);
        let copied = rescue(&mut disk, &mut new, &identity);
        for fate in [UnsyncedOutcome::Lost, UnsyncedOutcome::Kept] {
            let mut left = new.clone();
            left.crash_with(|_, _| fate.clone());
            match Store::read_identity(&mut left) {
                Ok(found) => {
                    assert_eq!(found, identity);
                    Store::open(&mut left, identity.cluster, GROUP, identity.node, &small_limits())
                        .expect("an identity is the last that is written");
                }
                Err(error) => {
                    assert_eq!(error, StorageError::NoIdentity);
                    assert!(copied.is_err(), "a finished copy is durable");
                }
            }
        }
        if copied.is_ok() {
            break;
        }
        failures += 1;
    }
    assert!(failures > 20, "{failures}");
}

#[test]
fn a_copy_goes_to_an_empty_directory_only() {
    let Survivor { mut disk, .. } = survivor();
    let mut used = formatted(SimDisk::new(), &identity(3, 1));
    let before = files(&mut used);
    let error = rescue(&mut disk, &mut used, &identity(2, 3)).unwrap_err();
    let RescueError::Storage(StorageError::NotEmpty { .. }) = error else { panic!("{error}") };
    assert_eq!(files(&mut used), before);
}

#[test]
fn a_node_that_was_still_receiving_the_log_is_no_source() {
    let mut disk = formatted(SimDisk::new(), &identity(1, 1));
    let cluster = identity(1, 1).cluster;
    let (mut store, _) =
        Store::open(&mut disk, cluster, GROUP, NodeId(1), &small_limits()).unwrap();
    let position = |index| LogPosition { term: Term(2), index: LogIndex(index) };
    let meta = SnapshotMeta {
        last: position(9),
        stamp: Hlc(9),
        base: position(5),
        term_runs: vec![(LogIndex(5), Term(2))],
        membership: (LogIndex::ZERO, Membership::new(vec![NodeId(1)])),
        bytes: 3,
        checksum: ChecksumSeed(0).checksum(b"abc"),
    };
    store.save_snapshot(Snapshot { meta, bytes: Bytes::from_static(b"abc") });
    let reset = Some(Box::new(Reset { snapshot: LogIndex(9), base: position(5) }));
    let hard_state = HardState { term: Term(2), ..HardState::default() };
    store.persist(Persist { io: IoId(1), hard_state, reset, records: Vec::new() });
    while let Some(job) = store.next_write(JobId(1)) {
        job.perform(&mut disk).result.unwrap();
        store.write_done();
    }
    let mut new = SimDisk::new();
    let error = rescue(&mut disk, &mut new, &identity(2, 3)).unwrap_err();
    let expected = RescueError::Unfinished { snapshot: LogIndex(9), last: LogIndex(5) };
    assert_eq!((error, new.list().unwrap().len()), (expected, 0));
}
