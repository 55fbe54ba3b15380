//! A gateway's interfaces to the outside world, which a simulator can replace.
//!
//! Timers and outgoing connections are tokio's, which madsim replaces itself. Next: `process` for the real
//! implementations.

use client::Options;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, RngExt, SeedableRng};
use server::locked::Locked;
use std::fmt;
use std::sync::Arc;
use tokio::net::TcpListener;

type WallClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// A gateway's interfaces to the outside world.
#[non_exhaustive]
pub struct Ports {
    /// The socket on which HTTP clients connect.
    pub listener: TcpListener,
    /// The gateway's random seed. Give a real gateway a fresh one at every start.
    pub seed: [u8; 32],
    /// The machine's wall clock, in milliseconds since 1970-01-01 UTC.
    pub wall_millis: WallClock,
}

impl Ports {
    /// Bundles a listening socket, a random seed and a wall clock.
    #[must_use]
    pub fn new(listener: TcpListener, seed: [u8; 32], wall_millis: WallClock) -> Self {
        Self { listener, seed, wall_millis }
    }
}

impl fmt::Debug for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ports").finish_non_exhaustive()
    }
}

/// The clock and the entropy of a running gateway.
pub(crate) struct Environment {
    random: Locked<Xoshiro256PlusPlus>,
    wall_millis: WallClock,
}

impl Environment {
    pub(crate) fn new(seed: [u8; 32], wall_millis: WallClock) -> Self {
        Self { random: Locked::new(Xoshiro256PlusPlus::from_seed(seed)), wall_millis }
    }

    /// Random bytes for unique ids; not for secrets.
    pub(crate) fn random(&self) -> [u8; 16] {
        self.random.lock().random()
    }

    pub(crate) fn wall_millis(&self) -> u64 {
        (self.wall_millis)()
    }

    /// Options for a client of the cluster that uses this clock and entropy.
    pub(crate) fn client_options(&self) -> Options {
        // Without a seed a real client takes its entropy from the system, and so detects a fork of its process.
        let seed = cfg!(feature = "sim").then(|| self.random.lock().next_u64());
        Options { seed, now_millis: self.wall_millis.clone(), ..Options::default() }
    }
}
