//! Lists the receivers of a queue: the connections that watch it, and those that `holders` knows to have its leases.

use super::Driver;
use crate::driver::service::Service;
use crate::ports::{ClockPort, DiskPort};
use engine::wire::operator::{Holder, Receiver, Receivers};
use std::collections::BTreeMap;

/// The most watches that one request looks at, so that no client can stall the loop.
const WATCHES_EXAMINED_MAX: usize = 4_096;
const RECEIVERS_LISTED_MAX: usize = 100;

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    pub(super) fn receivers(&self, queue: &str) -> Receivers {
        let mut answer = Receivers::default();
        let Some(leases) = S::leases_of(self.replica.machine(), queue) else { return answer };
        answer.leased_by_unknown = leases.count;
        let mut by_address = BTreeMap::new();
        for lease in &leases.earliest {
            let Some((who, address)) = self.holders.client_of(lease.token) else { continue };
            let (_, it) = by_address.entry(address).or_insert((who, Receiver::default()));
            it.leased += 1;
            it.first_expiry.get_or_insert(lease.until);
            answer.leased_by_unknown -= 1;
        }
        let watches = self.replica.watchers(leases.watch_key).take(WATCHES_EXAMINED_MAX);
        for (who, address) in watches.filter_map(|token| self.clients.caller(token)) {
            by_address.entry(address).or_insert((who, Receiver::default())).1.waiting += 1;
        }
        answer.total = by_address.len() as u64;
        let listed = by_address.into_iter().take(RECEIVERS_LISTED_MAX);
        answer.listed = Vec::from_iter(listed.map(|(address, (who, receiver))| {
            let user = self.replica.user(who).map(|it| it.name);
            (Holder { user, address: address.to_string() }, receiver)
        }));
        answer
    }
}
