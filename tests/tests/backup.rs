//! A backup holds the state as of its start, whatever happens meanwhile, and any damage to its file is detected.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use bytes::Bytes;
use engine::api::{BackupAnswer, BackupRequest, Rejection, Request, Response};
use engine::host::GROUP;
use engine::ids::{LogIndex, NodeId};
use engine::limits::{self, Limits};
use engine::raft::SnapshotMeta;
use engine::storage::backup::{
    Encoder, FormatError, Header, ReadError, RestoreFileError, restore, restored_node,
};
use engine::storage::{StorageError, Store};
use engine::time::Micros;
use proptest::prelude::*;
use queues::backup::{Contents, State, check};
use queues::{Reply, fixtures};
use sim::disk::{SimDisk, UnsyncedOutcome};
use std::convert::Infallible;
use std::ops::Range;
use std::sync::LazyLock;
use tests::commands::{delete, send, take};
use tests::sole_voter::{SoleVoter, identity, small_limits};

const BACKUP: u64 = 77;
const BODY_BYTES: usize = 150;

/// A node with queued messages, some already taken; enough traffic for several snapshots.
fn loaded() -> SoleVoter {
    let mut node = SoleVoter::new(&small_limits());
    send_each(&mut node, 0..90);
    node.command(&take("q", 30));
    node
}

/// Sends each message in an entry of its own.
fn send_each(node: &mut SoleVoter, numbers: Range<u64>) {
    for number in numbers {
        node.command(&send("q", number, BODY_BYTES));
    }
}

/// Takes up to 100 messages, and returns their bodies.
fn take_bodies(node: &mut SoleVoter) -> Vec<Vec<u8>> {
    node.command(&take("q", 100)).1.into_iter().map(|message| message.body).collect()
}

/// Downloads a backup that was already started, calling `between` between consecutive steps of the download.
fn pull(
    node: &mut SoleVoter,
    meta: SnapshotMeta,
    mut between: impl FnMut(&mut SoleVoter),
) -> Vec<u8> {
    let header = Header { cluster: identity(1, 1).cluster, group: GROUP, node: NodeId(1), meta };
    let (mut encoder, mut file) = Encoder::new(&header);
    let mut state = Vec::new();
    while (state.len() as u64) < header.meta.bytes {
        between(node);
        let request = BackupRequest::State { backup: BACKUP, offset: state.len() as u64, len: 500 };
        let (answer, bodies) = backup(node, request);
        assert_eq!(answer, BackupAnswer::State);
        file.extend_from_slice(&encoder.state(&bodies[0]));
        file.extend_from_slice(&bodies[0]);
        state.extend_from_slice(&bodies[0]);
    }
    let live = State::restore(&header.meta, &state).unwrap().live_entries();
    for indices in live.chunks(7) {
        between(node);
        let indices = indices.to_vec();
        let wanted = indices.len();
        let (answer, bodies) = backup(node, BackupRequest::Records { backup: BACKUP, indices });
        assert_eq!((answer, bodies.len()), (BackupAnswer::Records, wanted));
        file.extend_from_slice(&encoder.records(&bodies));
        bodies.iter().for_each(|body| file.extend_from_slice(body));
    }
    file.extend_from_slice(&encoder.finish());
    file
}

/// Starts and downloads a backup while the node is idle; returns the backup file.
pub(crate) fn file_of(node: &mut SoleVoter) -> Vec<u8> {
    let meta = begin(node, BACKUP).unwrap();
    pull(node, meta, |_| ())
}

fn backup(node: &mut SoleVoter, request: BackupRequest) -> (BackupAnswer, Vec<Bytes>) {
    match node.ask(Request::Backup(request)) {
        Response::Backup { answer, bodies } => (answer, bodies),
        other => panic!("{other:?}"),
    }
}

/// Begins a backup, and polls until its snapshot is ready.
fn begin(node: &mut SoleVoter, backup_name: u64) -> Result<SnapshotMeta, BackupAnswer> {
    let begin =
        BackupRequest::Begin { backup: backup_name, at_least: node.host.replica.applied_index() };
    for _ in 0..10 {
        match backup(node, begin.clone()).0 {
            BackupAnswer::Ready { meta, .. } => return Ok(*meta),
            BackupAnswer::Preparing { .. } => node.wait(Micros::from_millis(1)),
            other => return Err(other),
        }
    }
    panic!("a snapshot is saved within a few turns")
}

pub(crate) fn reader(mut rest: &[u8]) -> impl FnMut(usize) -> Result<Bytes, Infallible> {
    move |len| {
        let (bytes, after) = rest.split_at(len.min(rest.len()));
        rest = after;
        Ok(Bytes::copy_from_slice(bytes))
    }
}

