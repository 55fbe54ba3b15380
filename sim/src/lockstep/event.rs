//! Events of the world and the queue that orders them.

use super::client::Call;
use crate::scenario::Fault;
use crate::scenario::tape::{Address, Kind};
use bytes::Bytes;
use engine::api::Response;
use engine::queue::Reply;
use engine::raft::{AppendOutcome, Body, Message};
use engine::storage::disk::JobId;
use engine::timekeeping::{PACKET_BYTES, TimeMessage};
use std::collections::VecDeque;

/// The contents of a packet.
#[derive(Clone, Debug)]
pub(super) enum Payload {
    /// From node to node.
    Peer(Message),
    /// From node to node, encoded, with the message's kind.
    PeerBytes(Kind, Bytes),
    /// From client to node, with the request's number.
    Call(u64, Call),
    /// From client to node.
    Disconnect,
    /// From node to client, with the request's number and the life of the node's process.
    Response(u64, u64, Response<Reply>),
}

impl Payload {
    /// Its kind, which is part of its name.
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Peer(message) => Kind::of(&message.body),
            Self::PeerBytes(kind, _) => *kind,
            Self::Call(..) => Kind::Request,
            Self::Disconnect => Kind::Goodbye,
            Self::Response(..) => Kind::Answer,
        }
    }
}

/// What happens at an instant.
#[derive(Clone, Debug)]
pub(super) enum Event {
    /// A message arrives.
    Packet {
        from: Address,
        to: Address,
        /// Boxed, because most events are small and all are moved.
        payload: Box<Payload>,
    },
    /// A time message from another node arrives.
    Time { from: u64, to: u64, message: TimeMessage },
    /// A time server's reply arrives.
    ServerTime {
        /// The node, and the life of its process.
        to: (u64, u64),
        server: usize,
        packet: Box<[u8; PACKET_BYTES]>,
    },
    /// A node's loop turns.
    Turn { node: u64, life: u64 },
    /// A node's deadline may have come.
    Deadline { node: u64, life: u64 },
    /// A disk job is done.
    DiskDone { node: u64, life: u64, job: JobId },
    /// A client has something to do.
    Wake { client: u64 },
    /// The operator has something to do.
    WakeAdmin,
    /// The scenario's next fault is due.
    Fault(usize),
    /// A leader is cut off.
    Ambush {
        leader: u64,
        /// Whether the followers lose power.
        blink: bool,
    },
    /// A later step of a fault is due, usually its end.
    FollowUp(Fault),
    /// Everything is repaired.
    Repair,
    /// Has the cluster converged?
    Check,
}

/// Events ordered by time, and by insertion within an instant.
///
/// Time only advances, so this is a radix heap (Ahuja et al., "Faster Algorithms for the Shortest Path Problem", JACM
/// 1990). An event's bucket is the highest bit in which its time differs from now. It moves to lower buckets a few
/// times before it is due. Times are compared only within one bucket.
#[derive(Debug)]
pub(super) struct EventQueue<E> {
    now_us: u64,
    /// The events of the current instant.
    due: VecDeque<E>,
    /// The buckets of future events, each event with its time.
    later: [Vec<(u64, E)>; u64::BITS as usize],
    /// One bit for each non-empty bucket.
    occupied: u64,
}

impl<E> Default for EventQueue<E> {
    fn default() -> Self {
        let later = core::array::from_fn(|_| Vec::new());
        Self { now_us: 0, due: VecDeque::new(), later, occupied: 0 }
    }
}

impl<E> EventQueue<E> {
    /// Adds an event.
    ///
    /// # Panics
    /// If it is earlier than the last event popped.
    pub(super) fn push(&mut self, at_us: u64, event: E) {
        assert!(at_us >= self.now_us, "nothing happens in the past");
        match (at_us ^ self.now_us).checked_ilog2() {
            None => self.due.push_back(event),
            Some(bit) => {
                self.later[bit as usize].push((at_us, event));
                self.occupied |= 1 << bit;
            }
        }
    }

    /// Takes the next event and its time.
    pub(super) fn pop(&mut self) -> Option<(u64, E)> {
        if self.due.is_empty() {
            self.advance()?;
        }
        Some((self.now_us, self.due.pop_front()?))
    }

    /// Advances time to the next event.
    fn advance(&mut self) -> Option<()> {
        if self.occupied == 0 {
            return None;
        }
        let bit = self.occupied.trailing_zeros();
        self.occupied ^= 1 << bit;
        let mut next = core::mem::take(&mut self.later[bit as usize]);
        self.now_us = next.iter().map(|(at_us, _)| *at_us).min()?;
        // Reinsert in order, so that events of one instant keep their order.
        next.drain(..).for_each(|(at_us, event)| self.push(at_us, event));
        // Reuse the allocation.
        self.later[bit as usize] = next;
        Some(())
    }
}

