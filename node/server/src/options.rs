//! Options of a run, besides its configuration and ports.

use crate::security::Security;
use engine::agreement::LEVEL_MAX;
use engine::time::Micros;

/// How a node runs. Start from the default and change single fields.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RunOptions {
    /// The highest protocol level that the node supports; upgrade tests use it to imitate older builds. See
    /// [`engine::agreement`].
    pub level_max: u16,
    /// Keeps the cluster from rising above this feature level while this node is a member.
    pub level_hold: Option<u16>,
    /// Time servers, `host` or `host:port`, in any order. Without any, the time is derived from a majority of the
    /// members' wall clocks.
    pub time_servers: Vec<String>,
    /// The assumed maximum error of the wall clock; `None`: the clock port's value.
    pub clock_error: Option<Micros>,
    /// The keys of a secured cluster; `None`: the node uses no TLS and no authentication.
    pub security: Option<Security>,
    /// Lets a node without `security` listen beyond loopback, where anyone who can reach it has full access.
    pub is_insecure: bool,
    /// The URL of an HTTP listener beside the node, which clients may ask for.
    pub http_url: Option<String>,
    /// Whether the election timeout grows with the round trip to the other voters; `None`: it does if the timeout has
    /// its default value.
    pub is_timeout_adaptive: Option<bool>,
    /// The bytes of memory that the node may use, from which the cluster derives the limit on its replicated state;
    /// `None`: not known.
    pub memory_bytes: Option<u64>,
    /// How many threads serve the connections of clients, up to [`THREADS_MAX`](Self::THREADS_MAX); one more then
    /// serves those of peers. With 0, the default, they are tasks beside the node's loop.
    pub threads: usize,
}

impl RunOptions {
    /// The most [`threads`](Self::threads).
    pub const THREADS_MAX: usize = 64;

    /// The threads that suit a host with so many cores. Below four, wake-ups cost more than they save; eight keep the
    /// loop busy.
    #[doc(hidden)]
    #[must_use]
    pub fn default_threads(cores: usize) -> usize {
        if cores < 4 { 0 } else { (cores / 2 - 1).min(8) }
    }
}

impl Default for RunOptions {
    fn default() -> Self {
        Self {
            level_max: LEVEL_MAX,
            level_hold: None,
            time_servers: Vec::new(),
            clock_error: None,
            security: None,
            is_insecure: false,
            http_url: None,
            is_timeout_adaptive: None,
            memory_bytes: None,
            threads: 0,
        }
    }
}
