//! A node reports a stall when its disk jobs show one, and not before (`engine::time::stall`).
//!
//! The waits are measured here, from the jobs that a process submits and the completions that it gets, on its monotonic
//! clock. The patiences are those of the manual (failures.md, "Slow and hanging disks").

use super::{Rule, Violation};
use crate::scenario::{Fault, Scenario};
use engine::agreement::LEVEL_DELIVERY_CONTRACT;
use engine::ids::{LogIndex, Term};
use engine::raft::{Beliefs, HealthFlags, Raft, RoleName};
use engine::record::EntryKind;
use engine::replica::Replica;
use engine::state_machine::StateMachine;
use engine::storage::disk::{DiskOp, FileName, Job, JobDone, JobId, Lane};
use engine::time::Micros;
use std::collections::BTreeMap;
use std::ops::Range;

const SECOND: Micros = Micros::from_secs(1);
/// How long a leader that has resigned over hanging reads leaves the election to the others.
const ABSTENTION: Micros = Micros::from_secs(6);
/// The interval of a node's health checks.
const CHECK_INTERVAL: Micros = Micros::from_millis(10);

type Finding = Result<(), String>;

/// Committed entries that wait to be applied.
#[derive(Clone, Copy, Debug)]
struct Unapplied {
    applied_index: LogIndex,
    since: Micros,
    /// The first turn by which a health check must have seen them.
    seen_at: Option<Micros>,
    /// The longest patience that has applied meanwhile.
    patience: Micros,
}

/// The waits of one process.
#[derive(Default, Debug)]
pub(crate) struct Stalls {
    /// The file and the bytes of each read in flight.
    reads: BTreeMap<JobId, (FileName, Range<u64>)>,
    /// The size of the next entry to apply, if that was being read at the end of the last turn.
    awaited_bytes: u64,
    was_follower: bool,
    /// Since when reads have been in flight without one completing.
    reading_since: Option<Micros>,
    /// How long the last three such waits took.
    read_waits: [Option<Micros>; 3],
    write: Option<JobId>,
    has_write_failed: bool,
    /// Since when one write job has followed another.
    writing_since: Option<Micros>,
    unapplied: Option<Unapplied>,
    /// The last durable entry, since when it has been that, and the end of the log within a heartbeat of then.
    stored: (LogIndex, Micros, LogIndex),
    was_transferring: bool,
    /// Whether an operator has asked this process for a transfer of leadership.
    pub(crate) was_asked_to_transfer: bool,
    election_timeout_max: Micros,
    /// An outage of the leader that no entry has followed yet: its term, its last entry and the length.
    freeze: Option<(Term, LogIndex, Micros)>,
    /// The beliefs of the last turn, and if the node led: its term, its last entry and the time.
    before: (Beliefs, Option<(Term, LogIndex, Micros)>),
}

/// The settings of a scenario that the rules depend on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    /// As configured, and so the least.
    election_timeout: Micros,
    heartbeat_interval: Micros,
    /// Whether a priority or a lack of space may make a healthy leader hand over.
    may_prefer_successor: bool,
}

impl Settings {
    pub(crate) fn of(Scenario { engine, faults, .. }: &Scenario) -> Self {
        Self {
            election_timeout: Micros::from_millis(engine.election_timeout_ms),
            heartbeat_interval: Micros::from_millis(engine.heartbeat_interval_ms),
            may_prefer_successor: !engine.priorities.is_empty()
                || faults.iter().any(|it| matches!(it.fault, Fault::DiskFull { .. })),
        }
    }
}

impl Stalls {
    /// The process submits a job.
    pub(crate) fn on_submitted(&mut self, job: &Job) {
        match (job.lane, &job.ops[..]) {
            (Lane::Write, _) => self.write = Some(job.id),
            (Lane::Read, &[DiskOp::Read { file, offset, len }, ..]) => {
                _ = self.reads.insert(job.id, (file, offset..offset + len as u64))
            }
            (Lane::Read, _) => {}
        }
    }

    /// The process learns that a job is done.
    pub(crate) fn on_done(&mut self, now: Micros, done: &JobDone) {
        if self.write.take_if(|it| *it == done.id).is_some() {
            self.has_write_failed = done.result.is_err();
        } else if self.reads.remove(&done.id).is_some()
            && let Some(since) = self.reading_since.take()
        {
            self.read_waits.rotate_right(1);
            self.read_waits[0] = Some(now.since(since));
        }
    }

