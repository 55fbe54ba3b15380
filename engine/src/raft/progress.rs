//! What a leader knows of one follower, and how much it may send it.
//!
//! Pure bookkeeping; sends nothing. Next: `leader`, which does.

use super::message::Standing;
use super::sending::Sending;
use crate::ids::{LogIndex, NodeId};
use crate::limits::{Limits, bounds};
use crate::time::Micros;
use alloc::collections::VecDeque;
use bincode::{Decode, Encode};

/// Rejections never narrow a follower's congestion window below this many appends.
const CONGESTION_WINDOW_FLOOR: usize = 2;

/// A leader's status report on one follower.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub struct FollowerStatus {
    /// The follower's id.
    pub node: NodeId,
    /// Its log equals the leader's up to here, durably.
    pub match_index: LogIndex,
    /// The next entry to send.
    pub next_index: LogIndex,
    /// Its replication mode.
    pub flow: FlowStatus,
    /// When it last answered, on the leader's monotonic clock; when the term began if never.
    pub responded_at: Micros,
    /// Whether it reports that it is fit to lead.
    pub is_fit: bool,
    /// The priority that it reports.
    pub priority: u8,
    /// Whether it reports having every record that its state refers to.
    pub is_complete: bool,
    /// Whether it reports that its disk is short of space.
    pub is_short: bool,
}

/// A follower's replication mode.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub enum FlowStatus {
    /// The leader finds out where the logs agree.
    Probe,
    /// Appends are pipelined.
    Replicate,
    /// The follower is receiving a snapshot.
    Snapshot {
        /// Bytes that the follower has acknowledged.
        received: u64,
        /// The snapshot's size, in bytes.
        total: u64,
    },
}

/// A follower as its leader sees it.
#[derive(Clone, Hash, Debug)]
pub(super) struct Progress {
    /// The follower's log equals ours up to here, durably (Figure 2: matchIndex).
    pub(super) match_index: LogIndex,
    /// The next entry to send (Figure 2: nextIndex).
    pub(super) next_index: LogIndex,
    pub(super) flow: Flow,
    /// How many appends may be unanswered. A rejection halves it and each acknowledged append adds one, as in TCP:
    /// on a transport that reorders, each rejection would otherwise send a whole window, and so cause many more.
    congestion_window: usize,
    /// When it last answered anything in this term.
    pub(super) responded_at: Micros,
    /// Whether it has answered at all in this term.
    pub(super) has_responded: bool,
    /// The latest read round that it confirmed.
    pub(super) confirmed_round: u64,
    /// Responses from earlier rounds are outdated: entries that it had matched have gone missing since.
    pub(super) trusted_from_round: u64,
    /// Whether entries for it are being read from the disk.
    pub(super) is_fetching: bool,
    /// Whether it is getting a snapshot, or the entries after one. The log is kept for it meanwhile.
    pub(super) is_joining: bool,
    /// Since when it has kept rejecting entries that it had matched.
    contradicts_since: Option<Micros>,
    /// Its latest report on itself.
    pub(super) standing: Standing,
    catch_up: CatchUp,
    /// After its removal the follower still gets entries until this time, so that it learns of it.
    pub(super) departs_by: Option<Micros>,
}

/// Catch-up rounds (thesis §4.2.1): all entries in the log at the start of a round must be replicated within an
/// election timeout, or the follower counts as too slow.
#[derive(Clone, Copy, Hash, Default, Debug)]
struct CatchUp {
    goal: LogIndex,
    began_at: Micros,
    /// When a round last ended in time.
    succeeded_at: Option<Micros>,
}

/// A follower's replication mode.
#[derive(Clone, Hash, Debug)]
pub(super) enum Flow {
    /// The leader searches for where the logs match, with one empty append at a time.
    Probe,
    /// Appends are pipelined, within a window.
    Replicate(Window),
    /// The follower needs purged entries, so it gets a snapshot.
    Snapshot(Sending),
}

