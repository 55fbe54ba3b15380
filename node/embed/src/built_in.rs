//! What the map and the list offer their node beyond [`Machine`](crate::Machine): they work on encoded values, know
//! their size, and may index their watches.

use crate::codec::fingerprint::Fingerprint;
use crate::codec::shape::Shape;
use crate::context::CommandContext;
use crate::disk::StoreError;
use crate::error::Error;
use engine::access::User;
use engine::ids::Term;

/// From this version on, all members keep the bytes of a value as its client wrote them.
pub(crate) const VERSION: u8 = 2;

/// What the cluster has decided before an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryContext {
    /// The version of the machine that all members have.
    pub(crate) version: u8,
    pub(crate) term: Term,
    pub(crate) state_bytes_max: u64,
}

impl Default for EntryContext {
    fn default() -> Self {
        Self { version: 1, term: Term::ZERO, state_bytes_max: u64::MAX }
    }
}

/// What needs the machine's types, and not its state. A request is an encoded command or query.
#[derive(Clone, Copy, Debug)]
pub struct Hooks {
    /// [`check_applicable`](crate::codec::check_applicable), for the type as which nodes apply a command.
    pub(crate) check_applicable: fn(&[u8], u16) -> Result<(), String>,
    /// What a user may not do, of that which a request does.
    pub(crate) missing_permission: fn(&User, &[u8]) -> Option<String>,
    /// The entry because of which the reply to a request does not decode.
    pub(crate) undecodable_entry: fn(&[u8], &[u8]) -> Option<Error>,
    pub(crate) key_shape: fn() -> Shape,
}

/// Errors are those of decoding.
#[allow(unused_variables, reason = "the defaults ignore their arguments")]
pub trait BuiltIn {
    fn begin_entry(&mut self, context: EntryContext);
    fn apply_encoded(
        &mut self,
        at: CommandContext,
        command: &[u8],
        reply_bytes_max: usize,
    ) -> Result<Vec<u8>, String>;
    fn query_encoded(&self, query: &[u8]) -> Result<Vec<u8>, String>;
    fn save(&self) -> Result<Vec<u8>, String>;
    fn load(&mut self, snapshot: &[u8]) -> Result<(), String>;
    /// Leaves out the values from before [`VERSION`], whose bytes may differ between members.
    /// It also leaves out what [`next_fingerprint`](Self::next_fingerprint) returns.
    fn checksum(&self) -> u64;
    /// An estimate of the memory that counts towards `state_bytes_max`.
    fn bytes(&self) -> u64;

    /// Whether it refuses commands at `state_bytes_max` by itself, so that the leader need not.
    fn enforces_quota(&self) -> bool {
        false
    }

    /// Returns whether [`next_snapshot_part`](Self::next_snapshot_part) will read the state as it is now, whatever is applied
    /// meanwhile.
    fn begin_snapshot(&mut self) -> bool {
        false
    }

    /// Together, the parts can be [loaded](Self::load). Each has been decoded once.
    fn next_snapshot_part(&mut self) -> Option<Result<Vec<u8>, StoreError>> {
        None
    }

    /// As [`begin_snapshot`](Self::begin_snapshot), for [`next_fingerprint`](Self::next_fingerprint).
    fn begin_digest(&mut self) {}

    fn next_fingerprint(&mut self) -> Option<Fingerprint> {
        None
    }

    /// Whether a watch is ready, if that does not depend on the reply that its caller knows.
    fn is_watch_ready(&self, watch: &[u8]) -> Option<bool> {
        None
    }

    /// Returns whether [`take_affected_watches`](Self::take_affected_watches) will report this watch.
    fn index_watch(&mut self, id: u64, watch: &[u8]) -> bool {
        false
    }

    fn unindex_watch(&mut self, id: u64) {}

    /// The watches whose keys have changed. They are no longer indexed.
    fn take_affected_watches(&mut self) -> Vec<u64> {
        Vec::new()
    }

    /// Checks the state after `step`, if the run asks for that. `watches` are the indexed ones.
    #[cfg(feature = "sim")]
    fn audit(&mut self, step: crate::audit::Step, watches: &[u64]) {}
}
