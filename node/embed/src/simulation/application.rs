//! One run of a typed machine, as the simulator's [`Application`].

use super::caller::{ClientCode, Runner};
use super::file::SimulatedFile;
use super::ledger::{
    Ledger, SharedLedger, Simulated, describe_command, describe_query, guarded, side_by_side,
};
use super::probe::Probe;
use super::reference::{AnyReference, Checks, Reference};
use crate::host::backend::Backend;
use crate::host::link::Link;
use crate::host::reply::{DeferredReply, describe_reply};
use crate::host::{Bounds, Build, Hosted};
use crate::replicable::Replicable;
use engine::ids::NodeId;
use sim::harness::{Application, Case, ClientStep, ReplyFormat, run_case};
use sim::oracle::{Rule, Violation};
use sim::outcome::{Outcome, Verdict};
use sim::state_machine::Operation;
use sim::streams::Stream;
use sim::trace::Trace;
use std::collections::BTreeMap;
use std::sync::Arc;

/// All that the user has said about a test.
pub(super) struct Setup<M: Replicable> {
    pub(super) clients: Vec<ClientCode>,
    pub(super) checks: Checks<M>,
    pub(super) older: Option<Build>,
}

impl<M: Simulated> Setup<M> {
    pub(super) fn run(&self, case: &Case, trace: Trace) -> Outcome {
        run(self, &self.clients, case, trace)
    }
}

/// The parts of a run that depend on the machine's type.
trait Subject {
    fn build(&self) -> Build;
    fn older_build(&self) -> Option<Build>;
    fn reference(&self, ledger: SharedLedger) -> Box<dyn AnyReference + '_>;
    /// Wraps a node's store in a [`Probe`].
    fn probe(
        &self,
        backend: Box<dyn Backend>,
        node: NodeId,
        is_older: bool,
        file: SimulatedFile,
        ledger: SharedLedger,
    ) -> Box<dyn Backend>;
    fn describe(&self, operation: &Operation) -> String;
    fn describe_last_state(&self, ledger: &Ledger) -> String;
    fn reply_format(&self) -> ReplyFormat<DeferredReply>;
}

impl<M: Simulated> Subject for Setup<M> {
    fn build(&self) -> Build {
        Build::of::<M>()
    }

    fn older_build(&self) -> Option<Build> {
        self.older
    }

    fn reference(&self, ledger: SharedLedger) -> Box<dyn AnyReference + '_> {
        Box::new(Reference::new(&self.checks, ledger))
    }

    fn probe(
        &self,
        backend: Box<dyn Backend>,
        node: NodeId,
        is_older: bool,
        file: SimulatedFile,
        ledger: SharedLedger,
    ) -> Box<dyn Backend> {
        Box::new(Probe::<M>::new(backend, node, is_older, file, ledger))
    }

    fn describe(&self, operation: &Operation) -> String {
        match operation {
            Operation::Command(command) => describe_command::<M>(command),
            Operation::Query(query) => describe_query::<M>(query),
        }
    }

    fn describe_last_state(&self, ledger: &Ledger) -> String {
        let state =
            ledger.lines.keys().next_back().map(|it| guarded(|| ledger.describe_state::<M>(*it)));
        state.and_then(Result::ok).map_or(String::new(), |it| side_by_side([("state", &it)]))
    }

    fn reply_format(&self) -> ReplyFormat<DeferredReply> {
        ReplyFormat {
            is_same: DeferredReply::is_same::<M::Reply>,
            // The reference has no reply to what has failed.
            describe: |reply| {
                reply.with_bytes(|it| match it {
                    [] => "FAILS".to_owned(),
                    _ => describe_reply::<M::Reply>(it),
                })
            },
        }
    }
}

/// Not generic, so that the simulated world is compiled once, in this crate.
#[inline(never)]
fn run(subject: &dyn Subject, clients: &[ClientCode], case: &Case, trace: Trace) -> Outcome {
    let runner = |(client, code): (u64, &ClientCode)| {
        let rounds = case.rounds.iter().filter(|round| round.client == client);
        Runner::new(code.clone(), case.scenario.seed, rounds.copied().collect())
    };
    let (clients, ledger) = ((0..).zip(clients).map(runner).collect(), SharedLedger::default());
    let run = Run {
        subject,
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

/// A node's file, and the worker of its latest process.
struct Host {
    file: SimulatedFile,
    link: Option<Arc<Link>>,
}

struct Run<'r> {
    subject: &'r dyn Subject,
    case: &'r Case,
    clients: Vec<Runner>,
    nodes: BTreeMap<NodeId, Host>,
    ledger: SharedLedger,
    has_faults: bool,
}

impl<'r> Application for Run<'r> {
    type Machine = Hosted;
    type Reference = Box<dyn AnyReference + 'r>;
    const IS_DETACHED: bool = true;

    fn reference(&mut self) -> Self::Reference {
        self.subject.reference(self.ledger.clone())
    }

    fn start(&mut self, node: NodeId, now_us: u64) -> Result<Hosted, Violation> {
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
        let older =
            self.subject.older_build().filter(|_| self.case.runs_older_build(node.0, now_us));
        let build = older.unwrap_or(self.subject.build());
        let mut stream = Stream::of(seed, "bounds of a worker", node.0);
        let backlog_bytes = stream.pick(&[1, 1_000, Bounds::DEFAULT.backlog_bytes]);
        let bounds = Bounds {
            backlog_bytes,
            piece_bytes: stream.pick(&[8, 100, Bounds::DEFAULT.piece_bytes]),
            ..Bounds::DEFAULT
        };
        let machine = guarded(|| {
            let probe = self.subject.probe(
                build.open(storage)?,
                node,
                older.is_some(),
                host.file.clone(),
                self.ledger.clone(),
            );
            Hosted::new(probe, build, bounds)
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
            let mut ledger = self.ledger.lock();
            let state = self.subject.describe_last_state(&ledger);
            ledger.report(Rule::Application, format!("client {client} {what}{state}"));
            ClientStep::Rest
        })
    }

    fn on_reply(&mut self, client: u64, reply: Option<DeferredReply>) {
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
        self.subject.describe(operation)
    }

    fn reply_format(&self) -> ReplyFormat<DeferredReply> {
        self.subject.reply_format()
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