pub(crate) fn check_bytes(file: &[u8]) -> Result<Contents, FormatError> {
    check(reader(file), |_| ()).map_err(|error| match error {
        ReadError::Format(error) => error,
        ReadError::Source(never) => match never {},
    })
}

/// A node that tolerates so little dead disk space that it copies the few live message bodies out of old log entries.
fn thinned() -> SoleVoter {
    let mut node = SoleVoter::new(&Limits { slack_bytes: 4_096, ..small_limits() });
    for first in (0..800).step_by(10) {
        node.command(&fixtures::send("q", first..first + 10, BODY_BYTES));
        node.command(&delete("q", first + 1..first + 10));
    }
    node
}

/// A backup file downloaded from an idle node.
static FILE: LazyLock<Vec<u8>> = LazyLock::new(|| file_of(&mut loaded()));

#[test]
fn a_backup_holds_what_was_there_when_it_began_whatever_is_taken_and_sent_meanwhile() {
    let mut node = loaded();
    let meta = begin(&mut node, BACKUP).unwrap();
    let mut ordinal = 1_000;
    let file = pull(&mut node, meta.clone(), |node| {
        // Takes every message that is in the backup, and sends enough to trigger a snapshot.
        take_bodies(node);
        send_each(node, ordinal..ordinal + 40);
        ordinal += 40;
    });
    let contents = check_bytes(&file).unwrap();
    assert_eq!((contents.messages, contents.header.meta), (60, meta));
    assert_eq!(contents.queues[0].available, 60);
    assert_eq!(contents.file_bytes, file.len() as u64);
    assert_eq!(backup(&mut node, BackupRequest::End { backup: BACKUP }).0, BackupAnswer::Ended);
}

/// Restores a backup for a node of a new cluster, and starts it.
fn restored(file: &[u8]) -> SoleVoter {
    let header = check_bytes(file).unwrap().header;
    let node = restored_node(&header);
    assert!(!header.meta.membership.1.was_given_out(node), "no number of the old cluster");
    let identity = identity(2, node.0);
    let mut disk = SimDisk::new();
    restore(&mut disk, &identity, reader(file), |_| ()).unwrap();
    disk.crash_with(|_, _| UnsyncedOutcome::Lost);
    assert_eq!(Store::read_identity(&mut disk).unwrap(), identity);
    let refused = restore(&mut disk, &identity, reader(file), |_| ());
    assert!(matches!(refused, Err(RestoreFileError::Storage(StorageError::NotEmpty { .. }))));
    SoleVoter::start(disk, &identity, &small_limits())
}

#[test]
fn a_restored_entry_has_page_checksums_of_its_new_cluster() {
    let mut node = SoleVoter::new(&small_limits());
    node.host.replica.note_level(NodeId(1), engine::agreement::LEVEL_PAGE_CHECKSUMS);
    node.wait(Micros::from_millis(1));
    node.command(&fixtures::send("q", 0..200, BODY_BYTES));
    let mut node = restored(&file_of(&mut node));
    node.open_session();
    node.reads = 0;
    assert_eq!(node.command(&take("q", 1)).1[0].body, [0; BODY_BYTES]);
    assert_eq!(node.reads, 3, "the header, a page and its sum, but not the whole entry");
}

#[test]
fn what_a_backup_holds_is_there_once_and_in_order_in_a_new_cluster() {
    let mut node = restored(&FILE);
    node.open_session();
    for ordinal in [5, 50] {
        // Messages sent before the backup are deduplicated, whether still queued or already taken.
        let (reply, _) = node.command(&send("q", ordinal, BODY_BYTES));
        assert!(matches!(reply, Reply::SentOne(sent) if sent.duplicate));
    }
    let bodies = take_bodies(&mut node);
    let expected: Vec<_> = (30..90_u8).map(|ordinal| vec![ordinal; BODY_BYTES]).collect();
    assert_eq!(bodies, expected);
    // The node keeps working through more snapshots and a restart.
    send_each(&mut node, 10_004..10_100);
    let identity = identity(2, 2);
    let mut node = SoleVoter::start(node.host.disk, &identity, &small_limits());
    node.wait(Micros::from_secs(1));
    assert_eq!(node.host.replica.machine().message_count(), 96);
}

#[test]
fn bodies_that_were_moved_are_in_a_backup_where_they_lie() {
    let file = file_of(&mut thinned());
    let contents = check_bytes(&file).unwrap();
    assert_eq!(contents.messages, 80);
    assert!(contents.records < 40, "{} records: nothing was moved", contents.records);
    let mut node = restored(&file);
    node.open_session();
    let bodies = take_bodies(&mut node);
    let expected: Vec<_> = (0..80_u64).map(|at| vec![(10 * at) as u8; BODY_BYTES]).collect();
    assert_eq!(bodies, expected);
}

