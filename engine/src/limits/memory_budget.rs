//! How a node's memory is divided. Every share that grows with load is derived here; see docs/guide/memory.md.
//!
//! The shares are separate, so that no kind of load can starve another: unread responses never stop replication.

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// The bytes that a node may use. Each share is further limited by its default, which large nodes reach.
#[derive(Clone, Copy, Debug)]
pub struct MemoryBudget(u64);

impl MemoryBudget {
    /// `None` stands for an unknown amount, with which all defaults apply.
    #[must_use]
    pub fn of(bytes: Option<u64>) -> Self {
        Self(bytes.unwrap_or(u64::MAX))
    }

    /// The program and the largest request need the same memory on any node, so below 512 MiB the shares shrink faster than
    /// the memory, to half their part at 256 MiB.
    fn divisible_bytes(self) -> u64 {
        self.0.saturating_sub((512 * MIB).saturating_sub(self.0) / 2).max(self.0 / 2)
    }

    fn part(self, divisor: u64) -> usize {
        usize::try_from(self.divisible_bytes() / divisor).unwrap_or(usize::MAX / 4)
    }

    /// The default limit on the replicated state.
    #[must_use]
    pub fn state_bytes(self) -> u64 {
        self.divisible_bytes() / 4
    }

    /// Each buffer and cache of the log and of requests.
    #[must_use]
    pub fn buffer_bytes(self) -> usize {
        self.part(32).max(2 << 20)
    }

    /// The large responses that native clients have not read yet.
    #[must_use]
    pub fn response_bytes(self) -> usize {
        self.buffer_bytes()
    }

    /// The parsed filter policies of the HTTP listener.
    #[must_use]
    pub fn policy_bytes(self) -> usize {
        self.part(16)
    }

    /// For a request that exceeds its buffer: the resident memory up to which the node can afford its copies.
    #[must_use]
    pub fn resident_bytes_max_for(self, request_bytes: usize) -> Option<u64> {
        (request_bytes > self.buffer_bytes())
            .then(|| self.0.saturating_sub(8 * request_bytes as u64).max(128 * MIB))
    }

    /// The connections of native clients.
    #[must_use]
    pub fn connections(self) -> usize {
        self.part(96 * KIB)
    }

    /// The connections of HTTP clients.
    #[must_use]
    pub fn http_connections(self) -> usize {
        self.part(384 * KIB)
    }

    /// The requests that wait, and separately the long polls.
    #[must_use]
    pub fn waiting_requests(self) -> usize {
        self.part(16 * KIB)
    }

    /// The unit in which the pools of the HTTP listener are sized.
    #[must_use]
    pub fn http_unit_bytes(self) -> usize {
        self.part(KIB).clamp(1 << 17, 1 << 20)
    }
}
