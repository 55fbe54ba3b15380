//! The standard behaviours of a Raft core, each tested through the public API and tied to its section of the paper
//! ("thesis" is Ongaro's). `cargo test -- --list` prints them all.
//!
//! Other suites have the rest: `raft` tests the paper's named cases, `scripts` shows them step by step (Figure 7,
//! Figure 8, joint consensus, duelling candidates), `unfit_leader` tests stalled disks, and `apply_after_restart` tests
//! committed entries that are read back from disk in parts.
//!
//! Not supported: forwarding of proposals. A follower rejects a command and names the leader, and the client contacts
//! the leader itself, so that no request has two senders.

mod check_quorum;
mod disconnection;
mod distance;
mod election;
mod flow;
mod healing;
mod membership;
mod persistence;
mod pre_vote;
mod reads;
mod replication;
mod safety;
mod slow_disks;
mod snapshots;
mod terms;
mod transfer;
mod uncertain_tail;

use engine::raft::RoleName;

/// Every Raft role, for properties that must hold in all of them.
const ROLES: [RoleName; 4] =
    [RoleName::Follower, RoleName::PreCandidate, RoleName::Candidate, RoleName::Leader];
