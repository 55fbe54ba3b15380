//! What a member has promised and must never forget: its term, its vote, and the entries that it acknowledged.
//!
//! # Term and vote
//!
//! They change only in `enter_term` and `vote_for`, which note the next persist in `hard_state_io`. At the end of the
//! turn `issue_persist` hands them out as that persist's [`HardState`]. The store writes them into the header of its
//! next flush and into the vote file, and syncs both (`finish_flush` in `storage::log::writer`); then
//! [`Raft::on_persisted`] is called. Until then these wait:
//!
//! - requests for votes and pre-votes, votes, refused pre-votes and answers to appends and snapshots, in `send_after_hard_state`;
//! - a candidate's own vote, and so its leadership (`count_own_vote` in `election`).
//!
//! # This member's acknowledgements
//!
//! A follower acknowledges only durable entries (`answer_append` in `follower`).
//! Every flush records how far the member has vouched for (acknowledged) entries, so it still knows that position if
//! part of its log is damaged. Until its log reaches the position again, in the order of §5.4.1, the member *heals*: it
//! does not campaign, and votes for no candidate whose log ends earlier. It thus votes as it would have with its log
//! intact (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018). Once healed it has, by
//! log matching, every entry that it helped to commit; an uncommitted tail is superseded by the first entry of a later
//! leader. Without a leader, members heal from each other; see `log_repair`.
//!
//! A member may also need a snapshot, because no other has an entry that it lacks. That is independent of healing:
//! both can hold at once, and they end at different times.
//!
//! # The acknowledgements of all members
//!
//! A member on an older copy of its data directory has unknowingly forgotten promises. So all remember, for each
//! member, the last committed entry known to have been on its disk: committed entries are never truncated, whereas a
//! later leader may replace others. The leader broadcasts these positions, so each later leader knows them from the
//! start. They are kept in memory; a driver may save them, so that they survive a stop of the whole group. A
//! member whose log then ends before its own saved position heals.
//!
//! Next: `progress` for how a leader notices such a follower, `node::claims` for a directory that was made anew.

use super::message::{Body, Message};
use super::persist::{HardState, IoId};
use super::role::Role;
use super::{Output, Raft};
use crate::ids::{LogIndex, LogPosition, NodeId, Term};
use crate::limits::VOUCHED_INTERVAL;
use crate::time::Micros;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

/// A message that waits for a persist to become durable.
#[derive(Clone, Hash, Debug)]
struct Withheld {
    until: IoId,
    to: NodeId,
    message: Message,
}

/// The messages that wait for a persist, and what members have vouched for.
#[derive(Clone, Hash, Default, Debug)]
pub(super) struct Promises {
    /// Sorted by the persist that each waits for.
    withheld: VecDeque<Withheld>,
    /// Set while this member knows its log to be damaged: it needs a snapshot of at least this entry.
    damaged_to: Option<LogIndex>,
    /// The position that this member vouched for, while disk damage leaves its log short of it; 0 otherwise.
    vouched: LogPosition,
    /// For each member, this one included, the last committed entry known to have been on its disk.
    vouched_by: BTreeMap<NodeId, LogPosition>,
}

impl Promises {
    pub(super) fn recovered(vouched: LogPosition) -> Self {
        Self { vouched, ..Self::default() }
    }

    /// The entry that a snapshot must cover before this member accepts entries again.
    pub(super) fn damaged_to(&self) -> Option<LogIndex> {
        self.damaged_to
    }

    /// A snapshot has replaced the log.
    pub(super) fn on_installed(&mut self) {
        self.damaged_to = None;
    }

    pub(super) fn vouched_by(&self, node: NodeId) -> Option<&LogPosition> {
        self.vouched_by.get(&node)
    }

    pub(super) fn check_invariants(&self, durable_io: IoId) {
        assert!(self.withheld.iter().is_sorted_by_key(|it| it.until), "withheld_in_order");
        assert!(self.withheld.iter().all(|it| it.until > durable_io), "released_when_durable");
    }
}

/// Term and vote.
impl Raft {
    /// Begins a later term, without a vote.
    pub(super) fn enter_term(&mut self, term: Term) {
        self.term = term;
        self.voted_for = None;
        self.hard_state_io = self.log.next_io();
        // A new term has a new leader: only committed entries are known to be in its log.
        self.validated_index = self.commit_index.min(self.log.last_index());
    }

    pub(super) fn vote_for(&mut self, candidate: NodeId) {
        self.voted_for = Some(candidate);
        self.hard_state_io = self.log.next_io();
    }

