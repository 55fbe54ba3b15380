//! Disk space: when a node reports a shortage, and when the whole cluster stops accepting messages.
//!
//! Owns this node's own status, the leader's view of the quorum, and the replicated shortage. A node is *short* from
//! when its free space falls below its reserve until it reaches twice the reserve, and reports that to the leader. The
//! cluster is short when every quorum needs a short node, since it can store only what a quorum can. So one short node
//! of three stops nothing (it shows in the status, and does not lead if another can), but a second one does. The leader
//! logs the start and the end of a shortage, so every member knows it and clients get the same answer under any leader.
//! During a shortage, commands that grow the store are refused before they enter the log. All others continue, using
//! the reserve: acknowledging and deleting is what frees space.
//!
//! No timer protects the reserve. A node deducts each write from its free space before it acknowledges it, the leader
//! holds sends back from the first such report on, and only a quarter of the reserve is ever uncommitted.
//!
//! Never looks at a disk. Next: `replica::space` for where the numbers come from, `raft::space` for the
//! quorum.

use super::apply::ApplyError;
use super::{Engine, Event};
use crate::api::{DiskSpace, LimitedResource, Rejection, Shortage};
use crate::encoding;
use crate::ids::{LogIndex, Sequence};
use crate::limits::bounds::DISPENSABLE_BYTES_MAX;
use crate::record::EntryKind;
use crate::record::control::Control;
use crate::session::block::Block;
use crate::state_machine::StateMachine;
use crate::state_machine::unstable::Capabilities;
use crate::time::{Micros, Now};
use alloc::format;

/// The free space on this node's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// Bytes that may still be written, as far as is known.
    pub free_bytes: u64,
    /// Whether the disk has just refused a write because it is full.
    pub is_refusing: bool,
}

/// Tracks free disk space on this node, and whether the cluster is short of space.
#[derive(Debug, Default)]
pub(super) struct DiskSpaceState {
    /// This node's space; `None` until it is first reported.
    own: Option<Space>,
    is_short: bool,
    /// The cluster's lack of disk space as recorded in the log, if any, as of the last applied entry.
    pub(super) shortage: Option<Shortage>,
    /// On a leader: whether every quorum includes a node that is low on disk space, and when that last changed.
    opinion: Option<(bool, Micros)>,
    /// On a leader: the index of its last entry that logs the start or the end of a disk space shortage.
    appended: Option<LogIndex>,
    /// This node's free bytes when it learned of the shortage.
    free_at_shortage: Option<u64>,
}

impl DiskSpaceState {
    /// Whether this node's disk has room for `bytes` more.
    pub(super) fn has_free_bytes(&self, bytes: u64) -> bool {
        self.own.is_some_and(|space| !space.is_refusing && space.free_bytes >= bytes)
    }

    pub(super) fn is_low_on_space(&self) -> bool {
        self.is_short
    }

    /// Updates whether this node is low on disk space. With hysteresis: the flag is cleared only at twice the reserve.
    fn update_low_space_flag(&mut self, reserve_bytes: u64) {
        let Some(Space { free_bytes, is_refusing }) = self.own else { return };
        let enough = if self.is_short { reserve_bytes.saturating_mul(2) } else { reserve_bytes };
        self.is_short = is_refusing || free_bytes < enough;
    }

    /// Records whether every quorum now includes a node that is low on disk space.
    fn record_quorum_shortage(&mut self, is_quorum_short: Option<bool>, now: Micros) {
        let Some(is_short) = is_quorum_short else { return };
        if self.opinion.is_none_or(|(before, _)| before != is_short) {
            self.opinion = Some((is_short, now));
        }
    }

    /// Whether every quorum includes a node that is low on disk space; `None` until that value has been stable for the
    /// given time. The delay is needed because a new leader gets its followers' reports one by one.
    fn stable_quorum_low_on_space(&self, patience: Micros, now: Micros) -> Option<bool> {
        let (is_short, since) = self.opinion?;
        (now.since(since) >= patience).then_some(is_short)
    }
}

impl<S: StateMachine> Engine<S> {
    /// Records the free space that the disk reports.
    pub fn set_space(&mut self, space: Space) {
        self.space.own = Some(space);
        self.space.update_low_space_flag(self.reserve_bytes());
        self.raft.set_short(self.space.is_short);
        self.space.free_at_shortage = self
            .space
            .shortage
            .as_ref()
            .map(|_| self.space.free_at_shortage.unwrap_or(space.free_bytes));
    }

