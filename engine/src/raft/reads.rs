//! Linearizable reads (thesis §6.4): on the leader, batched onto one round of heartbeats or covered by
//! a lease; and on followers, which ask the leader for a read index.
//!
//! A round is valid only in its term and each request has a unique id, so a late or duplicated response cannot confirm
//! another read.
//! Next: `engine::read` for how reads are answered.

use super::message::Body;
use super::role::{ReadRequest, ReadRound, Reader, Role};
use super::{Output, Raft};
use crate::ids::{LogIndex, NodeId, Token};
use crate::limits::bounds;
use crate::time::Micros;
use alloc::vec;
use alloc::vec::Vec;

impl Raft {
    /// Asks to read linearizably; the token comes back in [`Output::ReadsReady`] or
    /// [`Output::ReadsFailed`].
    ///
    /// # Panics
    /// If this member does not lead.
    pub fn read(&mut self, token: Token) {
        let Role::Leader(role) = &mut self.role else { panic!("only a leader takes reads") };
        role.reads.waiting.push(Reader::Here(token));
    }

    /// Like [`read`](Self::read), but on any member: a follower asks the leader at the next turn.
    pub fn read_here(&mut self, token: Token, out: &mut Vec<Output>) {
        match &mut self.role {
            Role::Leader(role) => role.reads.waiting.push(Reader::Here(token)),
            Role::Follower(role) => role.reads.waiting.push(token),
            Role::PreCandidate(_) | Role::Candidate(_) => {
                out.push(Output::ReadsFailed { tokens: vec![token] });
            }
        }
    }

    /// Fails the pending reads of this member's own clients, on a role change.
    pub(super) fn fail_reads(&mut self, out: &mut Vec<Output>) {
        let tokens = match &mut self.role {
            Role::Follower(role) => role.reads.take_tokens(),
            Role::PreCandidate(_) | Role::Candidate(_) => Vec::new(),
            Role::Leader(role) => {
                let under_way = role.reads.under_way.drain(..).flat_map(|round| round.readers);
                let readers = core::mem::take(&mut role.reads.waiting).into_iter().chain(under_way);
                let here = |reader| match reader {
                    Reader::Here(token) => Some(token),
                    Reader::At(..) => None,
                };
                readers.filter_map(here).collect()
            }
        };
        if !tokens.is_empty() {
            out.push(Output::ReadsFailed { tokens });
        }
    }

    /// Records the commit index for the waiting reads, and starts a round to confirm that this member still led at that
    /// moment. With leases every heartbeat starts a round. Returns whether a round must be sent now.
    pub(super) fn begin_read_round(&mut self, is_heartbeat_due: bool, now: Micros) -> bool {
        let commit_index = self.commit_index;
        // Before the first entry of the term is committed, the commit index may lag behind what an
        // earlier leader has answered for (§8).
        let is_current = self.has_committed_in_term();
        let has_leases = self.settings.lease_drift_ppm.is_some();
        let Role::Leader(role) = &mut self.role else { return false };
        let reads = &mut role.reads;
        let is_wanted = !reads.waiting.is_empty() && reads.under_way.is_empty() && is_current;
        let renews_lease = has_leases && is_heartbeat_due;
        if !is_wanted && !renews_lease {
            return false;
        }
        reads.round += 1;
        if has_leases {
            reads.begun.push_back((reads.round, now));
            if bounds::READ_ROUNDS_MAX.is_exceeded_by(reads.begun.len()) {
                reads.begun.pop_front();
            }
        }
        if is_wanted {
            let readers = core::mem::take(&mut reads.waiting);
            let (round, index) = (reads.round, commit_index);
            reads.under_way.push_back(ReadRound { round, index, readers });
        }
        is_wanted
    }

    /// Releases the reads whose round a quorum has confirmed; under a lease, all reads.
    pub(super) fn release_reads(&mut self, now: Micros, out: &mut Vec<Output>) {
        let Role::Leader(role) = &self.role else { return };
        if role.reads.under_way.is_empty() && role.reads.waiting.is_empty() {
            return;
        }
        let confirmed = self.quorum_of(role.reads.round, 0, |progress| progress.confirmed_round);
        let has_lease = self.has_lease(now);
        let commit_index = self.commit_index;
        let Role::Leader(role) = &mut self.role else { return };
        let mut released = Vec::new();
        while role.reads.under_way.front().is_some_and(|read| read.round <= confirmed || has_lease)
        {
            let ReadRound { index, readers, .. } =
                role.reads.under_way.pop_front().expect("checked above");
            released.push((index, readers));
        }
        if has_lease {
            released.push((commit_index, core::mem::take(&mut role.reads.waiting)));
        }
        for (index, readers) in released {
            self.release(index, readers, out);
        }
    }

