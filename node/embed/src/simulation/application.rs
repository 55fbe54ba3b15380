//! One run of a typed machine, as the simulator's [`Application`].

use super::caller::{ClientCode, Runner};
use super::file::SimulatedFile;
use super::ledger::{SharedLedger, Simulated, describe_command, describe_query, guarded};
use super::probe::Probe;
use super::reference::{Checks, Reference};
use crate::disk::{DiskMachine, StoreError};
use crate::host::backend::{Backend, Encoded};
use crate::host::link::Link;
use crate::host::reply::DeferredReply;
use crate::host::{Bounds, Build, Hosted};
use crate::replicable::Replicable;
use crate::storage::Storage;
use engine::ids::NodeId;
use sim::harness::{Application, Case, ClientStep, run_case};
use sim::oracle::{Rule, Violation};
use sim::outcome::{Outcome, Verdict};
use sim::state_machine::Operation;
use sim::streams::Stream;
use sim::trace::Trace;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A build of the machine, whatever its type.
#[derive(Clone, Copy)]
pub(super) struct Program {
    build: Build,
    open: fn(Storage) -> Result<Box<dyn Backend>, StoreError>,
}

impl Program {
    pub(super) fn of<M: Replicable>() -> Self {
        Self {
            build: Build::of::<M>(),
            open: |storage| Ok(Box::new(Encoded::<M>(M::Store::open(storage)?))),
        }
    }
}

/// All that the user has said about a test.
pub(super) struct Setup<M: Replicable> {
    pub(super) clients: Vec<ClientCode<M>>,
    pub(super) checks: Checks<M>,
    pub(super) older: Option<Program>,
}

impl<M: Simulated> Setup<M> {
    pub(super) fn run(&self, case: &Case, trace: Trace) -> Outcome {
        let runner = |(client, code): (u64, &ClientCode<M>)| {
            let rounds = case.rounds.iter().filter(|round| round.client == client);
            Runner::new(code.clone(), case.scenario.seed, rounds.copied().collect())
        };
        let (clients, ledger) =
            ((0..).zip(&self.clients).map(runner).collect(), SharedLedger::default());
        let run = Run {
            setup: self,
            case,
            clients,
            nodes: BTreeMap::new(),
            ledger: ledger.clone(),
            has_faults: true,
        };
        let mut outcome = run_case(case, run, trace);
        if let (Verdict::Safety(violation), Some(note)) =
            (&mut outcome.verdict, &ledger.lock().lossy_snapshot)
        {
            violation.explanation += &format!("\n{note}");
        }
        outcome
    }
}

/// A node's file, and the worker of its latest process.
struct Host {
    file: SimulatedFile,
    link: Option<Arc<Link>>,
}

struct Run<'r, M: Replicable> {
    setup: &'r Setup<M>,
    case: &'r Case,
    clients: Vec<Runner<M>>,
    nodes: BTreeMap<NodeId, Host>,
    ledger: SharedLedger,
    has_faults: bool,
}

impl<'r, M: Simulated> Application for Run<'r, M> {
    type Machine = Hosted<M>;
    type Reference = Reference<'r, M>;
    const IS_DETACHED: bool = true;

    fn reference(&mut self) -> Self::Reference {
        Reference::new(&self.setup.checks, self.ledger.clone())
    }

    fn start(&mut self, node: NodeId, now_us: u64) -> Result<Hosted<M>, Violation> {
        let seed = self.case.scenario.seed;
        let host = self
            .nodes
            .entry(node)
            .or_insert_with(|| Host { file: SimulatedFile::new(seed, node.0), link: None });
        let storage = host.file.open();
        if let Some(link) = host.link.take() {
            // A process that was killed closes nothing, so how its store takes that does not count.
            let _ = sim::sweep::catch_panic(|| link.drop_worker());
        }
        let older = self.setup.older.filter(|_| self.case.runs_older_build(node.0, now_us));
        let Program { build, open } = older.unwrap_or(Program::of::<M>());
        let mut stream = Stream::of(seed, "bounds of a worker", node.0);
        let backlog_bytes = stream.pick(&[1, 1_000, Bounds::DEFAULT.backlog_bytes]);
        let bounds = Bounds {
            backlog_bytes,
            piece_bytes: stream.pick(&[8, 100, Bounds::DEFAULT.piece_bytes]),
            ..Bounds::DEFAULT
        };
        let machine = guarded(|| {
            let probe = Probe::<M>::new(
                open(storage)?,
                node,
                older.is_some(),
                host.file.clone(),
                self.ledger.clone(),
            );
            Hosted::new(Box::new(probe), build, bounds)
        });
        let machine = machine.map_err(|what| {
            Violation::new(Rule::Recovery, now_us, format!("on node {node}, `open` {what}"))
        })?;
        host.link = Some(machine.link());
        Ok(machine)
    }

    fn take_violation(&mut self, now_us: u64) -> Result<(), Violation> {
        self.ledger
            .lock()
            .finding
            .take()
            .map_or(Ok(()), |(rule, explanation)| Err(Violation::new(rule, now_us, explanation)))
    }

    fn next_step(&mut self, client: u64, now_us: u64, _: &mut Stream) -> ClientStep {
        self.clients[client as usize].next_step(now_us).unwrap_or_else(|what| {
            self.ledger.lock().report(Rule::Application, format!("client {client} {what}"));
            ClientStep::Rest
        })
    }

    fn on_reply(&mut self, client: u64, reply: Option<DeferredReply<M::Reply>>) {
        self.clients[client as usize].on_reply(reply);
    }

    fn on_faults_end(&mut self) {
        self.has_faults = false;
        self.clients.iter_mut().for_each(Runner::skip_to_last_round);
    }

    fn is_finished(&self, client: u64) -> bool {
        self.clients[client as usize].is_finished()
    }

    fn describe(&self, operation: &Operation) -> String {
        match operation {
            Operation::Command(command) => describe_command::<M>(command),
            Operation::Query(query) => describe_query::<M>(query),
        }
    }

    fn has_work(&self, node: NodeId) -> bool {
        self.nodes
            .get(&node)
            .and_then(|host| host.link.as_ref())
            .is_some_and(|link| link.exchange().has_work())
    }

    fn work(&mut self, node: NodeId) -> bool {
        let Host { file, link } = &self.nodes[&node];
        file.with_power_failures(self.has_faults, || link.iter().for_each(|link| link.step()))
    }

    fn on_power_failure(&mut self, node: NodeId) {
        self.nodes.get(&node).into_iter().for_each(|host| host.file.lose_power());
    }
}