    /// Whether the disk is rejecting writes because it is full.
    pub(super) fn is_disk_rejecting_writes(&self) -> bool {
        self.space.own.is_some_and(|space| space.is_refusing)
    }

    /// The free space below which this node counts as low on space: the configured reserve plus twice the size of its
    /// newest snapshot.
    fn reserve_bytes(&self) -> u64 {
        match self.limits.reserve_bytes {
            0 => 0,
            fixed => fixed.saturating_add(self.snapshots.newest_bytes().saturating_mul(2)),
        }
    }

    /// Checks this node's free disk space and, on a leader, whether a quorum has enough.
    pub(super) fn check_disk_space(&mut self, now: Now) {
        let reserve_bytes = self.reserve_bytes();
        self.space.update_low_space_flag(reserve_bytes);
        self.raft.set_short(self.space.is_short);
        if !self.raft.is_leader() {
            (self.space.opinion, self.space.appended) = (None, None);
            return;
        }
        // The common case: the quorum has space, and no member reports a shortage.
        let has_room = matches!(self.space.opinion, Some((false, _)));
        if has_room && !self.raft.has_heard_of_shortage() {
            return;
        }
        let is_quorum_short = self.raft.is_quorum_short(now.monotonic);
        self.space.record_quorum_shortage(is_quorum_short, now.monotonic);
    }

    /// On a leader: logs the start or the end of a cluster-wide shortage of disk space.
    pub(super) fn append_disk_shortage_change(&mut self, now: Now) {
        let Some(is_short) =
            self.space.stable_quorum_low_on_space(self.twice_election_timeout(), now.monotonic)
        else {
            return;
        };
        let is_under_way = self.space.appended.is_some_and(|index| index > self.applied_index);
        let is_known = self.space.shortage.is_some() == is_short;
        if is_known || is_under_way || self.raft.transferring_to().is_some() {
            return;
        }
        let shortage = is_short.then(|| self.raft.shortage(now.monotonic));
        let write = |out: &mut _| encoding::encode_into(&(Control::Shortage.tag(), shortage), out);
        self.space.appended = Some(self.append_entry_with_payload(now, EntryKind::Control, write));
    }

    /// Applies a committed entry that starts or ends a shortage of disk space.
    pub(super) fn apply_space_shortage(&mut self, payload: &[u8]) -> Result<Event, ApplyError> {
        self.space.shortage = match payload {
            [tag, rest @ ..] if *tag == Control::Shortage.tag() => {
                encoding::decode("a shortage", rest)?
            }
            [other, ..] => {
                return Err(format!("unsupported log entry format: version {other}").into());
            }
            [] => return Err("invalid log entry: its format version is missing".into()),
        };
        Ok(Event::Space { shortage: self.space.shortage.clone() })
    }

    /// The free bytes beyond this many reserves.
    pub(super) fn spare_bytes(&self, reserves: u64) -> u64 {
        let free = self.space.own.map_or(u64::MAX, |it| it.free_bytes);
        free.saturating_sub(self.reserve_bytes().saturating_mul(reserves))
    }

    /// How much garbage compaction tolerates. It reaches zero at the free space that ends a shortage.
    pub(crate) fn slack_bytes(&self) -> u64 {
        self.limits.slack_bytes.min(self.spare_bytes(2))
    }

    /// How many bytes of dispensable data the disks have room for. The minimum fits into the reserve.
    pub(super) fn dispensable_bytes_max(&self) -> u64 {
        let spare = if self.is_quorum_low_on_space() { 0 } else { self.spare_bytes(2) };
        DISPENSABLE_BYTES_MAX.cap((spare / 8).max(self.limits.reserve_bytes / 16).max(64 << 10))
    }

    pub(super) fn is_quorum_low_on_space(&self) -> bool {
        self.space.shortage.is_some() || matches!(self.space.opinion, Some((true, _)))
    }