    pub(crate) fn is_write_lane_idle(&self) -> bool {
        self.write.is_none() && !self.has_write_failed
    }

    /// Checks a node after a turn.
    pub(crate) fn after_turn<S: StateMachine>(
        &mut self,
        (at_us, now): (u64, Micros),
        replica: &Replica<S>,
        settings: Settings,
    ) -> Result<(), Violation> {
        let raft = replica.raft();
        let beliefs = raft.beliefs(now);
        self.election_timeout_max = self.election_timeout_max.max(raft.election_timeout());
        let result = self
            .check_reported(now, replica, &beliefs, settings)
            .and_then(|()| self.check_reads(now, &beliefs))
            .and_then(|()| self.check_applying(now, replica, &beliefs))
            .and_then(|()| self.check_freeze(now, replica))
            .and_then(|()| self.check_abstention(now, raft, &beliefs))
            .and_then(|()| self.check_hand_over(now, raft, &beliefs, settings));
        self.reading_since = self.reading_since.or(Some(now)).filter(|_| !self.reads.is_empty());
        self.writing_since =
            self.writing_since.or(Some(now)).filter(|_| !self.is_write_lane_idle());
        (self.awaited_bytes, self.was_follower) =
            (self.awaited_bytes(replica), raft.role() == RoleName::Follower);
        self.before = (beliefs, raft.is_leader().then(|| (raft.term(), raft.last_index(), now)));
        result
            .map_err(|it| Violation::new(Rule::Stalls, at_us, format!("node {} {it}", raft.node())))
    }

    /// A stall that begins to be reported has lasted for its patience.
    fn check_reported<S: StateMachine>(
        &self,
        now: Micros,
        replica: &Replica<S>,
        beliefs: &Beliefs,
        settings: Settings,
    ) -> Finding {
        let (before, base) =
            (&self.before.0, settings.election_timeout + settings.election_timeout);
        let (what, since, patience) = if beliefs.are_reads_stalled && !before.are_reads_stalled {
            ("reads", self.reading_since, base.max(SECOND))
        } else if beliefs.health.is_apply_stalled && !before.health.is_apply_stalled {
            let bytes = self.awaited_bytes.min(self.awaited_bytes(replica));
            let patience = base.max(SECOND).min(base + Micros::from_millis(bytes / 1_000));
            ("applying", self.unapplied.map(|it| it.since), patience)
        } else if !beliefs.are_reads_stalled && replica.raft().has_stalled_disk(now) {
            ("writes", self.writing_since, base)
        } else {
            return Ok(());
        };
        match since.map_or(Micros::ZERO, |since| now.since(since)) {
            waited if waited < patience => Err(format!("reports a stall of {what} after {waited}")),
            _ => Ok(()),
        }
    }

    /// The size of the next entry to apply, if it is being read.
    fn awaited_bytes<S: StateMachine>(&self, replica: &Replica<S>) -> u64 {
        let next = replica.applied_index().next();
        if self.reads.is_empty() || replica.raft().cached(next).is_some() {
            return 0;
        }
        let is_read = |(file, place): &(FileName, Range<u64>)| {
            self.reads.values().any(|it| it.0 == *file && it.1.start == place.start)
        };
        replica.believed_place(next).filter(is_read).map_or(0, |(_, it)| it.end - it.start)
    }

    /// A leader that has resigned has the longest log, and would win again while its reads still hang.
    fn check_abstention(&self, now: Micros, raft: &Raft, beliefs: &Beliefs) -> Finding {
        let campaigns = self.was_follower && raft.role() == RoleName::PreCandidate;
        let is_stalled = beliefs.are_reads_stalled && self.before.0.are_reads_stalled;
        match beliefs.resigned_at.map(|at| now.since(at)) {
            Some(since) if campaigns && is_stalled && since < ABSTENTION => {
                Err(format!("campaigns {since} after it resigned, and its reads still hang"))
            }
            _ => Ok(()),
        }
    }

    /// What slow reads add to a patience, at most.
    fn read_allowance(&self) -> Micros {
        Micros(10 * self.read_waits.into_iter().flatten().min().unwrap_or_default().0)
    }

