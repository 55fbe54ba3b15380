//! Negotiation of the protocol level (version): the part that handshakes play in [`engine::agreement`].
//!
//! Owns the connections' copy of the cluster's level. The driver sets it; `listener` and `dialer` read it.

use crate::log;
use engine::agreement::{LEVEL_MAX, LEVEL_MIN, LEVEL_SERVED_MIN};
use engine::wire::client::{Hello, Refusal};
use std::sync::atomic::{AtomicU16, Ordering};

/// The protocol levels (versions) of a node and of its cluster.
#[derive(Debug)]
pub(crate) struct ProtocolLevels {
    /// The highest protocol level that this node supports.
    pub(crate) max: u16,
    /// The protocol level that the cluster has agreed on.
    agreed: AtomicU16,
    /// The highest level that the operator lets this node announce to peers.
    hold: AtomicU16,
    /// The highest level that a peer has reported as agreed.
    reported: AtomicU16,
}

impl Default for ProtocolLevels {
    fn default() -> Self {
        Self::with_max_level(LEVEL_MAX)
    }
}

impl ProtocolLevels {
    pub(crate) fn with_max_level(max: u16) -> Self {
        Self {
            max,
            agreed: AtomicU16::new(LEVEL_MIN),
            hold: AtomicU16::new(u16::MAX),
            reported: AtomicU16::new(LEVEL_MIN),
        }
    }

    pub(crate) fn held_at(self, level: Option<u16>) -> Self {
        Self { hold: AtomicU16::new(level.unwrap_or(u16::MAX)), ..self }
    }

    /// The level that peers learn. Leaders of all releases raise the cluster's level no further.
    pub(crate) fn announced(&self) -> u16 {
        self.max.min(self.hold.load(Ordering::Relaxed))
    }

    /// Whether a handshake at `level` may hide that the peer allows more.
    pub(crate) fn is_limited_by_hold(&self, level: u16) -> bool {
        level == self.announced() && level < self.max
    }

    /// A hold below the cluster's level comes too late, and must not cut this node off.
    fn raise_hold(&self, level: u16) {
        let hold = self.hold.fetch_max(level, Ordering::Relaxed);
        if hold < level {
            log::warn!(
                "cannot hold feature level {hold}: the cluster is at level {level} already, which is held instead"
            );
        }
    }

    pub(crate) fn cluster_level(&self) -> u16 {
        self.agreed.load(Ordering::Relaxed)
    }

    /// The cluster's level as far as anybody has told this node, whose own log may lag.
    pub(crate) fn highest_known(&self) -> u16 {
        self.cluster_level().max(self.reported.load(Ordering::Relaxed))
    }

    pub(crate) fn set_agreed(&self, level: u16) {
        self.raise_hold(level);
        self.agreed.store(level, Ordering::Relaxed);
    }

    /// The protocol level to use with a client.
    pub(crate) fn negotiate_with_client(&self, hello: &Hello) -> Result<u16, Refusal> {
        self.highest_common_level(hello, LEVEL_MIN)
    }

    /// The lowest level of a peer. An older one cannot decode what the members send and store, or would prevent the
    /// raise without which this node serves nobody.
    fn peer_level_min(&self) -> u16 {
        self.cluster_level().max(LEVEL_SERVED_MIN)
    }

    /// The highest protocol level common to this node and the caller.
    pub(crate) fn negotiate_with_peer(&self, hello: &Hello) -> Result<u16, Refusal> {
        self.highest_common_level(hello, self.peer_level_min())
    }

    /// Applies the hold to the `common` level with a peer of this cluster, whose hello has the cluster's level as its minimum.
    pub(crate) fn apply_hold(&self, hello: &Hello, common: u16) -> u16 {
        self.reported.fetch_max(hello.protocol_min, Ordering::Relaxed);
        self.raise_hold(hello.protocol_min);
        common.min(self.announced())
    }

    fn highest_common_level(&self, hello: &Hello, min: u16) -> Result<u16, Refusal> {
        let common = hello.common_protocol().map(|common| common.min(self.max));
        let is_enough = |level: &u16| *level >= min.max(hello.protocol_min);
        common.filter(is_enough).ok_or(Refusal::Protocol { min, max: self.max })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::wire::client::Caller;

    fn hello(protocol_min: u16, protocol_max: u16) -> Hello {
        let hello = Hello::new(Caller::Client { cluster: None });
        Hello { protocol_min, protocol_max, ..hello }
    }

    #[test]
    fn a_hold_limits_peers_but_not_clients_and_yields_to_a_cluster_that_is_past_it() {
        let levels = ProtocolLevels::with_max_level(11).held_at(Some(10));
        assert_eq!((levels.announced(), levels.apply_hold(&hello(1, 11), 11)), (10, 10));
        assert_eq!(levels.negotiate_with_client(&hello(1, 11)), Ok(11));
        assert_eq!(levels.apply_hold(&hello(11, 11), 11), 11);
        assert_eq!((levels.cluster_level(), levels.highest_known()), (1, 11));
    }

    #[test]
    fn a_peer_must_support_the_agreed_and_the_served_level_and_a_client_need_not() {
        let levels = ProtocolLevels::with_max_level(11);
        let refused = |min| Err(Refusal::Protocol { min, max: 11 });
        assert_eq!(levels.negotiate_with_peer(&hello(1, 9)), refused(10));
        assert_eq!(levels.negotiate_with_peer(&hello(1, 10)), Ok(10));
        assert_eq!(levels.negotiate_with_peer(&hello(1, 12)), Ok(11));
        levels.set_agreed(11);
        assert_eq!(levels.negotiate_with_peer(&hello(1, 10)), refused(11));
        assert_eq!(levels.negotiate_with_client(&hello(1, 1)), Ok(1));
        assert_eq!(levels.negotiate_with_client(&hello(12, 13)), refused(1));
    }
}