/// Two numbers that distinguish a message from most others, for the trace's hash.
#[must_use]
pub(super) fn fingerprint(message: &Message) -> [u64; 2] {
    let term = message.term.0;
    match &message.body {
        Body::PreVoteRequest { last } => [term << 4, last.term.0 << 32 | last.index.0],
        Body::PreVoteResponse { granted } => [term << 4 | 1, u64::from(*granted)],
        Body::VoteRequest { last, is_transfer } => {
            [term << 4 | 2, last.term.0 << 32 | last.index.0 << 1 | u64::from(*is_transfer)]
        }
        Body::VoteResponse { granted } => [term << 4 | 3, u64::from(*granted)],
        Body::Append { previous, commit, round, records } => {
            let end = previous.index.0 + records.len() as u64;
            [term << 4 | 4, end << 40 ^ commit.0 << 20 ^ round]
        }
        Body::AppendResponse { round, standing: _, outcome } => match outcome {
            AppendOutcome::Matched { match_index } => [term << 4 | 5, match_index.0 << 24 ^ round],
            AppendOutcome::Rejected { previous_index, hint } => {
                [term << 4 | 6, previous_index.0 << 40 ^ hint.index.0 << 20 ^ round]
            }
            AppendOutcome::StaleTerm => [term << 4 | 14, *round],
            AppendOutcome::WantsSnapshot { at_least } => [term << 4 | 7, at_least.0 << 20 ^ round],
            AppendOutcome::Lost { previous_index, hint } => {
                [term << 4 | 15, previous_index.0 << 40 ^ hint.index.0 << 20 ^ round]
            }
        },
        Body::Snapshot { round, meta, offset, chunk } => {
            let end = offset + chunk.len() as u64;
            [term << 4 | 8, meta.last.index.0 << 40 ^ end << 20 ^ round]
        }
        Body::SnapshotResponse { round, standing: _, last, next_offset } => {
            [term << 4 | 9, last.index.0 << 40 ^ next_offset << 20 ^ round]
        }
        Body::TimeoutNow => [term << 4 | 10, 0],
        Body::ReadRequest { id } => [term << 4 | 11, *id],
        Body::ReadResponse { id, index } => [term << 4 | 12, id << 20 ^ index.0],
        Body::Removed { membership_index } => [term << 4 | 13, membership_index.0],
        Body::RecordsRequest { indices } => {
            let first = indices.first().map_or(0, |index| index.0);
            [term << 4 | 15, first << 20 ^ indices.len() as u64]
        }
        Body::Records { records, absent, applied } => {
            let counts = (records.len() as u64) << 10 | absent.len() as u64;
            [term << 4 | 15, 1 << 63 | applied.0 << 20 ^ counts]
        }
        Body::OlderCopy { matched } => [term << 4 | 15, 1 << 62 | matched.index.0],
        Body::Vouched { by } => {
            let indices = by.values().fold(0, |all: u64, last| all.rotate_left(8) ^ last.index.0);
            [term << 4 | 15, 3 << 62 | (indices >> 2)]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::streams::Stream;
    use std::collections::BTreeMap;

    #[test]
    fn events_of_one_instant_come_in_the_order_of_their_making() {
        let mut queue = EventQueue::default();
        queue.push(5, Event::Repair);
        queue.push(3, Event::Fault(0));
        queue.push(3, Event::Fault(1));
        assert!(matches!(queue.pop(), Some((3, Event::Fault(0)))));
        assert!(matches!(queue.pop(), Some((3, Event::Fault(1)))));
        assert!(matches!(queue.pop(), Some((5, Event::Repair))));
        assert!(queue.pop().is_none());
    }

    #[test]
    fn events_come_as_from_an_ordered_map() {
        let (mut queue, mut map) = (EventQueue::default(), BTreeMap::new());
        let (mut stream, mut now_us) = (Stream::new(1, "events"), 0);
        for ordinal in 0..20_000 {
            if stream.one_in(2) {
                let at_us = now_us + stream.skewed(0, 1 << 40);
                queue.push(at_us, ordinal);
                map.insert((at_us, ordinal), ());
            } else {
                let expected = map.pop_first().map(|(event, ())| event);
                assert_eq!(queue.pop(), expected);
                now_us = expected.map_or(now_us, |(at_us, _)| at_us);
            }
        }
        assert!(now_us > 1 << 40, "it came far");
    }
}
