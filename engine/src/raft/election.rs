//! Elections (§5.2, §5.4.1) with pre-vote (thesis §9.6): a member asks whether it could win before it raises any term,
//! so that it does not disrupt the others when it returns from a partition.
//!
//! An election needs two persists in series, which may take longer than any timeout. §5.6 assumes that they do not. Three
//! rules let the disks set the pace instead, without a measurement or a longer timeout:
//!
//! - A member whose term or vote is not durable yet starts no election,
//! - and grants no pre-vote. So a term ends only once a quorum has persisted its votes, and sent them.
//! - A candidate that times out goes on counting votes during its next pre-vote.
//!
//! A candidate is silent until its own vote is durable, so on slow disks a rival would nearly always split the vote. A
//! member therefore waits for the first one to which it grants a pre-vote in a term, for a few of its own disk latencies.
//! A candidate waits as long for its votes, and grants none meanwhile.
//!
//! Next: `promises` for when a vote is durable and how a damaged member votes, `leader` for what the winner does.

use super::message::{Body, Message};
use super::quorum::Tally;
use super::role::{Candidate, PreCandidate, Role, Votes};
use super::timing::PreVoteGrant;
use super::{Output, Raft, Settings};
use crate::ids::{LogIndex, LogPosition, NodeId, Term};
use crate::probes::Probe;
use crate::time::Micros;
use alloc::vec::Vec;

/// The longest wait for a candidate. After a restart, a single stall passes for the usual latency of the disk.
const CANDIDATE_WAIT_MAX: Micros = Micros::from_secs(6);

impl Raft {
    /// The election timeout passed without a message from a leader and without a won election.
    #[cold]
    pub(super) fn on_election_timeout(&mut self, now: Micros, out: &mut Vec<Output>) {
        self.report_log_end(out);
        if self.leaves_election_to_others(now) {
            Probe("a former leader whose reads hang stays out of an election").hit();
            return self.become_follower(self.term, None, now, out);
        }
        let is_free = self.is_hard_state_durable() && self.awaited_candidate(now).is_none();
        // A candidate must persist its vote at once; with a stalled disk it would only disrupt the others.
        if self.may_campaign() && is_free && !self.is_disk_stalled(now) {
            let me = self.settings.node;
            if !self.membership().is_voter(me) {
                Probe("a member campaigns while its demotion or removal is uncommitted").hit();
                Probe("a member campaigns after a cancelled promotion")
                    .hit_if(!self.membership_at(self.commit_index).1.is_voter(me));
            }
            self.become_pre_candidate(now, out);
        } else if self.may_campaign() && !is_free && self.role.candidacy().is_some() {
            self.restart_election_timer(now);
        } else {
            self.become_follower(self.term, None, now, out);
        }
    }

    /// A leader that resigned because its reads hang has the longest log, and would beat every rival with a slower disk.
    fn leaves_election_to_others(&self, now: Micros) -> bool {
        let is_recent = |at| now.since(at) < CANDIDATE_WAIT_MAX;
        self.are_reads_stalled && self.timing.resigned_at.is_some_and(is_recent)
    }

    /// The member that got this one's first pre-vote in this term, or this one as a candidate, while its election may
    /// still wait for a disk.
    fn awaited_candidate(&self, now: Micros) -> Option<NodeId> {
        let PreVoteGrant { in_term, to, until } = self.timing.pre_vote?;
        (in_term == self.term && now < until).then_some(to)
    }

    /// Only the first grant of a term counts, so that a member that cannot win delays the others just once.
    fn await_candidate(&mut self, to: NodeId, now: Micros) {
        let until = now + Micros(self.disk_allowance().0 / 2).min(CANDIDATE_WAIT_MAX);
        if until > now && self.timing.pre_vote.is_none_or(|it| it.in_term != self.term) {
            self.timing.pre_vote = Some(PreVoteGrant { in_term: self.term, to, until });
        }
    }

    fn stop_awaiting(&mut self, candidate: NodeId, now: Micros) {
        if let Some(grant) = self.timing.pre_vote.as_mut().filter(|it| it.to == candidate) {
            grant.until = grant.until.min(now);
        }
    }

    fn restart_election_timer(&mut self, now: Micros) {
        let election_at = self.draw_election_deadline(now);
        match &mut self.role {
            Role::Follower(role) => role.election_at = election_at,
            Role::PreCandidate(role) => role.election_at = election_at,
            Role::Candidate(role) => role.election_at = election_at,
            Role::Leader(_) => {}
        }
    }