/// Appends that are not answered yet.
#[derive(Clone, Hash, Debug, Default)]
pub(super) struct Window {
    /// Last index and bytes of each.
    sent: VecDeque<(LogIndex, usize)>,
    bytes: usize,
}

impl Window {
    /// Returns the number of appends released.
    fn release(&mut self, match_index: LogIndex) -> usize {
        let before = self.sent.len();
        while self.sent.front().is_some_and(|(last_index, _)| *last_index <= match_index) {
            let (_, bytes) = self.sent.pop_front().expect("checked by the loop");
            self.bytes -= bytes;
        }
        before - self.sent.len()
    }
}

impl Progress {
    /// At the start of a term: assumes that the follower has every entry, and probes (§5.3). `match_index` is known
    /// from earlier terms, or 0.
    pub(super) fn new(match_index: LogIndex, next_index: LogIndex, now: Micros) -> Self {
        Self {
            match_index,
            next_index,
            flow: Flow::Probe,
            congestion_window: usize::MAX,
            responded_at: now,
            has_responded: false,
            confirmed_round: 0,
            trusted_from_round: 0,
            is_fetching: false,
            is_joining: false,
            contradicts_since: None,
            standing: Standing::default(),
            catch_up: CatchUp::default(),
            departs_by: None,
        }
    }

    pub(super) fn status(&self, node: NodeId) -> FollowerStatus {
        FollowerStatus {
            node,
            match_index: self.match_index,
            next_index: self.next_index,
            flow: match &self.flow {
                Flow::Probe => FlowStatus::Probe,
                Flow::Replicate(_) => FlowStatus::Replicate,
                Flow::Snapshot(sending) => {
                    FlowStatus::Snapshot { received: sending.acked, total: sending.meta.bytes }
                }
            },
            responded_at: self.responded_at,
            is_fit: self.standing.is_fit,
            priority: self.standing.priority,
            is_complete: self.standing.is_complete,
            is_short: self.standing.is_short,
        }
    }

    /// Whether the follower has responded within `timeout`.
    pub(super) fn is_near(&self, timeout: Micros, now: Micros) -> bool {
        self.has_responded && now.since(self.responded_at) <= timeout
    }

    /// Whether a further append may be sent.
    pub(super) fn has_room(&self, limits: &Limits) -> bool {
        match &self.flow {
            Flow::Probe | Flow::Snapshot(_) => false,
            Flow::Replicate(window) => {
                window.sent.len() < self.congestion_window
                    && !bounds::INFLIGHT_ENTRIES_MAX.note_if(self.room_entries(limits) == 0)
                    && !bounds::INFLIGHT_BYTES_MAX
                        .note_if(window.bytes >= limits.inflight_bytes_max)
            }
        }
    }

    /// How many entries may still go out.
    pub(super) fn room_entries(&self, limits: &Limits) -> usize {
        let unanswered = self.next_index.0 - self.match_index.next().0;
        usize::try_from(limits.inflight_entries_max.saturating_sub(unanswered))
            .unwrap_or(usize::MAX)
    }

    /// Entries up to `last_index` were sent.
    pub(super) fn on_sent(&mut self, last_index: LogIndex, bytes: usize) {
        assert!(last_index >= self.next_index);
        self.next_index = last_index.next();
        if let Flow::Replicate(window) = &mut self.flow {
            window.sent.push_back((last_index, bytes));
            window.bytes += bytes;
        }
    }

    /// The follower answered.
    pub(super) fn on_response(&mut self, round: u64, standing: Standing, now: Micros) {
        self.responded_at = now;
        self.has_responded = true;
        self.confirmed_round = self.confirmed_round.max(round);
        self.standing = standing;
    }

