//! The limits of the server and the client library, which the simulator's madsim runner exercises.

use crate::limits;

crate::bounds! {
    // ---- Server.

    /// Batches of frames that may wait for the driver; then connections stop reading.
    INBOX_BATCHES_MAX: usize = 1_024, lowest 1;
    /// Bytes that may wait for the driver, separately for clients and for peers; then connections stop reading.
    INBOX_BYTES_MAX: usize = 64 * 1024 * 1024, lowest 1024;
    /// Batches and disk reports taken in one turn, so that a flood cannot keep a turn from ending.
    TURN_INPUTS_MAX: usize = 1_024, lowest 1;
    /// Bytes that wait to be written to one connection, unless the node is configured otherwise.
    CONNECTION_OUTBOUND_BYTES_MAX: usize = limits::CONNECTION_OUTBOUND_BYTES_MAX, lowest 4 * 1024;
    /// Connections of clients to one node, unless the node is configured otherwise.
    CLIENT_CONNECTIONS_MAX: usize = limits::CLIENT_CONNECTIONS_MAX, lowest 2;
    /// The most receives in each of the two lists that record which client holds a lease. Together they take 2 MiB at
    /// most.
    HOLDERS_MAX: usize = 16_384, lowest 1;
    /// Addresses of non-members that are remembered; the least recently seen is evicted.
    STRANGERS_MAX: usize = 16, lowest 1;

    // ---- Client.

    /// The most consecutive reads from one connection before the client yields to other connections and callers.
    CLIENT_READS_PER_TURN: usize = 8, lowest 1;
    /// An outbound buffer that grew beyond this is freed once it is empty.
    CLIENT_BUFFER_KEPT_BYTES: usize = 4 * 1024 * 1024, lowest 64;
    /// A block takes no further command that would bring it beyond this many bytes.
    BLOCK_BYTES_TARGET: usize = 256 * 1024, lowest 1;
    /// The most items, such as messages or receipts, in the replies to one block. Each takes less than 40 bytes, so
    /// they fit the head of a frame. Further commands go into the next block.
    BLOCK_ITEMS_MAX: usize = 16_384, lowest 1;
    /// The most unanswered blocks of one client. Beyond it, commands are queued and batched.
    BLOCKS_IN_FLIGHT_MAX: usize = 4, lowest 1;
}