    /// Refuses a block that would add stored data while disk space is short. Retries of applied commands are allowed:
    /// they add nothing, and the client needs their outcome.
    pub(super) fn check_space(
        &self,
        now: Now,
        block: &Block<'_>,
        bytes: usize,
    ) -> Result<(), Rejection> {
        let opinion =
            self.space.stable_quorum_low_on_space(self.twice_election_timeout(), now.monotonic);
        // Full disks may be unable to commit the entry that declares the shortage, so also refuse on the leader's own
        // assessment.
        let is_short = self.space.shortage.is_some() || opinion == Some(true);
        let (used, max) = (self.proposals.unapplied_bytes(), self.reserve_bytes() / 4);
        let must_wait = max > 0 && (matches!(self.space.opinion, Some((true, _))) || used >= max);
        if !is_short && !must_wait {
            return Ok(());
        }
        let may_borrow = self.may_lend_space(used + bytes as u64);
        let needs_space =
            |command| self.machine.grows(command) && !(may_borrow && self.machine.frees(command));
        let session = self.sessions.session(block.session);
        let expected = session.map_or(Sequence::ZERO, |session| session.expected());
        let sequences = block.first_sequence.0..;
        let mut commands = block.commands().zip(sequences);
        let grows =
            commands.any(|((_, command), sequence)| sequence >= expected.0 && needs_space(command));
        if !grows {
            return Ok(());
        }
        if !is_short {
            return Err(Rejection::Full {
                what: LimitedResource::UncommittedBytes,
                used,
                max: max.min(used),
            });
        }
        let shortage = self.space.shortage.clone();
        Err(Rejection::NoSpace(shortage.unwrap_or_else(|| self.raft.shortage(now.monotonic))))
    }

    /// During a shortage, commands that also free data may use a quarter of the reserve. All members store the same, so
    /// this node's use stands for theirs.
    fn may_lend_space(&self, bytes: u64) -> bool {
        let quarter = self.reserve_bytes() / 4;
        let floor = |before: u64| before.saturating_sub(quarter).max(quarter);
        self.space
            .free_at_shortage
            .is_some_and(|before| self.space.has_free_bytes(floor(before).saturating_add(bytes)))
    }

    /// Disk space, for status reports.
    pub(super) fn disk_space(&self) -> DiskSpace {
        DiskSpace {
            free_bytes: self.space.own.map(|space| space.free_bytes),
            reserve_bytes: self.reserve_bytes(),
            is_short: self.space.is_short,
            shortage: self.space.shortage.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watch(free_bytes: u64) -> DiskSpaceState {
        let own = Some(Space { free_bytes, is_refusing: false });
        DiskSpaceState { own, ..DiskSpaceState::default() }
    }

    #[test]
    fn a_node_is_short_below_the_reserve_until_there_is_twice_as_much() {
        let mut watch = watch(1_000);
        for (free_bytes, is_short) in
            [(1_000, false), (999, true), (1_500, true), (1_999, true), (2_000, false)]
        {
            watch.own = Some(Space { free_bytes, is_refusing: false });
            watch.update_low_space_flag(1_000);
            assert_eq!(watch.is_short, is_short, "{free_bytes}");
        }
        watch.own = Some(Space { free_bytes: 5_000, is_refusing: true });
        watch.update_low_space_flag(1_000);
        assert!(watch.is_short, "a refused write overrides the reported free space");
    }

    #[test]
    fn without_a_reserve_only_a_disk_that_refuses_is_short() {
        let mut watch = watch(0);
        watch.update_low_space_flag(0);
        assert!(!watch.is_short);
        watch.own = Some(Space { free_bytes: 0, is_refusing: true });
        watch.update_low_space_flag(0);
        assert!(watch.is_short);
    }

    #[test]
    fn an_opinion_counts_once_it_has_stayed_the_same_for_long() {
        let (mut watch, patience) = (watch(0), Micros(300));
        watch.record_quorum_shortage(Some(true), Micros(0));
        watch.record_quorum_shortage(None, Micros(100));
        assert_eq!(watch.stable_quorum_low_on_space(patience, Micros(299)), None);
        assert_eq!(watch.stable_quorum_low_on_space(patience, Micros(300)), Some(true));
        watch.record_quorum_shortage(Some(false), Micros(400));
        assert_eq!(watch.stable_quorum_low_on_space(patience, Micros(600)), None);
        assert_eq!(watch.stable_quorum_low_on_space(patience, Micros(700)), Some(false));
    }
}