    fn release(&self, index: LogIndex, readers: Vec<Reader>, out: &mut Vec<Output>) {
        let mut tokens = Vec::with_capacity(readers.len());
        for reader in readers {
            match reader {
                Reader::Here(token) => tokens.push(token),
                Reader::At(node, id) => {
                    self.send_now(node, Body::ReadResponse { id, index }, out);
                }
            }
        }
        if !tokens.is_empty() {
            out.push(Output::ReadsReady { tokens, index });
        }
    }

    /// Whether no other leader can have been elected yet: a quorum heard this leader so recently that it still refuses
    /// to vote (thesis §6.4.1), even at the maximum clock drift.
    pub(super) fn has_lease(&self, now: Micros) -> bool {
        let (Role::Leader(role), Some(drift_ppm)) = (&self.role, self.settings.lease_drift_ppm)
        else {
            return false;
        };
        let is_given_up = role.transfer.is_some()
            || role.has_told_to_campaign
            || self.handicap.is_clock_bad
            || !self.has_committed_in_term();
        // Not the timeout in force: a follower's may shrink, and a restart forgets it.
        let timeout = self.timing.configured;
        // Count only followers whose promise lasts at least as long as this leader assumes.
        let confirmed = self.quorum_of(role.reads.round, 0, |progress| {
            let promise = Micros::from_millis(progress.standing.promise_ms.into());
            if promise >= timeout { progress.confirmed_round } else { 0 }
        });
        let began_at = role.reads.begun.iter().rev().find(|(round, _)| *round <= confirmed);
        let Some((_, began_at)) = began_at.filter(|_| !is_given_up) else { return false };
        let margin = timeout.0.saturating_mul(u64::from(drift_ppm)) / 1_000_000;
        now.since(*began_at) < Micros(timeout.0.saturating_sub(margin))
    }

    /// Ends the lease, because more time has passed than the monotonic clock shows. The next round begins a new one.
    pub(crate) fn end_read_lease(&mut self, now: Micros) {
        crate::probes::Probe("a suspend ends a leader's read lease").hit_if(self.has_lease(now));
        if let Role::Leader(role) = &mut self.role {
            role.reads.begun.clear();
        }
    }

    /// A follower's turn: requests a read index for the waiting reads, or retries an unanswered request.
    pub(super) fn forward_reads(&mut self, now: Micros, out: &mut Vec<Output>) {
        let repeat_at = now + self.settings.heartbeat_interval;
        let Role::Follower(role) = &mut self.role else { return };
        let Some(leader) = role.leader else { return };
        let id = match &mut role.reads.under_way {
            Some(request) if request.repeat_at <= now => {
                request.repeat_at = repeat_at;
                request.id
            }
            None if !role.reads.waiting.is_empty() => {
                self.read_id = self.read_id.wrapping_add(1);
                let (id, tokens) = (self.read_id, core::mem::take(&mut role.reads.waiting));
                role.reads.under_way = Some(ReadRequest { id, tokens, repeat_at });
                id
            }
            Some(_) | None => return,
        };
        self.send_now(leader, Body::ReadRequest { id }, out);
    }

    /// Queues a follower's read index request in place of its previous one. Removed members are ignored: they would
    /// wait for entries that never arrive.
    pub(super) fn on_read_request(&mut self, from: NodeId, id: u64) {
        if !self.membership().contains(from) {
            crate::probes::Probe("a removed member asks the leader for a read index")
                .hit_if(self.is_leader());
            return;
        }
        let Role::Leader(role) = &mut self.role else { return };
        let waiting = &mut role.reads.waiting;
        waiting.retain(|reader| !matches!(reader, Reader::At(node, _) if *node == from));
        waiting.push(Reader::At(from, id));
    }

    pub(super) fn on_read_response(&mut self, id: u64, index: LogIndex, out: &mut Vec<Output>) {
        let Role::Follower(role) = &mut self.role else { return };
        if let Some(request) = role.reads.under_way.take_if(|request| request.id == id) {
            out.push(Output::ReadsReady { tokens: request.tokens, index });
        }
    }
}