    fn check_reads(&self, now: Micros, beliefs: &Beliefs) -> Finding {
        let base = self.election_timeout_max + self.election_timeout_max;
        let patience = base.max(SECOND) + self.read_allowance() + CHECK_INTERVAL;
        match self.reading_since.map(|since| now.since(since)) {
            Some(waited) if waited >= patience && !beliefs.are_reads_stalled => {
                Err(format!("has completed no read for {waited}, and reports no stall"))
            }
            _ => Ok(()),
        }
    }

    fn check_applying<S: StateMachine>(
        &mut self,
        now: Micros,
        replica: &Replica<S>,
        beliefs: &Beliefs,
    ) -> Finding {
        let applied_index = replica.applied_index();
        if applied_index >= replica.raft().commit_index() {
            self.unapplied = None;
            return Ok(());
        }
        let transfer = Micros::from_millis(
            self.reads.values().map(|(_, it)| it.end - it.start).sum::<u64>() / 1_000,
        );
        let patience = self.election_timeout_max
            + self.election_timeout_max
            + transfer
            + self.read_allowance();
        self.unapplied.take_if(|it| it.applied_index != applied_index);
        let new = Unapplied { applied_index, since: now, seen_at: None, patience };
        let it = self.unapplied.get_or_insert(new);
        it.patience = it.patience.max(patience);
        // An entry that takes many turns to apply is no stall.
        let is_seen = now.since(it.since) >= CHECK_INTERVAL && !replica.is_entry_partly_applied();
        it.seen_at = it.seen_at.or(Some(now)).filter(|_| is_seen);
        let is_due = it.seen_at.is_some_and(|at| now.since(at) >= it.patience + CHECK_INTERVAL);
        if is_due && !beliefs.health.is_apply_stalled {
            return Err(format!(
                "has applied nothing for {}, and reports no stall",
                now.since(it.since)
            ));
        }
        Ok(())
    }

    /// For a stalled write, a leader hands over only if the others keep committing without its disk.
    fn check_hand_over(
        &mut self,
        now: Micros,
        raft: &Raft,
        beliefs: &Beliefs,
        settings: Settings,
    ) -> Finding {
        let (durable, since, end) = &mut self.stored;
        if *durable != raft.durable_index() || !raft.is_leader() {
            (*durable, *since) = (raft.durable_index(), now);
        }
        if now.since(*since) < settings.heartbeat_interval {
            *end = raft.last_index();
        }
        let was_transferring =
            std::mem::replace(&mut self.was_transferring, raft.transferring_to().is_some());
        let has_other_reason = self.was_asked_to_transfer
            || settings.may_prefer_successor
            || beliefs.are_reads_stalled
            || beliefs.health != HealthFlags::default();
        match raft.transferring_to() {
            Some(to) if !was_transferring && !has_other_reason && raft.commit_index() < *end => {
                Err(format!(
                    "hands over to node {to}, although the others have not stored entry {end} either"
                ))
            }
            _ => Ok(()),
        }
    }

    /// A leader that wakes from a freeze, or whose responses wait for the disk, marks the outage before any entry by which
    /// a time limit could run out.
    fn check_freeze<S: StateMachine>(&mut self, now: Micros, replica: &Replica<S>) -> Finding {
        let raft = replica.raft();
        if let Some((term, last, at)) = self.before.1
            && replica.agreement().level >= LEVEL_DELIVERY_CONTRACT
        {
            let waited = replica.longest_body_wait(now);
            if now.since(at) > SECOND {
                self.freeze = Some((term, last, now.since(at)));
            } else if waited >= SECOND && now > at && raft.last_index() > last {
                self.freeze = Some((term, last, waited));
            }
        }
        let Some((term, last, length)) = self.freeze.take_if(|it| it.1 != raft.last_index()) else {
            return Ok(());
        };
        let new = (last.0 + 1..=raft.last_index().0).map_while(|it| raft.cached(LogIndex(it)));
        let mut unmarked = new.take_while(|it| it.term() == term && it.kind() != EntryKind::Noop);
        match unmarked.find(|it| matches!(it.kind(), EntryKind::Commands | EntryKind::Tick)) {
            Some(entry) => Err(format!(
                "has served nobody for {length}, and appends entry {} without marking an outage",
                entry.index()
            )),
            None => Ok(()),
        }
    }
}