    /// The follower has everything up to `match_index`; our log begins after `base`.
    pub(super) fn on_matched(&mut self, match_index: LogIndex, base: LogIndex) {
        self.match_index = self.match_index.max(match_index);
        self.contradicts_since = None;
        match &mut self.flow {
            Flow::Probe => {
                self.next_index = self.match_index.next();
                self.flow = Flow::Replicate(Window::default());
            }
            Flow::Replicate(window) => {
                let released = window.release(self.match_index);
                self.congestion_window = self.congestion_window.saturating_add(released);
                self.next_index = self.next_index.max(self.match_index.next());
            }
            // The follower has installed the snapshot, or never needed it.
            Flow::Snapshot(sending) if self.match_index >= base.max(sending.meta.base.index) => {
                self.next_index = self.match_index.next();
                self.flow = Flow::Replicate(Window::default());
            }
            // The follower has advanced, but not yet to the base of our log.
            Flow::Snapshot(_) => {
                crate::probes::Probe("a follower that is sent a snapshot matches its next index")
                    .hit_if(self.match_index >= self.next_index);
                self.next_index = self.next_index.max(self.match_index.next());
            }
        }
    }

    /// Whether the follower has kept rejecting an entry that it had matched for `timeout`, without reporting damage. A
    /// single rejection may just be delayed. The follower is then notified, and stops if its log really lacks the
    /// entry; a false alarm is harmless.
    pub(super) fn contradicts_itself(
        &mut self,
        previous_index: LogIndex,
        timeout: Micros,
        now: Micros,
    ) -> bool {
        if previous_index > self.match_index || previous_index == LogIndex::ZERO {
            return false;
        }
        let since = *self.contradicts_since.get_or_insert(now);
        now.since(since) >= timeout
    }

    /// The follower lacks the entry at `previous_index`; the logs match at most up to `agreement`. Returns false if the
    /// rejection is stale.
    pub(super) fn on_rejected(&mut self, previous_index: LogIndex, agreement: LogIndex) -> bool {
        let is_stale = match self.flow {
            Flow::Probe => previous_index != self.next_index.previous(),
            Flow::Replicate(_) => previous_index >= self.next_index,
            Flow::Snapshot(_) => true,
        };
        if is_stale || previous_index <= self.match_index {
            return false;
        }
        if let Flow::Replicate(window) = &self.flow
            && window.sent.len() / 2 >= CONGESTION_WINDOW_FLOOR
        {
            self.congestion_window = window.sent.len() / 2;
        }
        self.flow = Flow::Probe;
        self.next_index =
            agreement.min(previous_index.previous()).next().max(self.match_index.next());
        true
    }

    /// The follower no longer has our entries after `agreement`. Delayed responses may still claim them, so only
    /// responses from the new `round` on count.
    pub(super) fn on_lost(&mut self, agreement: LogIndex, round: u64) {
        self.match_index = agreement;
        self.trusted_from_round = round;
        if let Flow::Replicate(_) = self.flow {
            self.flow = Flow::Replicate(Window::default());
        }
    }

    /// Begins and ends rounds of catching up; `last_index` is the end of our log.
    pub(super) fn note_catch_up(&mut self, last_index: LogIndex, timeout: Micros, now: Micros) {
        if self.match_index < self.catch_up.goal || !matches!(self.flow, Flow::Replicate(_)) {
            return;
        }
        if self.catch_up.goal > LogIndex::ZERO && now.since(self.catch_up.began_at) <= timeout {
            self.catch_up.succeeded_at = Some(now);
        }
        self.catch_up.goal = last_index;
        self.catch_up.began_at = now;
    }

    /// Whether the follower keeps up: a recent catch-up round ended in time.
    pub(super) fn is_caught_up(&self, timeout: Micros, now: Micros) -> bool {
        let lately = timeout + timeout;
        matches!(self.flow, Flow::Replicate(_))
            && self.catch_up.succeeded_at.is_some_and(|at| now.since(at) <= lately)
            && now.since(self.responded_at) <= timeout
    }
}
