//! A final check in some runs: a member's backup is restored long after it was made.
//!
//! The restored node must have the member's data, and the time since the backup must not count towards any message's
//! age. The run's own nodes are left as they are. Next: `restored_applications` for a restore with consumers, and
//! `oracle::true_spans` for jumps in time within a run.

use super::QueueTest;
use crate::checkers::coverage::SlowEvent;
use crate::checkers::oracle::{Rule, Violation};
use crate::hardware::disk::SimDisk;
use crate::support::difference;
use crate::support::streams::Stream;
use crate::worlds::lockstep::node::{Node, address};
use crate::worlds::lockstep::world::{CheckResult, World};
use bytes::Bytes;
use engine::agreement::LEVEL_MAX;
use engine::api::{BackupAnswer, BackupRequest, Request, Response, Token};
use engine::host::{self, Host, Session};
use engine::ids::{ClusterId, GroupId, LogIndex, NodeId};
use engine::limits::Limits;
use engine::raft::SnapshotMeta;
use engine::replica::driver::Input;
use engine::state_machine::StateMachine;
use engine::storage::Identity;
use engine::storage::backup::{Encoder, Header, restore, restored_node};
use engine::time::{Micros, Now};
use queues::backup::State;
use queues::{
    Command, DropCause, DroppedInfo, Inquiry, Outcome, Query, QueueInfo, Queues, Reply, Retention,
    SubscriptionsOf, TopicInquiry, fixtures,
};
use std::convert::Infallible;

pub(super) const DAY_SECONDS: u64 = 86_400;
/// Longer than most age limits, delays and reorder windows of the workloads.
const LIMITS_AWAITED_SECONDS: u64 = 5;
const SECOND: Micros = Micros::from_secs(1);

pub(super) type QueueHost = Host<Queues, SimDisk>;

#[derive(Debug, thiserror::Error)]
pub(super) enum BackupFailure {
    #[error("entry {0} is absent")]
    Absent(LogIndex),
    #[error("{0:?} gets {1}")]
    Unexpected(BackupRequest, String),
}

/// A backup, and the copy of a member from which it was taken.
pub(super) struct Backup {
    pub(super) source: QueueHost,
    pub(super) header: Header,
    pub(super) file: Vec<u8>,
}

impl World<'_, QueueTest> {
    /// The leader, unless a disk was corrupted.
    pub(super) fn leader_with_intact_disks(&self) -> Option<&Node> {
        let is_sound =
            self.own.damaged == 0 && self.nodes.iter().all(|it| !it.refuses_damaged_disk());
        let leads = |it: &&Node| it.replica.as_ref().is_some_and(|it| it.raft().is_leader());
        self.members().find(leads).filter(|_| is_sound)
    }

    /// Takes a backup from a copy of a running member's disk; `None` if that copy lags too much.
    pub(super) fn back_up_member(&self, member: &Node) -> CheckResult<Option<Backup>> {
        let violation = |what| Violation::new(Rule::Recovery, self.now_us, what);
        let config = self.scenario.engine_config(member.id, address, 0);
        let (cluster, group, machine) = (config.cluster, config.group, Queues::new(&config.limits));
        let mut disk = member.drive.disk.clone();
        disk.set_room(None);
        let mut source = Host::open(config, machine, member.clock.now(self.now_us), disk)
            .map_err(|error| violation(format!("the leader's disk does not open: {error}")))?;
        source.checks_invariants = false;
        source.run(Input::Turn);
        // A commit index reaches the disk with the next flush, so this copy may have applied less than the leader. A
        // client would wait for it to catch up. Until then it may lack bodies that later entries have released.
        let replica = member.replica.as_ref().expect("the leader runs");
        let (applied, mut needed) = (source.replica.applied_index(), Vec::new());
        replica.machine().live_entries(&mut needed);
        match back_up(&mut source, |node, meta| Header { cluster, group, node, meta }) {
            Ok((header, file)) => Ok(Some(Backup { source, header, file })),
            Err(_) if applied == LogIndex::ZERO => Ok(None),
            Err(BackupFailure::Absent(index))
                if applied < replica.applied_index() && !needed.contains(&index) =>
            {
                engine::probes::Probe(
                    "a copy of the leader's disk lacks a body that an unapplied entry releases",
                )
                .hit();
                Ok(None)
            }
            Err(why) => Err(violation(format!("the leader's disk yields no backup: {why}"))),
        }
    }

    /// Backs up the leader and restores the backup much later. Done in a quarter of the runs, unless a disk was
    /// corrupted.
    pub(super) fn check_late_restore(&mut self) -> CheckResult {
        self.check_restored_applications()?;
        let stream = &mut Stream::new(self.scenario.seed, "late restore");
        let Some(member) = self.leader_with_intact_disks().filter(|_| stream.one_in(4)) else {
            return Ok(());
        };
        let (limits, now) = (self.scenario.limits(), member.clock.now(self.now_us));
        if let Err(what) =
            super::offline_tools::check(&member.drive.disk, self.committed.log(), &limits, now)
        {
            return self.fail(Rule::Recovery, format!("on the leader's intact disk, {what}"));
        }
        let Some(backup) = self.back_up_member(member)? else { return Ok(()) };
        let Backup { source: old, header, file } = &backup;
        let late = Micros::from_secs(stream.between(2, 4_000) * DAY_SECONDS);
        let now =
            Now { wall: Micros::from_millis(header.meta.stamp.millis()) + late, ..Now::default() };
        let mut new = start_restored(header, file, &limits, now);
        let (had, has) = [old, &new].map(|it| (queues(it), topics(it))).into();
        if had != has && old.replica.applied_index() == header.meta.last.index {
            return self.fail(
                Rule::NothingLost,
                format!("a restored backup differs: {}", difference::between(&had, &has)),
            );
        }
        let Some(session) = open_session(&mut new) else {
            return self.fail(Rule::Recovery, "a restored node opens no session".to_owned());
        };
        if new.replica.machine().message_count() > 0 {
            self.own.coverage.add_slow_event(SlowEvent::LateRestore);
        }
        (0..LIMITS_AWAITED_SECONDS).for_each(|_| new.wait(SECOND));
        if let Some(explanation) = describe_expiry(&backup, &new) {
            return self.fail(Rule::NothingLost, explanation);
        }
        // Settings may have given the session a short window.
        let session = open_session(&mut new).unwrap_or(session);
        let Some(queue) = find_queue_dropping_by_age(&mut new, session) else { return Ok(()) };
        let explanation =
            format!("{queue:?} drops messages for the time between backup and restore");
        self.fail(Rule::NothingLost, explanation)
    }
}