    /// The connection from `node` has ended. If that is the leader, its process has probably died, and this follower
    /// campaigns early unless it hears from it again.
    ///
    /// Deviates from §5.2, where only silence starts an election. A false alarm deposes nobody: a live leader has two
    /// heartbeats' time, and members that still hear it refuse the pre-vote. The voters take turns in the order of their
    /// numbers, as they all notice at the same moment and would split the vote. A turn lasts at least a round trip, so
    /// that one's request for votes arrives before the next has won its pre-vote.
    #[cold]
    pub fn on_disconnected(&mut self, node: NodeId, now: Micros) {
        let Settings { node: me, heartbeat_interval, election_timeout, .. } = self.settings;
        let turn = heartbeat_interval.max(self.distance());
        self.doubt_leader(node);
        self.stop_awaiting(node, now);
        let before_me = self.membership().voters().filter(|it| *it != node && *it < me).count();
        let Role::Follower(role) = &mut self.role else { return };
        let Some(heard_at) = role.leader_heard_at.filter(|_| role.leader == Some(node)) else {
            return;
        };
        let mut first_at = now + heartbeat_interval + heartbeat_interval;
        if self.settings.lease_drift_ppm.is_some() {
            // Thesis §6.4.1: the leader may be alive, and reading under this member's promise.
            first_at = first_at.max(heard_at + election_timeout);
        } else {
            role.leader_heard_at = None;
        }
        if self.is_fit {
            let own_at = first_at + Micros(turn.0 * before_me as u64);
            role.election_at = role.election_at.min(own_at);
        }
    }

    /// Whether this member may campaign: it is a voter and has every entry that it ever vouched for.
    ///
    /// It counts as a voter until its demotion or removal is committed (thesis §4.2.2), even if that cancels an
    /// uncommitted promotion: it may be the only member with that entry, so that the others need its vote and cannot
    /// get it.
    pub(super) fn may_campaign(&self) -> bool {
        let me = self.settings.node;
        self.log.memberships().since(self.commit_index).any(|it| it.is_voter(me))
            && !self.is_removed()
            && self.is_whole()
            && self.covers_uncertain_tail(self.log.last())
            && self.receiving.has_state()
    }

    /// The other voters, copied so that the caller may change `self` while it asks them.
    pub(super) fn other_voters(&self) -> Vec<NodeId> {
        self.membership().voters().filter(|node| *node != self.settings.node).collect()
    }

    pub(super) fn become_pre_candidate(&mut self, now: Micros, out: &mut Vec<Output>) {
        self.fail_reads(out);
        let mut votes = Votes::default();
        votes.note(self.settings.node, true);
        let election_at = self.draw_election_deadline(now);
        let candidacy = self.role.candidacy().map(core::mem::take);
        self.role = Role::PreCandidate(PreCandidate { votes, candidacy, election_at });
        for to in self.other_voters() {
            self.request_pre_vote(to, out);
        }
        self.count_pre_votes(now, out);
    }

    /// The request waits for the disk, because `uncertain_tail` relies on its sender never returning to an earlier term.
    pub(super) fn request_pre_vote(&mut self, to: NodeId, out: &mut Vec<Output>) {
        let body = Body::PreVoteRequest { last: self.vouched_position() };
        self.withhold_until_durable(to, Message { term: self.term.next(), body }, out);
    }

    pub(super) fn become_candidate(
        &mut self,
        is_transfer: bool,
        now: Micros,
        out: &mut Vec<Output>,
    ) {
        self.fail_reads(out);
        self.enter_term(self.term.next());
        self.vote_for(self.settings.node);
        let election_at = self.draw_election_deadline(now);
        self.role = Role::Candidate(Candidate {
            votes: Votes::default(),
            election_at,
            own_vote_io: self.hard_state_io,
        });
        // The request states the end of our log, so it waits for the new term's persist, which carries or follows all
        // those entries. Winning with entries that a crash then takes away would break leader completeness (§5.4).
        let last = self.log.last();
        for to in self.other_voters() {
            self.send_after_hard_state(to, Body::VoteRequest { last, is_transfer }, out);
        }
    }

    /// §5.4.1: whether a log that ends at `last` is at least as up to date as ours.
    fn is_up_to_date(&self, last: LogPosition) -> bool {
        last >= self.vouched_position() && self.covers_uncertain_tail(last)
    }

    /// Answers a removed member's vote request with `Removed`, and returns true if it did. That member was unreachable
    /// when it was removed, and would otherwise ask for ever.
    pub(super) fn tell_removed(
        &self,
        from: NodeId,
        message: &Message,
        out: &mut Vec<Output>,
    ) -> bool {
        let (Body::PreVoteRequest { .. } | Body::VoteRequest { .. }) = message.body else {
            return false;
        };
        let (membership_index, membership) = self.log.memberships().at(self.commit_index);
        let is_removed = !membership.contains(from) && membership.was_given_out(from);
        if is_removed {
            self.send_now(from, Body::Removed { membership_index: *membership_index }, out);
        }
        is_removed
    }

