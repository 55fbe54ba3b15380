//! The budget of file descriptors: every connection and every open file takes one.
//!
//! Divides the descriptors, so that clients can never use up those that a node needs for its files and its peers. Next:
//! `clients` and `listener` for the connection limits, and `disk` (`worker`) for what happens when descriptors run out.

use crate::log;
#[cfg(not(feature = "sim"))]
use rustix::process::{Resource, getrlimit};
use std::sync::atomic::{AtomicUsize, Ordering};

/// File descriptors reserved for open files, a connection to and from each peer, metrics, the log and the runtime.
const RESERVED_DESCRIPTORS: usize = 128;
/// The maximum number of connections that have not sent their hello yet; a further one evicts the oldest.
const HANDSHAKES_MAX: usize = 256;

/// The descriptors reserved for other listeners of this process.
static RESERVED_FOR_LISTENERS: AtomicUsize = AtomicUsize::new(0);

/// How many connections may be open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ConnectionLimits {
    /// The limit on admitted clients.
    pub(crate) clients: usize,
    /// The limit on connections that are still in their handshake.
    pub(crate) handshakes: usize,
}

/// The descriptor limit of this process, and how many descriptors are in use.
#[cfg(not(feature = "sim"))]
fn limit_and_open_count() -> (usize, usize) {
    let limit = getrlimit(Resource::Nofile).current;
    let limit = limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
    (limit, std::fs::read_dir("/dev/fd").map_or(0, Iterator::count))
}

/// Simulated machines have no limit on file descriptors.
#[cfg(feature = "sim")]
fn limit_and_open_count() -> (usize, usize) {
    (usize::MAX, 0)
}

/// Raises the soft limit on file descriptors to the hard limit. Most systems default to 1,024 for the sake of old
/// programs, and expect other programs to raise it (systemd.exec(5)).
#[cfg(not(feature = "sim"))]
pub(crate) fn raise_limit() {
    // If this fails, the node serves fewer clients and logs a warning.
    let _ = crate::platform::raise_open_file_limit();
}

/// Reserves up to `wanted` descriptors, and at most a third of the free ones, for another listener of this process.
#[cfg(not(feature = "sim"))]
pub fn reserve_for_listener(wanted: usize) -> usize {
    let (limit, in_use) = limit_and_open_count();
    let granted = (limit.saturating_sub(in_use + RESERVED_DESCRIPTORS) / 3).clamp(1, wanted);
    RESERVED_FOR_LISTENERS.fetch_add(granted, Ordering::Relaxed);
    granted
}

/// Divides the free descriptors; clients get at most `clients_max`.
pub(crate) fn connection_limits(clients_max: usize) -> ConnectionLimits {
    let (limit, in_use) = limit_and_open_count();
    let free = limit.saturating_sub(in_use + RESERVED_FOR_LISTENERS.load(Ordering::Relaxed));
    let shares = split_free_descriptors(free, clients_max);
    if shares.clients < clients_max {
        log::warn!(
            "this process may have {limit} open files, so it serves {} clients at a time and not \
             {clients_max}; allow more with `ulimit -n` or LimitNOFILE, or set client_connections_max",
            shares.clients
        );
    }
    shares
}

fn split_free_descriptors(free: usize, clients_max: usize) -> ConnectionLimits {
    let left = free.saturating_sub(RESERVED_DESCRIPTORS);
    let handshakes = HANDSHAKES_MAX.min(left / 4).max(1);
    let clients = left.saturating_sub(handshakes).max(1);
    ConnectionLimits { clients: clients.min(clients_max), handshakes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_limit_is_the_configured_one_or_the_remaining_descriptors() {
        let shares = |free| {
            let ConnectionLimits { clients, handshakes } = split_free_descriptors(free, 10_000);
            (clients, handshakes)
        };
        assert_eq!(shares(usize::MAX), (10_000, 256));
        assert_eq!(shares(20_000), (10_000, 256));
        assert_eq!(shares(1_024), (672, 224));
        assert_eq!(shares(256), (96, 32));
        assert_eq!(shares(40), (1, 1));
    }
}