fn request_backup(
    host: &mut QueueHost,
    request: &BackupRequest,
) -> Result<(BackupAnswer, Vec<Bytes>), BackupFailure> {
    match host.ask(Token(1), Request::Backup(request.clone())) {
        Some(Response::Backup { answer: BackupAnswer::Absent { index }, .. }) => {
            Err(BackupFailure::Absent(index))
        }
        Some(Response::Backup { answer, bodies }) => Ok((answer, bodies)),
        other => Err(BackupFailure::Unexpected(request.clone(), format!("{other:?}"))),
    }
}

/// The bytes with which a member answers a request for its state or for one record.
fn download(host: &mut QueueHost, request: BackupRequest) -> Result<Bytes, BackupFailure> {
    let (answer, mut bodies) = request_backup(host, &request)?;
    bodies.pop().ok_or_else(|| BackupFailure::Unexpected(request, format!("{answer:?}")))
}

/// Takes a backup from a member, and returns its header and file contents.
pub(super) fn back_up(
    host: &mut QueueHost,
    header: impl FnOnce(NodeId, SnapshotMeta) -> Header,
) -> Result<(Header, Vec<u8>), BackupFailure> {
    let (backup, mut attempts) = (1, 0);
    let begin = BackupRequest::Begin { backup, at_least: host.replica.applied_index() };
    let meta = loop {
        host.wait(Micros::from_millis(1));
        match request_backup(host, &begin)?.0 {
            BackupAnswer::Ready { meta, .. } => break *meta,
            answer if attempts == 10 => {
                return Err(BackupFailure::Unexpected(begin, format!("{answer:?}")));
            }
            _ => attempts += 1,
        }
    };
    let header = header(host.replica.raft().node(), meta);
    let ((mut encoder, mut file), mut state) = (Encoder::new(&header), Vec::new());
    while (state.len() as u64) < header.meta.bytes {
        let request = BackupRequest::State { backup, offset: state.len() as u64, len: 64 * 1024 };
        let piece = download(host, request)?;
        file.extend_from_slice(&encoder.state(&piece));
        file.extend_from_slice(&piece);
        state.extend_from_slice(&piece);
    }
    let live =
        State::restore(&header.meta, &state).expect("a backup's state is sound").live_entries();
    for index in live {
        let record = download(host, BackupRequest::Records { backup, indices: vec![index] })?;
        file.extend_from_slice(&encoder.records(std::slice::from_ref(&record)));
        file.extend_from_slice(&record);
    }
    file.extend_from_slice(&encoder.finish());
    Ok((header, file))
}