#[test]
fn what_an_old_client_repeats_is_answered_as_it_was_before_the_backup() {
    let mut old = loaded();
    let mut node = SoleVoter { session: old.session.clone(), ..restored(&file_of(&mut old)) };
    // The last call before the backup received 30 messages. Its retry must return the same ones and remove no others.
    node.session.rewind();
    let (reply, taken) = node.command(&take("q", 30));
    assert!(matches!(reply, Reply::Received { .. }));
    assert_eq!((taken.len(), &taken[0].body), (30, &vec![0; BODY_BYTES]));
    assert_eq!(node.host.replica.machine().message_count(), 60);
    node.open_session();
    assert_ne!(node.session.id, old.session.id, "no session id is given out twice");
}

#[test]
fn a_backup_has_at_least_what_its_client_had_seen() {
    let mut node = loaded();
    let applied = node.host.replica.applied_index();
    assert!(begin(&mut node, BACKUP).unwrap().last.index >= applied);
    // The backup is not ready until this node has applied `at_least`.
    let at_least = applied.next().next();
    let (answer, _) = backup(&mut node, BackupRequest::Begin { backup: BACKUP, at_least });
    assert_eq!(answer, BackupAnswer::Preparing { applied });
}

#[test]
fn a_member_serves_one_backup_at_a_time_and_forgets_one_that_nobody_pulls() {
    let mut node = loaded();
    let meta = begin(&mut node, BACKUP).unwrap();
    let busy = BackupAnswer::Busy { left: limits::BACKUP_IDLE_TIMEOUT };
    assert_eq!(begin(&mut node, BACKUP + 1), Err(busy));
    let state = BackupRequest::State { backup: BACKUP, offset: 0, len: 10 };
    node.wait(Micros(limits::BACKUP_IDLE_TIMEOUT.0 - 1));
    assert_eq!(backup(&mut node, state.clone()).0, BackupAnswer::State);
    node.wait(limits::BACKUP_IDLE_TIMEOUT);
    assert_eq!(backup(&mut node, state).0, BackupAnswer::Gone);
    // Log compaction resumes.
    send_each(&mut node, 2_000..2_100);
    assert!(node.host.replica.status().snapshot_index > meta.last.index);
    assert!(begin(&mut node, BACKUP + 1).is_ok());
}

#[test]
fn records_are_asked_for_in_order_and_within_the_backup() {
    let mut node = loaded();
    let last = begin(&mut node, BACKUP).unwrap().last.index;
    for indices in [vec![], vec![LogIndex(5), LogIndex(4)], vec![last.next()]] {
        let request = BackupRequest::Records { backup: BACKUP, indices };
        let response = node.ask(Request::Backup(request));
        assert!(
            matches!(response, Response::Rejected(Rejection::Malformed { .. })),
            "{response:?}"
        );
    }
}

#[test]
fn a_whole_backup_passes_and_bytes_after_its_end_do_not() {
    let contents = check_bytes(&FILE).unwrap();
    assert_eq!((contents.messages, contents.sessions), (60, 1));
    let longer = [&FILE[..], &[0]].concat();
    let at = FILE.len() as u64;
    let what = "unexpected data after the trailer";
    assert_eq!(check_bytes(&longer), Err(FormatError::Damaged { at, what }));
    assert_eq!(check_bytes(b"something that is no backup"), Err(FormatError::NotABackup));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn whatever_bit_is_flipped_is_found(at in 0..FILE.len(), bit in 0_u32..8) {
        let mut file = FILE.clone();
        file[at] ^= 1_u8 << bit;
        prop_assert!(check_bytes(&file).is_err(), "bit {bit} of byte {at}");
    }

    #[test]
    fn wherever_it_is_cut_off_is_found(len in 0..FILE.len()) {
        let found = check_bytes(&FILE[..len]);
        prop_assert_eq!(found, Err(FormatError::Cut { at: len as u64 }));
    }

    #[test]
    fn a_part_that_is_missing_or_doubled_is_found(from in 0..FILE.len(), len in 1..2_000_usize) {
        let end = (from + len).min(FILE.len());
        let missing = [&FILE[..from], &FILE[end..]].concat();
        prop_assert!(check_bytes(&missing).is_err());
        let doubled = [&FILE[..end], &FILE[from..]].concat();
        prop_assert!(check_bytes(&doubled).is_err());
    }
}
