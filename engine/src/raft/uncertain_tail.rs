//! Elections after recovery has removed a last write that was either torn or corrupt.
//!
//! A torn write was never acknowledged, and a corrupt one may have been committed (Alagappan et al., "Protocol-Aware
//! Recovery for Consensus-Based Storage", FAST 2018, §3.3.3). So the member votes as if it still had the write. A power
//! loss can tear the same write everywhere, and then no candidate has it. So once all other voters have said where their
//! logs end, the member settles for the best of those logs: if an intact copy exists, that log has it. If it may also
//! have lost a change of the voters, it first has to learn from a later log whom to ask.
//!
//! A pre-vote request states where its sender's log ends. It counts only from a term after that of the write, since the
//! sender could otherwise still receive the write. Members that may not campaign hold a pre-vote when they are asked, and
//! ignore its result. Next: `promises` for entries that are known to have been acknowledged.

mod state;

pub(super) use state::UncertainTail;
pub(crate) use state::VotersAt;

use crate::probes;
use alloc::vec::Vec;

use super::{Body, LogPosition, Message, Output, Raft};
use crate::ids::NodeId;
use crate::limits::MEMBERS_MAX;
use crate::time::Micros;

impl Raft {
    /// Before the first input: this member may have acknowledged entries up to `end`, even if its log ends earlier.
    pub fn note_possibly_acknowledged(&mut self, end: LogPosition) {
        self.uncertain_tail.end = (end > self.vouched_position()).then_some(end);
    }

    /// Before the first input: the last durable write that may have changed the voters ended at `end`.
    #[doc(hidden)]
    pub fn note_reconfiguration(&mut self, end: LogPosition) {
        self.uncertain_tail.reconfigured = end.min(self.vouched());
        self.note_growth();
    }

    /// The end of that write, while the log lacks it.
    #[doc(hidden)]
    #[must_use]
    pub fn lost_reconfiguration(&self) -> Option<LogPosition> {
        let snapshot = self.snapshot.as_ref().map(|meta| meta.last).unwrap_or_default();
        Some(self.uncertain_tail.reconfigured).filter(|end| *end > snapshot)
    }

    pub(crate) fn own_voters(&self) -> VotersAt {
        let snapshot = self.snapshot.as_ref().map(|meta| meta.last).unwrap_or_default();
        VotersAt {
            last: self.log.last().max(snapshot),
            voters: self.membership().voters().collect(),
        }
    }

    pub(crate) fn note_peer_voters(&mut self, voters: VotersAt) {
        if self.lost_reconfiguration().is_some_and(|end| voters.last >= end)
            && Some(voters.last) > self.voters_learned_at()
        {
            self.uncertain_tail.peer_voters = Some(voters);
        }
    }

    /// The end of the other log from which this member knows the voters.
    #[doc(hidden)]
    #[must_use]
    pub fn voters_learned_at(&self) -> Option<LogPosition> {
        self.uncertain_tail.peer_voters.as_ref().map(|it| it.last)
    }

    /// The other voters, as far as they are known.
    fn voters_to_ask(&self) -> impl Iterator<Item = NodeId> {
        let learned = self.uncertain_tail.peer_voters.as_ref();
        let own = self.membership().voters().filter(move |_| learned.is_none());
        let voters = own.chain(learned.into_iter().flat_map(|it| it.voters.iter().copied()));
        voters.filter(|node| *node != self.settings.node)
    }

    /// Whether the log lacks a write that this member may have acknowledged.
    #[must_use]
    pub fn has_uncertain_tail(&self) -> bool {
        self.uncertain_tail.end.is_some()
    }

    /// The furthest that such a write may have reached.
    #[doc(hidden)]
    #[must_use]
    pub fn uncertain_end(&self) -> Option<LogPosition> {
        self.uncertain_tail.end
    }

    /// The voters that may have the only copy of the uncertain tail: those not heard yet, or else those with the best
    /// log. The latter never campaign if corruption has destroyed the entries that they report.
    pub fn awaited_voters(&self) -> impl Iterator<Item = NodeId> {
        let reported = &self.uncertain_tail.reported;
        let has_heard_all = self.has_uncertain_tail() && self.unheard_voters().next().is_none();
        let best = reported.values().max().filter(|it| has_heard_all && **it > self.log.last());
        let with_best = reported.iter().filter(move |(_, last)| Some(*last) == best);
        self.unheard_voters().chain(with_best.map(|(node, _)| *node))
    }

    /// The voters that must be heard before this member helps to elect a leader without its uncertain tail.
    fn unheard_voters(&self) -> impl Iterator<Item = NodeId> {
        let is_unheard = |node: &NodeId| !self.uncertain_tail.reported.contains_key(node);
        self.voters_to_ask().filter(move |node| self.has_uncertain_tail() && is_unheard(node))
    }

    /// Whether a log that ends at `last` has all of the uncertain tail that can be saved.
    pub(super) fn covers_uncertain_tail(&self, last: LogPosition) -> bool {
        let UncertainTail { end, reported, .. } = &self.uncertain_tail;
        end.is_none_or(|end| last >= end)
            || (self.lost_reconfiguration().is_none() || self.voters_learned_at().is_some())
                && self.unheard_voters().next().is_none()
                && reported.values().all(|other| last >= *other)
    }

    /// Sees each message before its term is checked.
    #[inline]
    pub(super) fn resolve_uncertain_tail(
        &mut self,
        from: NodeId,
        message: &Message,
        now: Micros,
        out: &mut Vec<Output>,
    ) {
        let Some(end) = self.uncertain_tail.end else { return };
        let must_leave_term = if let Body::PreVoteRequest { last } = message.body {
            if message.term > end.term.next() && self.voters_to_ask().any(|it| it == from) {
                self.uncertain_tail.reported.insert(from, last);
            }
            last < end && !self.hears_leader(now)
        } else {
            // If the write's header is gone, only a later leader's first entry is known to be beyond it.
            matches!(message.body, Body::Append { .. })
                && end == LogPosition::end_of_term(message.term)
        };
        if must_leave_term && self.term <= end.term {
            probes::TERM_LEFT_FOR_TORN_WRITE.hit();
            self.become_follower(end.term.next(), None, now, out);
        }
    }

    pub(super) fn note_asker(&mut self, from: NodeId, now: Micros) {
        let is_told_anyway = self.may_campaign() && self.membership().is_voter(from);
        let askers = &self.uncertain_tail.askers;
        if !is_told_anyway
            && !self.hears_leader(now)
            && !askers.contains(&from)
            && askers.len() < MEMBERS_MAX
        {
            self.uncertain_tail.askers.push(from);
        }
    }

    /// At an election timeout, tells those where the log ends whom no campaign tells.
    pub(super) fn report_log_end(&mut self, out: &mut Vec<Output>) {
        let mut nodes = core::mem::take(&mut self.uncertain_tail.askers);
        if self.has_uncertain_tail() && !self.may_campaign() {
            nodes.extend(self.voters_to_ask());
        }
        nodes.sort_unstable();
        nodes.dedup();
        nodes.into_iter().for_each(|to| self.request_pre_vote(to, out));
    }
}
