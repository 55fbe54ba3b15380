//! The limits of the server and the client library, which the simulator's madsim runner exercises.

use crate::limits;

crate::bounds! {
    // ---- Server.

    /// How many batches of received frames may be queued for the node's event loop. At the limit, connections stop
    /// reading.
    INBOX_BATCHES_MAX: usize = 1_024, lowest 1;
    /// How many received bytes may be queued for the node's event loop, separately for clients and for peers. At the
    /// limit, connections stop reading.
    INBOX_BYTES_MAX: usize = 64 * 1024 * 1024, lowest 1024;
    /// The most frame batches and disk completions handled in one event loop turn, so that a turn ends even under
    /// overload.
    TURN_INPUTS_MAX: usize = 1_024, lowest 1;
    /// The default size limit of one connection's outbound buffer.
    CONNECTION_OUTBOUND_BYTES_MAX: usize = limits::CONNECTION_OUTBOUND_BYTES_MAX, lowest 4 * 1024;
    /// The unread responses of all clients, in bytes. Beyond it, clients have to ask again for large responses.
    RESPONSE_BYTES_MAX: usize = 512 * 1024 * 1024, lowest 16 * 1024;
    /// The long requests that are being received from all clients, in bytes. Further ones are not read yet.
    UPLOAD_BYTES_MAX: usize = 256 * 1024 * 1024, lowest 16 * 1024;
    /// The default limit on the number of client connections to one node.
    CLIENT_CONNECTIONS_MAX: usize = limits::CLIENT_CONNECTIONS_MAX, lowest 2;
    /// To report which client holds a lease, a node records receives in two lists. This is the length limit of each
    /// list; together they take at most 2 MiB.
    HOLDERS_MAX: usize = 16_384, lowest 1;
    /// How many addresses of nodes outside the membership are cached; the least recently seen is evicted.
    STRANGERS_MAX: usize = 16, lowest 1;
    /// How many commands of a batch, and messages of a transaction, a leader searches for what waiting receives could get.
    /// Under a load that fills batches, few consumers wait.
    FORETOLD_MAX: usize = 32, lowest 1;
    /// How long a consumer has to confirm an offer, in microseconds.
    OFFER_MICROS_MAX: u64 = limits::LONG_POLL_HEAD_START.0, lowest 500;

    // ---- Client.

    /// The most consecutive reads from one connection before the client yields to other connections and callers.
    CLIENT_READS_PER_TURN: usize = 8, lowest 1;
    /// An outbound buffer that grew beyond this is freed once it is empty.
    CLIENT_BUFFER_KEPT_BYTES: usize = 4 * 1024 * 1024, lowest 64;
    /// The size up to which the client fills a batch (block). Under a backlog, batches grow to a multiple of it.
    BLOCK_BYTES_TARGET: usize = 256 * 1024, lowest 1;
    /// The most items, such as messages or receipts, in the replies to one block. Each takes less than 40 bytes, so
    /// they fit the head of a frame. Further commands go into the next block.
    BLOCK_ITEMS_MAX: usize = 16_384, lowest 1;
    /// The most command batches (blocks) that one client has in flight. Beyond it, commands are queued and batched.
    BLOCKS_IN_FLIGHT_MAX: usize = 4, lowest 1;
    /// The most receives of one client that wait at the leader, each in a session of its own. Further ones use watches.
    WAIT_SESSIONS_MAX: usize = 16, lowest 1;
}
