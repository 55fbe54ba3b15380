//! The limits of the HTTP gateway, which the simulator's gateway scenarios exercise.

crate::bounds! {
    /// The size limit of one account's cache of queue descriptions, in bytes. The cache is cleared when it is full.
    DESCRIPTION_CACHE_BYTES_MAX: usize = 4 << 20, lowest 1 << 10;
    /// For how many idle queues the gateway keeps traffic estimates.
    IDLE_TRAFFIC_MAX: usize = 1_024, lowest 1;
    /// The most read-only inspections of the node's state that one turn of its event loop answers; further ones wait.
    INSPECTIONS_MAX: usize = 64, lowest 1;
    /// A receive that is expected to need more bytes than this is not treated as small: it reserves memory like any
    /// other fetch.
    SMALL_RECEIVE_BYTES_MAX: usize = 256 << 10, lowest 1;
    /// The most receives in flight on an account's main client, which also carries its other calls. Further receives
    /// use a second client.
    SHARED_RECEIVES_MAX: usize = 2, lowest 0;

    // ---- Client library. Listed here because, in simulations, only the gateway makes many concurrent receives.

    /// The client adds no more receives to a batch if the message bodies in its response would likely exceed this size.
    /// Four such responses fit the smallest outbound buffer that a node can be configured with.
    ANSWER_BYTES_TARGET: usize = 256 * 1024, lowest 1;
}