    /// Before a turn, for a caller that has the whole log in the cache: issues the persist of new entries without listing
    /// them. Returns its id, its hard state and its first entry. The turn issues whatever else is due.
    #[inline]
    pub(crate) fn issue_in_place(&mut self, now: Micros) -> Option<(IoId, HardState, LogIndex)> {
        let (io, first) = self.log.issue_in_place(now)?;
        Some((io, self.hard_state(), first))
    }

    /// Issues one persist for all entries, terms and votes since the last one.
    #[inline]
    pub(super) fn issue_persist(&mut self, now: Micros, out: &mut Vec<Output>) {
        if self.log.has_unissued() || self.hard_state_io > self.log.last_io() {
            let persist = self.log.issue(self.hard_state(), now);
            out.push(Output::Persist(persist));
        }
    }

    pub(super) fn is_hard_state_durable(&self) -> bool {
        self.hard_state_io <= self.log.durable_io()
    }

    fn hard_state(&self) -> HardState {
        HardState { term: self.term, voted_for: self.voted_for, commit: self.commit_index }
    }

    /// Sends at once, in the current term, which may not be durable yet. The body must promise nothing that a crash
    /// could undo.
    pub(super) fn send_now(&self, to: NodeId, body: Body, out: &mut Vec<Output>) {
        out.push(Output::Send { to, message: Message { term: self.term, body } });
    }

    /// Sends a message once the current term and vote are durable. Their persist also carries, or follows, every entry
    /// that was in the log when they changed.
    pub(super) fn send_after_hard_state(&mut self, to: NodeId, body: Body, out: &mut Vec<Output>) {
        self.withhold_until_durable(to, Message { term: self.term, body }, out);
    }

    pub(super) fn withhold_until_durable(
        &mut self,
        to: NodeId,
        message: Message,
        out: &mut Vec<Output>,
    ) {
        let until = self.hard_state_io;
        if until <= self.log.durable_io() {
            out.push(Output::Send { to, message });
            return;
        }
        // Messages may be lost, and the newest of a kind supersedes the others. Keeping one per kind and member bounds
        // the queue, however slow the disk is.
        let kind = core::mem::discriminant(&message.body);
        self.promises
            .withheld
            .retain(|older| older.to != to || core::mem::discriminant(&older.message.body) != kind);
        // Sorted by persist, so that releasing can stop at the first message that must wait.
        let at = self.promises.withheld.partition_point(|withheld| withheld.until <= until);
        self.promises.withheld.insert(at, Withheld { until, to, message });
    }

    /// The messages that wait for a persist, with their receivers.
    #[doc(hidden)]
    pub fn withheld_messages(&self) -> impl Iterator<Item = (NodeId, &Message)> {
        self.promises.withheld.iter().map(|it| (it.to, &it.message))
    }

    /// Sends the messages whose persist has become durable.
    #[inline]
    pub(super) fn release_withheld(&mut self, out: &mut Vec<Output>) {
        if self.promises.withheld.is_empty() {
            return;
        }
        let is_durable = |it: &&Withheld| it.until <= self.log.durable_io();
        let count = self.promises.withheld.iter().take_while(is_durable).count();
        for Withheld { to, message, .. } in self.promises.withheld.drain(..count) {
            out.push(Output::Send { to, message });
        }
    }
}

/// This member's acknowledgements.
impl Raft {
    /// Whether the log reaches as far as this member ever vouched for.
    pub(super) fn is_whole(&self) -> bool {
        self.promises.damaged_to.is_none() && self.log.last() >= self.vouched_position()
    }

    /// The furthest position that this member has vouched for: the end of its log, of an installed snapshot that the
    /// log has not reached yet, or of its log before the disk was damaged.
    pub(super) fn vouched_position(&self) -> LogPosition {
        let snapshot = self.snapshot.as_ref().map_or(LogPosition::default(), |meta| meta.last);
        self.log.last().max(snapshot).max(self.promises.vouched)
    }

    /// Whether entries that this member vouched for are still missing after disk damage.
    ///
    /// A healing member accepts entries like any follower, votes as if its log were intact, and does not campaign.
    #[must_use]
    pub fn is_healing(&self) -> bool {
        self.promises.vouched > LogPosition::default()
    }

    /// The position that the log must reach to finish healing; 0 if this member is not healing.
    #[must_use]
    pub fn vouched(&self) -> LogPosition {
        self.promises.vouched
    }

