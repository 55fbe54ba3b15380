//! The bounds of the HTTP gateway, which the simulator's gateway world exercises.

crate::bounds! {
    /// The cached descriptions of one account's queues, bytes. The cache is cleared when it is full.
    DESCRIPTION_CACHE_BYTES_MAX: usize = 4 << 20, lowest 1 << 10;
    /// Idle queues for which the gateway keeps its traffic estimates.
    IDLE_TRAFFIC_MAX: usize = 1_024, lowest 1;
    /// Inspections that one turn of the node answers; further ones wait.
    INSPECTIONS_MAX: usize = 64, lowest 1;
    /// A receive that is expected to need more bytes than this is not treated as small: it reserves memory like any
    /// other fetch.
    SMALL_RECEIVE_BYTES_MAX: usize = 256 << 10, lowest 1;
    /// Receives in flight on the client that carries an account's other calls; further ones use a second client.
    SHARED_RECEIVES_MAX: usize = 2, lowest 0;

    // ---- Client. Only a gateway makes many receives at once in a simulation.

    /// A block takes no further receive if the bodies in its answer would then be expected to exceed this size. Four
    /// such answers fit the smallest outbound buffer that a node can be configured with.
    ANSWER_BYTES_TARGET: usize = 256 * 1024, lowest 1;
}
