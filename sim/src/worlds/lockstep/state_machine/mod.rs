//! Your own state machine on a simulated cluster, in a plain `cargo test`.
//!
//! [`Simulation`] replicates any [`StateMachine`] with real engines on the network, disks and clocks of the lockstep
//! simulator. Faults, settings and random decisions follow from a seed. Clients send the operations that you generate,
//! and retry until they are answered.
//!
//! ```
//! use engine::state_machine::{
//!     CommandContext, RestoreError, SnapshotReader, StateMachine, read_value,
//! };
//! use engine::wire;
//! use sim::state_machine::{Operation, Simulation, each_seed};
//!
//! /// Seats of a theatre; a command books so many.
//! #[derive(Default)]
//! struct Theatre {
//!     booked: u64,
//! }
//!
//! const SEATS: u64 = 100;
//!
//! impl StateMachine for Theatre {
//!     /// How many were booked.
//!     type Reply = u64;
//!
//!     fn validate(&self, command: &[u8]) -> Result<(), u64> {
//!         if command.len() == 1 { Ok(()) } else { Err(0) }
//!     }
//!
//!     fn apply(&mut self, _: CommandContext, command: &[u8]) -> u64 {
//!         let wanted = command.first().map_or(0, |seats| u64::from(*seats));
//!         let given = if self.booked + wanted <= SEATS { wanted } else { 0 };
//!         self.booked += given;
//!         given
//!     }
//!
//!     fn query(&self, _: &[u8]) -> u64 {
//!         self.booked
//!     }
//!
//!     fn snapshot(&self, out: &mut Vec<u8>) {
//!         out.push(1);
//!         wire::encode_into(&self.booked, out);
//!     }
//!
//!     fn restore(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
//!         let mut reader = SnapshotReader::new(bytes, 1)?;
//!         self.booked = reader.number(SEATS, "the seats booked")?;
//!         reader.finish()
//!     }
//!
//!     fn write_reply(reply: &u64, out: &mut Vec<u8>) {
//!         wire::encode_into(reply, out);
//!     }
//!
//!     fn read_reply(bytes: &mut &[u8]) -> Result<u64, RestoreError> {
//!         read_value(bytes, "a number of seats")
//!     }
//! }
//!
//! each_seed(0..20, |seed| {
//!     Simulation::from_seed(seed, |_| Theatre::default())
//!         .invariant(|theatre| assert!(theatre.booked <= SEATS, "more booked than there are"))
//!         .run(|stream| match stream.below(3) {
//!             0 => Operation::Query(Vec::new()),
//!             seats => Operation::Command(vec![seats as u8]),
//!         })
//! });
//! ```
//!
//! # What is checked
//!
//! A reference copy of the state machine, node 0, never fails: every committed command is applied to it once, in order.
//! These rules are checked against it:
//!
//! - `equal-state`: nodes that have applied the same entries have the same [`digest`](StateMachine::digest), regardless
//!   of crashes and snapshots.
//! - `linearizability`: every answer is the one that this copy gives at that place in the log; a query
//!   sees all that was committed when it was asked.
//! - `nothing-lost`: a command that was answered is in the log.
//! - `application`: your own [`invariant`](Simulation::invariant) holds after every entry.
//! - `recovery`: a node can reopen its own data, including your snapshots.
//! - `progress`: once all faults have ended, all nodes reach the same state and every client is served, within the time
//!   [`limit`](Simulation::limit).
//!
//! The first broken rule ends the run. [`each_seed`] reports the rule and the seed that reproduces the failure. Next:
//! `subject` for its part in the event loop, `reference` for the reference copy.

pub(crate) mod application;
pub(crate) mod case;
mod client;
mod random_operations;
mod reference;
pub(crate) mod subject;
#[cfg(test)]
mod tests;

pub use crate::sweep::{SEED_VARIABLE, each_seed, find_failure};
pub use client::Operation;

use crate::checkers::outcome::Outcome;
use crate::scenario::{Admin, Scenario};
use crate::support::streams::Stream;
use crate::sweep;
use case::Case;
use engine::ids::NodeId;
use engine::state_machine::StateMachine;
use random_operations::RandomOperations;
use std::time::Duration;

/// The longest time that a scenario may allow for convergence after all faults end.
const CONVERGENCE_TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// A simulated run of your state machine, configured but not yet started.
pub struct Simulation<S> {
    scenario: Scenario,
    make: Box<dyn Fn(NodeId) -> S>,
    invariant: Box<dyn Fn(&S)>,
}

impl<S: StateMachine> Simulation<S> {
    /// A cluster of 1 to 5 nodes whose network, disks, clocks and machines fail at random, as determined by the seed;
    /// then all faults end.
    ///
    /// `make` creates an empty state machine whenever a node's process starts, and once for node 0. The node then
    /// rebuilds its state from a snapshot and the log.
    #[must_use]
    pub fn from_seed(seed: u64, make: impl Fn(NodeId) -> S + 'static) -> Self {
        Self::of(Scenario::without_performance_model(seed), make)
    }

    /// A cluster of three nodes that serves clients for three seconds without any fault.
    ///
    /// # Panics
    /// If the seed is above 2^63 - 1.
    #[must_use]
    pub fn calm(seed: u64, make: impl Fn(NodeId) -> S + 'static) -> Self {
        let text = format!("seed = {seed}\nnodes = 3\nfaults_ms = 3000\nhealing_ms = 20000\n");
        Self::of(Scenario::parse(&text).expect("the scenario is valid"), make)
    }

    /// Uses a scenario's nodes, settings, network, disks and faults, and its number and pace of clients. Its operator
    /// and spare machines are omitted; disks are not corrupted or lost, and faults that disable syncs are ignored.
    #[must_use]
    pub fn of(mut scenario: Scenario, make: impl Fn(NodeId) -> S + 'static) -> Self {
        (scenario.spares, scenario.admin) = (0, Admin::default());
        scenario.drop_faults_of_absent_nodes();
        Self { scenario, make: Box::new(make), invariant: Box::new(|_| {}) }
    }

    /// Sets the invariant that is checked after every entry. `check` must panic if it does not hold.
    #[must_use]
    pub fn invariant(mut self, check: impl Fn(&S) + 'static) -> Self {
        self.invariant = Box::new(check);
        self
    }

    /// Sets the simulated time that the cluster has to converge after all faults end, at most a day. The default is the
    /// scenario's, 20 s or more.
    #[must_use]
    pub fn limit(mut self, limit: Duration) -> Self {
        self.scenario.healing_ms = limit.min(CONVERGENCE_TIMEOUT_MAX).as_millis() as u64;
        self
    }

    /// Runs until the cluster has converged or a rule is broken. `draw` returns a client's next operation, and must
    /// take all its randomness from the given stream.
    #[must_use]
    pub fn run(self, mut draw: impl FnMut(&mut Stream) -> Operation) -> Outcome {
        let Self { scenario, make, invariant } = self;
        let application =
            RandomOperations { make: &make, invariant: &invariant, draw: &mut draw, served: None };
        let (seed, case) = (scenario.seed, Case::of(scenario));
        sweep::outcome_catching_panic(seed, || {
            subject::run_case(&case, application, sweep::trace_for_user_test())
        })
    }
}
