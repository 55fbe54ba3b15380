//! What the map and the list offer their node beyond [`Machine`](crate::Machine): they work on encoded values, know
//! their size, and may index their watches.

use engine::state_machine::CommandContext;

/// From this version on, all members keep the bytes of a value as its client wrote them.
pub(crate) const VERSION: u8 = 2;

/// What the cluster has decided before an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryContext {
    /// The version of the machine that all members have.
    pub(crate) version: u8,
    /// The number at which the fencing epoch begins.
    pub(crate) epoch_start: u64,
}

impl Default for EntryContext {
    fn default() -> Self {
        Self { version: 1, epoch_start: 0 }
    }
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
    fn checksum(&self) -> u64;
    /// An estimate of the memory that counts towards `state_bytes_max`.
    fn bytes(&self) -> u64;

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
}