pub(super) fn start_restored(
    header: &Header,
    mut file: &[u8],
    limits: &Limits,
    now: Now,
) -> QueueHost {
    let (identity, mut disk) = (sole_member(header.group, restored_node(header)), SimDisk::new());
    let read = |len: usize| {
        let bytes = file.split_off(..len.min(file.len())).unwrap_or_default();
        Ok::<_, Infallible>(Bytes::copy_from_slice(bytes))
    };
    restore(&mut disk, &identity, read, |_| ()).expect("a whole backup is restored");
    start(&identity, disk, limits, now)
}

/// The identity of a new cluster's only member.
pub(super) fn sole_member(group: GroupId, node: NodeId) -> Identity {
    let members = vec![(node, "restored:1".to_owned())];
    Identity::founder(ClusterId::mint([7; 8], group, &members), group, node, members)
}

pub(super) fn start(identity: &Identity, disk: SimDisk, limits: &Limits, now: Now) -> QueueHost {
    let mut host = Host::open(host::config(identity, limits), Queues::new(limits), now, disk)
        .expect("a restored directory opens");
    host.checks_invariants = false;
    host.replica.note_level(identity.node, LEVEL_MAX);
    host.replica.note_steady(now, now.monotonic);
    host
}

fn queues(host: &QueueHost) -> Vec<QueueInfo> {
    match host.replica.machine().query(&Query::List { after: None, max: 1_000 }.encode()) {
        Reply::Queues(queues) => queues,
        other => unreachable!("a list is answered with {other:?}"),
    }
}

/// The topics, and the first page of subscriptions.
fn topics(host: &QueueHost) -> [Option<Outcome>; 2] {
    let (of, max) = (SubscriptionsOf::Cluster, 1_000);
    [TopicInquiry::List { after: None, max }, TopicInquiry::Subscriptions { of, after: 0, max }]
        .map(|it| Outcome::of(&host.replica.machine().query(&Inquiry::Topics(it).encode())))
}

/// Waits for the node to become leader and opens a session.
pub(super) fn open_session(host: &mut QueueHost) -> Option<Session> {
    (0..3).for_each(|_| host.wait(SECOND));
    let response = host.ask(Token(1), Session::open_request())?;
    matches!(response, Response::SessionOpened(_)).then(|| Session::from_response(&response))
}

/// Describes a message that a queue had at the backup, and has dropped for its age or time to live since the restore.
pub(super) fn describe_expiry(backup: &Backup, new: &QueueHost) -> Option<String> {
    let (old, backed_up) = (&backup.source, backup.header.meta.stamp);
    let after_jump = new.replica.timeline().utc(backed_up.after_millis(DAY_SECONDS * 1_000));
    queues(old).into_iter().find_map(|QueueInfo { name, .. }| {
        let dropped = Inquiry::Dropped { queue: name.clone(), filter: Box::default(), max: 256 };
        let Outcome::Dropped(page) = Outcome::of(&new.replica.machine().query(&dropped.encode()))?
        else {
            return None;
        };
        let was_queued = |it: &DroppedInfo| {
            let found = old
                .replica
                .machine()
                .query(&Query::Get { queue: name.clone(), id: it.id }.encode());
            matches!(found, Reply::Got(Some(found)) if found.receipt == it.receipt)
        };
        let expired = page.messages.into_iter().find(|it| {
            matches!(it.cause, DropCause::MaxAge | DropCause::TimeToLive)
                && it.dropped_at > after_jump
                && was_queued(it)
        });
        expired.map(|it| {
            format!("{name:?} drops a message of the backup while expiry is suspended: {it:?}")
        })
    })
}

/// Sets every queue's maximum message age to a day, and returns a queue that then drops a message, if any.
fn find_queue_dropping_by_age(host: &mut QueueHost, mut session: Session) -> Option<String> {
    let before = queues(host);
    let retention = Retention { max_age_millis: Some(DAY_SECONDS * 1_000), ..Retention::default() };
    for queue in &before {
        let limit = Command::Configure { queue: queue.name.clone(), retention: retention.clone() };
        host.ask(Token(1), session.request(&fixtures::encode(&limit)));
    }
    let has_dropped = |now: &QueueInfo| {
        before.iter().any(|it| it.name == now.name && it.dropped_total < now.dropped_total)
    };
    queues(host).into_iter().find(has_dropped).map(|queue| queue.name)
}
