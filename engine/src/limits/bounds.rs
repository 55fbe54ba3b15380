//! The engine's bounds and rations that the simulator lowers; see [`Bound`](crate::bound::Bound).

crate::bounds! {
    // ---- Work in one turn or entry. What is left waits for the next.

    /// Messages that one entry drops for the limits of their queues.
    DROPS_PER_ENTRY_MAX: u32 = super::DROPS_PER_ENTRY_MAX, lowest 1;

    // ---- State.

    // ---- Replication.

    // ---- Snapshots.

    // ---- Reading bodies.

    // ---- Storage.

    // ---- Time.
}
