//! The tests that span crates, as one program: it is linked once, and its tests run in parallel. Each module is a suite
//! whose header says what it checks; `cargo test --test suites recovery::` runs one of them.
//!
//! Shared fixtures are in this package's library.

mod access;
mod agreement;
mod answers;
mod apply_after_restart;
mod backup;
mod bodies;
mod bounds;
mod conformance;
mod contract;
mod crash_points;
mod dead_letters;
mod defined_parts;
mod divergence;
mod faults;
mod full_disk;
mod gateway_world;
mod hlc;
mod imports;
mod leaps;
mod lockstep;
mod madsim_cluster;
mod model_check;
mod moves;
mod offers;
mod operations;
mod physics;
mod playground;
mod queue_model;
mod raft;
mod recordings;
mod recovery;
mod relocation;
mod repair;
mod report;
mod rescue;
mod scenarios;
mod schedules;
mod scripts;
mod scrub;
mod sessions;
mod small_disk;
mod snapshot_deferral;
mod snapshot_pace;
mod stalls;
mod state_snapshots;
mod test_your_app;
mod tidy;
mod transfers;
mod unfit_leader;
mod upgrades;
mod wire;