    /// Another member reports the entry that removed this member. Ids are never reused, so that is final.
    pub(super) fn on_removed(&mut self, at: LogIndex, now: Micros, out: &mut Vec<Output>) {
        // A newer membership overrides the report only if it is committed here. An uncommitted one may be an earlier
        // leader's entry that the removal replaced.
        let is_news = at > self.log.memberships().at(self.commit_index).0;
        if is_news && !self.is_leader() {
            self.removed_at = Some(at);
            self.become_follower(self.term, None, now, out);
        }
    }

    pub(super) fn on_pre_vote_request(
        &mut self,
        from: NodeId,
        asked_term: Term,
        last: LogPosition,
        now: Micros,
        out: &mut Vec<Output>,
    ) {
        self.note_asker(from, now);
        // One that asks again has lost its pre-vote, and may never win one.
        self.stop_awaiting(from, now);
        let awaits_other = self.awaited_candidate(now).is_some();
        let is_free = self.is_hard_state_durable() && !self.hears_leader(now) && !awaits_other;
        let granted = is_free && asked_term > self.term && self.is_up_to_date(last);
        let body = Body::PreVoteResponse { granted };
        if granted {
            self.await_candidate(from, now);
            out.push(Output::Send { to: from, message: Message { term: asked_term, body } });
        } else {
            // Refuse in our own term, so that a lagging member learns it and retries in a higher one. This unblocks
            // members with long logs and low terms.
            self.send_after_hard_state(from, body.clone(), out);
            if let Some(leader) =
                self.leader().filter(|it| ![from, self.settings.node].contains(it))
                && self.commit_index < self.log.durable_index()
            {
                self.send_after_hard_state(leader, body, out);
            }
        }
    }

    pub(super) fn on_pre_vote_response(
        &mut self,
        from: NodeId,
        term: Term,
        granted: bool,
        now: Micros,
        out: &mut Vec<Output>,
    ) {
        if self.is_leader() && !granted {
            return self.on_rival_refused(now, out);
        }
        let asked_term = self.term.next();
        let Role::PreCandidate(role) = &mut self.role else { return };
        // A grant carries the requested term; grants from an earlier attempt do not count.
        if !granted || term == asked_term {
            role.votes.note(from, granted);
        }
        self.count_pre_votes(now, out);
    }

    fn count_pre_votes(&mut self, now: Micros, out: &mut Vec<Output>) {
        let Role::PreCandidate(role) = &self.role else { return };
        match self.membership().tally(|node| role.votes.of(node)) {
            Tally::Won => self.become_candidate(false, now, out),
            // A refusal may overtake a late vote of the same member.
            Tally::Lost if role.candidacy.is_none() => {
                self.become_follower(self.term, None, now, out)
            }
            Tally::Lost | Tally::Open => {}
        }
    }

    pub(super) fn on_vote_request(
        &mut self,
        from: NodeId,
        last: LogPosition,
        is_transfer: bool,
        now: Micros,
        out: &mut Vec<Output>,
    ) {
        let is_free = self.voted_for.is_none_or(|node| node == from);
        let is_bound = self.hears_leader(now) && !is_transfer;
        let granted = is_free && !is_bound && self.is_up_to_date(last);
        if granted {
            if self.voted_for.is_none() {
                self.vote_for(from);
            }
            self.restart_election_timer(now);
        }
        self.send_after_hard_state(from, Body::VoteResponse { granted }, out);
    }

    pub(super) fn on_vote_response(
        &mut self,
        from: NodeId,
        granted: bool,
        now: Micros,
        out: &mut Vec<Output>,
    ) {
        let Some(votes) = self.role.candidacy() else { return };
        votes.note(from, granted);
        self.count_votes(now, out);
    }

    /// Our own vote counts like any other: when it is durable.
    pub(super) fn count_own_vote(&mut self, now: Micros, out: &mut Vec<Output>) {
        let durable_io = self.log.durable_io();
        let me = self.settings.node;
        let Role::Candidate(role) = &mut self.role else { return };
        if role.own_vote_io <= durable_io {
            role.votes.note(me, true);
            self.await_candidate(me, now);
            self.count_votes(now, out);
        }
    }

    fn count_votes(&mut self, now: Micros, out: &mut Vec<Output>) {
        let Some(votes) = self.role.candidacy() else { return };
        match self.log.memberships().newest().1.tally(|node| votes.of(node)) {
            Tally::Won if votes.of(self.settings.node) == Some(true) => {
                self.become_leader(now);
            }
            // Elected by the others before our own vote is durable: wait for the disk, since a
            // leader of a term must remember that it stood in it.
            Tally::Won | Tally::Open => {}
            Tally::Lost => self.become_follower(self.term, None, now, out),
        }
    }
}