    /// Ends healing once the log is as up to date (§5.4.1) as before the damage. No committed entry is missing then:
    /// the last entry came from the leader of its term, and so, by log matching, did all of that leader's earlier
    /// entries. If the old log ended in the same term, this log is no shorter; if in an earlier term, that leader was
    /// elected with every entry committed by then.
    pub(super) fn note_growth(&mut self) {
        self.uncertain_tail.on_led(self.log.last());
        if self.log.last() >= self.promises.vouched {
            self.promises.vouched = LogPosition::default();
        }
    }

    /// Marks the log as damaged. This member requests a snapshot that covers all it vouched for, and neither leads nor
    /// accepts entries until it is installed.
    pub fn request_snapshot(&mut self) {
        let snapshot = self.snapshot.as_ref().filter(|_| !self.receiving.has_state());
        let restored = snapshot.map_or(LogIndex::ZERO, |meta| meta.last.index);
        self.promises.damaged_to = Some(self.log.last_index().max(restored));
    }

    /// Before the first input: starts healing if the log ends before this member's saved position. Returns whether it
    /// does.
    pub(crate) fn heal_up_to_saved_position(&mut self) -> bool {
        let saved = self.promises.vouched_by(self.settings.node).copied();
        let Some(saved) = saved.filter(|it| *it > self.vouched_position()) else { return false };
        crate::probes::Probe("a log ends before its node's saved position").hit();
        self.promises.vouched = saved;
        if saved.term > self.term {
            self.enter_term(saved.term);
            self.heal_up_to(saved);
        }
        true
    }

    /// Starts healing up to an acknowledged entry that is missing because the log's end was damaged. A vote may have
    /// been forgotten too, so this member grants no new vote in this term.
    pub fn heal_up_to(&mut self, acknowledged: LogPosition) {
        self.promises.vouched = self.promises.vouched.max(acknowledged);
        self.vote_for(self.voted_for.unwrap_or(self.settings.node));
    }
}

/// The acknowledgements of all members.
impl Raft {
    /// With the last heartbeat of every interval, records each member's position and broadcasts them all.
    pub(super) fn broadcast_vouched(&mut self, now: Micros, out: &mut Vec<Output>) {
        let next_heartbeat_at = now + self.settings.heartbeat_interval;
        let Role::Leader(role) = &self.role else { return };
        if now.0 / VOUCHED_INTERVAL.0 == next_heartbeat_at.0 / VOUCHED_INTERVAL.0 {
            return;
        }
        let own = (self.settings.node, self.log.durable_index());
        let others = role.followers.iter().map(|(node, progress)| (*node, progress.match_index));
        let positions = others.chain([own]).filter_map(|(node, index)| {
            let index = index.min(self.commit_index);
            // Skip a member that is behind the log's base: its position was recorded earlier.
            let term = self.log.term_at(index)?;
            Some((node, LogPosition { term, index }))
        });
        self.note_vouched(positions.collect());
        let mut at = 0;
        while let Some(follower) = self.follower_at(at) {
            self.send_vouched(follower, out);
            at += 1;
        }
    }

    /// For each member, the last committed entry known here to have been on its disk.
    #[must_use]
    pub fn vouched_by(&self) -> &BTreeMap<NodeId, LogPosition> {
        &self.promises.vouched_by
    }

    pub(super) fn send_vouched(&self, to: NodeId, out: &mut Vec<Output>) {
        self.send_now(to, Body::Vouched { by: self.promises.vouched_by.clone() }, out);
    }

    pub(super) fn on_vouched(
        &mut self,
        from: NodeId,
        by: BTreeMap<NodeId, LogPosition>,
        out: &mut Vec<Output>,
    ) {
        // A leader whose log is shorter than the committed entries here sends none of its own.
        if !self.agrees_with(by.values().copied()) {
            return;
        }
        if let Some(own) = by.get(&self.settings.node) {
            self.on_older_copy(from, *own, out);
        }
        self.note_vouched(by);
    }

    /// Merges positions by maximum: a report stays true, however late it arrives.
    pub(crate) fn note_vouched(&mut self, by: BTreeMap<NodeId, LogPosition>) {
        for (node, position) in by {
            let known = self.promises.vouched_by.entry(node).or_default();
            *known = position.max(*known);
        }
        let membership = &self.log.memberships().newest().1;
        self.promises
            .vouched_by
            .retain(|node, _| *node == self.settings.node || membership.contains(*node));
    }

    /// The leader reports that this member once had an entry. If the log lacks it and is not known to be damaged, the
    /// directory is an older copy.
    pub(super) fn on_older_copy(&self, from: NodeId, matched: LogPosition, out: &mut Vec<Output>) {
        if self.leader() == Some(from) && self.is_whole() && !self.log.has_had(matched) {
            out.push(Output::Forgotten { acknowledged: matched });
        }
    }
}
