//! Records which client holds each lease, so that operators can find a stuck consumer.
//!
//! The replicated state knows a lease's token and expiry. Only the leader that answered the receive knows the client,
//! and only in memory: one entry per receive request, however many messages it returned.

use super::Driver;
use crate::driver::service::{ReplyOf, Service};
use crate::ports::{ClockPort, DiskPort};
use engine::access::Who;
use engine::api::{Response, Token};
use engine::ids::{LeaseToken, Position};
use engine::limits::bounds::network as bounds;
use engine::wire::operator::Holder;
use queues::LeaseRef;
use std::collections::VecDeque;
use std::net::SocketAddr;

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    pub(super) fn record_lease_holder(&mut self, token: Token, response: &Response<ReplyOf<S>>) {
        let Response::Applied { results, bodies, .. } = response else { return };
        if bodies.is_empty() {
            return;
        }
        let Some((who, address)) = self.clients.caller(token) else { return };
        let is_held =
            |position| S::leased_or_delayed_timestamp(self.replica.machine(), position).is_some();
        for last in results.iter().flatten().filter_map(S::last_lease) {
            self.holders.record(LeaseHolderRecord { last, who, address }, is_held);
        }
    }

    pub(super) fn holder(&self, token: LeaseToken) -> Option<Holder> {
        let LeaseHolderRecord { who, address, .. } = self.holders.find(token)?;
        Some(Holder {
            user: self.replica.user(*who).map(|it| it.name),
            address: address.to_string(),
        })
    }
}

struct LeaseHolderRecord {
    /// The lease of the last message in the received batch, which a stuck consumer is the least likely to have
    /// acknowledged.
    last: LeaseRef,
    who: Who,
    address: SocketAddr,
}

/// Records which client made each recent receive request. Both lists are ordered by fencing token.
#[derive(Default)]
pub(super) struct Holders {
    recent: VecDeque<LeaseHolderRecord>,
    /// Receive requests whose lease was still active when they were evicted from `recent`. They are kept separately so
    /// that fast consumers do not displace the record of a stuck one.
    lasting: VecDeque<LeaseHolderRecord>,
}

impl Holders {
    fn record(&mut self, receive: LeaseHolderRecord, is_held: impl FnOnce(Position) -> bool) {
        let Some(old) = insert(&mut self.recent, receive) else { return };
        if is_held(old.last.position) {
            insert(&mut self.lasting, old);
        }
    }

    pub(super) fn client_of(&self, token: LeaseToken) -> Option<(Who, SocketAddr)> {
        self.find(token).map(|it| (it.who, it.address))
    }

    fn find(&self, token: LeaseToken) -> Option<&LeaseHolderRecord> {
        let mut lists = [&self.recent, &self.lasting].into_iter();
        lists.find_map(|list| list.get(list.binary_search_by_key(&token, |it| it.last.token).ok()?))
    }
}

/// Inserts a receive request in order of fencing token. Returns the oldest request if that was evicted.
fn insert(
    list: &mut VecDeque<LeaseHolderRecord>,
    receive: LeaseHolderRecord,
) -> Option<LeaseHolderRecord> {
    let oldest =
        if bounds::HOLDERS_MAX.is_reached_by(list.len()) { list.pop_front() } else { None };
    let is_earlier = |other: &LeaseHolderRecord| other.last.token <= receive.last.token;
    if list.back().is_none_or(is_earlier) {
        list.push_back(receive);
    } else {
        // A receive request is answered out of order if its message bodies were read from disk, or if it is a retry.
        list.insert(list.partition_point(is_earlier), receive);
    }
    oldest
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::ids::LogIndex;

    #[test]
    fn a_stuck_receiver_is_remembered_among_any_number_of_quick_ones() {
        let mut holders = Holders::default();
        for token in (0..100_000).map(|token| token ^ 1) {
            let position = Position { index: LogIndex(token), offset: 0 };
            let (last, address) =
                (LeaseRef { position, token: LeaseToken(token) }, ([127, 0, 0, 1], 1).into());
            holders.record(LeaseHolderRecord { last, who: Who::Anybody, address }, |it| {
                it.index.0 == 7
            });
        }
        let known = [7, 8, 99_998, 99_999].map(|token| holders.find(LeaseToken(token)).is_some());
        assert_eq!(
            (known, holders.recent.len()),
            ([true, false, true, true], bounds::HOLDERS_MAX.get())
        );
    }
}
