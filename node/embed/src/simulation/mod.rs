//! A typed machine on simulated clusters, with clients that see replies.
//!
//! The nodes run the real engine, the real hand-over to the machine's worker, and the machine's real store on a file
//! that loses power. Next: `caller` for the clients, `reference` for the copy that no fault reaches, `probe` for how
//! each node is compared with it, and `application` for what joins them to the simulator.

mod application;
mod caller;
pub(crate) mod file;
mod ledger;
mod probe;
mod reference;

pub use caller::Caller;
pub use ledger::Simulated;
pub use reference::Model;
pub use sim::harness::Failure;

use crate::error::Error;
use crate::host::Build;
use crate::replicable::Replicable;
use application::Setup;
use caller::ClientCode;
use engine::probes::Probe;
use reference::Checks;
use sim::harness::{Case, explore, find_and_explain};
use std::fmt;
use std::ops::Range;
use std::rc::Rc;

/// Begins to describe a test of `M` on simulated clusters. It needs [`clients`](Simulation::clients).
pub fn simulate<M: Simulated>() -> Simulation<M> {
    let checks = Checks { invariants: Vec::new(), model: None, checks_deadlines: true };
    Simulation { setup: Setup { clients: Vec::new(), checks, older: None }, probes: Vec::new() }
}

/// A test of a machine. Each seed is a cluster of 1 to 5 nodes whose network, disks, clocks and processes fail, that
/// gains and loses members, and whose machines are slow at times.
#[must_use = "call `seeds`"]
pub struct Simulation<M: Simulated> {
    setup: Setup<M>,
    probes: Vec<&'static str>,
}

impl<M: Simulated> fmt::Debug for Simulation<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation")
            .field("clients", &self.setup.clients.len())
            .finish_non_exhaustive()
    }
}

impl<M: Simulated> Simulation<M> {
    /// Adds `count` clients. Each runs `code` about 40 times, with other random numbers. An error ends only that run,
    /// since faults cause errors; a panic fails the seed.
    pub fn clients(
        mut self,
        count: usize,
        code: impl AsyncFn(Caller<M>) -> Result<(), Error> + 'static,
    ) -> Self {
        self.setup.clients.extend(std::iter::repeat_n(ClientCode::new(code), count));
        self
    }

    /// Adds a check of the state after every command and every entry. It panics if the state is wrong.
    pub fn invariant(mut self, check: impl Fn(&M::State) + 'static) -> Self {
        self.setup.checks.invariants.push(Rc::new(check));
        self
    }

    /// Names a state that some run should reach. [`explore`](Self::explore) searches on from the runs that do, and fails
    /// if none does.
    pub fn sometimes(
        mut self,
        name: &'static str,
        is_reached: impl Fn(&M::State) -> bool + 'static,
    ) -> Self {
        self.probes.push(name);
        self.invariant(move |state| Probe(name).hit_if(is_reached(state)))
    }

    /// Compares every reply with that of a plain model, which `make` returns in its first state.
    pub fn model<P: Model<M> + 'static>(mut self, make: impl Fn() -> P + 'static) -> Self {
        self.setup.checks.model = Some(Rc::new(move || Box::new(make())));
        self
    }

    /// Starts the founders with the build `Old` of the same machine, and upgrades most of them during the run. At times
    /// one is rolled back, while another still runs `Old`.
    ///
    /// # Panics
    /// If the two builds begin at different versions.
    pub fn upgraded_from<Old: Replicable>(mut self) -> Self {
        let older = Build::of::<Old>();
        let (theirs, own) = (older.oldest_version(), Build::of::<M>().oldest_version());
        assert!(
            theirs == own,
            "the older build begins at version {theirs}, and this one at {own}; a simulated cluster is new, so both need the \
             code for the same first version"
        );
        self.setup.older = Some(older);
        self
    }

    /// Allows `advance` to change the reply to a query although `next_deadline` has not announced it, as in a machine
    /// that tells the time.
    pub fn without_deadline_check(mut self) -> Self {
        self.setup.checks.checks_deadlines = false;
        self
    }

    /// Runs these seeds, or only the one in the environment variable `POSTHASTE_SEED`.
    ///
    /// # Panics
    /// With the report of the first that fails.
    pub fn seeds(self, seeds: Range<u64>) {
        if let Some(failure) = self.find_failure(seeds) {
            panic!("{failure}");
        }
    }

    /// Like [`seeds`](Self::seeds), but returns the failure.
    ///
    /// # Panics
    /// If there are no clients.
    #[must_use]
    pub fn find_failure(self, seeds: Range<u64>) -> Option<Failure> {
        find_and_explain(seeds, &self.cases(), &|case, trace| self.setup.run(case, trace))
    }

    /// Like [`seeds`](Self::seeds), but guided by coverage: two thirds of the runs mutate an earlier one that has reached a
    /// rare branch of the engine or a state of [`sometimes`](Self::sometimes).
    ///
    /// # Panics
    /// With the report of the first run that fails, or with the states that none has reached.
    pub fn explore(self, seeds: Range<u64>) {
        if let Err(report) =
            explore(seeds, &self.probes, &self.cases(), &|case, trace| self.setup.run(case, trace))
        {
            panic!("{report}");
        }
    }

    fn cases(&self) -> impl Fn(u64) -> Case {
        let setup = &self.setup;
        assert!(
            !setup.clients.is_empty(),
            "a simulation without clients tests nothing; add some with `clients`"
        );
        |seed| Case::from_seed(seed, setup.clients.len() as u64, setup.older.is_some())
    }
}
