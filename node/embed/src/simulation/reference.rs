//! The reference copy: it applies the committed log once, and is checked against all that the user has said.

use super::ledger::{
    Line, SharedLedger, Simulated, Step, describe_query, empty_copy, guarded, image_of,
    side_by_side,
};
use crate::built_in::EntryContext;
use crate::codec::{self, TypedReply};
use crate::disk::{DiskMachine, StoreError};
use crate::handle::own_reply;
use crate::host::backend::{Backend, Encoded};
use crate::host::reply::{DeferredReply, describe_reply, is_same_reply};
use crate::replicable::Replicable;
use engine::agreement::Agreement;
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use engine::state_machine::{CommandContext, RestoreError, StateMachine};
use sim::oracle::Rule;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

/// How many of the clients' latest queries are asked around each `advance`.
const RECENT_QUERIES_MAX: usize = 8;

/// A second, plain implementation of a machine, which says what its replies should be. It needs no snapshots and no
/// timers, since every call has the time.
pub trait Model<M: Replicable> {
    /// The right reply to a command.
    fn apply(&mut self, at: CommandContext, command: M::Command) -> M::Reply;
    /// The right reply to a query, at the log time of the last entry.
    fn query(&self, now: Hlc, query: M::Query) -> M::Reply;
}

type Invariant<M> = Rc<dyn Fn(&<M as Replicable>::State)>;
type MakeModel<M> = Rc<dyn Fn() -> Box<dyn Model<M>>>;

pub(super) struct Checks<M: Replicable> {
    pub(super) invariants: Vec<Invariant<M>>,
    pub(super) model: Option<MakeModel<M>>,
    pub(super) checks_deadlines: bool,
}

/// A broken rule, and what follows the name of the guilty call in its explanation.
type Broken = (Rule, String);

fn by_application(what: String) -> Broken {
    (Rule::Application, what)
}

pub(super) struct Reference<'c, M: Simulated> {
    backend: Encoded<M>,
    checks: &'c Checks<M>,
    model: Option<Box<dyn Model<M>>>,
    ledger: SharedLedger,
    now: Hlc,
    context: EntryContext,
    recent_queries: RefCell<VecDeque<Vec<u8>>>,
}

impl<'c, M: Simulated> Reference<'c, M> {
    pub(super) fn new(checks: &'c Checks<M>, ledger: SharedLedger) -> Self {
        let backend = empty_copy::<M>()
            .unwrap_or_else(|error| panic!("the machine cannot make an empty store: {error}"));
        let model = checks.model.as_ref().map(|make| make());
        let mut reference = Self {
            backend,
            checks,
            model,
            ledger,
            now: Hlc::ZERO,
            context: EntryContext::default(),
            recent_queries: RefCell::default(),
        };
        reference.run(Step::Start);
        reference
    }

    /// Runs and checks a step, and enters it in the ledger.
    fn run(&mut self, step: Step) -> Vec<u8> {
        match self.run_checked(&step) {
            Ok((reply, image)) => {
                self.ledger
                    .lock()
                    .lines
                    .insert(step.place(), Line { step, reply: reply.clone(), image });
                reply
            }
            Err((rule, what)) => {
                self.ledger.lock().report(rule, format!("{} {what}", step.describe::<M>()));
                Vec::new()
            }
        }
    }

    fn run_checked(&mut self, step: &Step) -> Result<(Vec<u8>, Vec<u8>), Broken> {
        let reply = match step {
            Step::Start => Vec::new(),
            Step::Advance(_, now, context) => {
                self.backend.built_in().into_iter().for_each(|it| it.begin_entry(*context));
                self.advance_checked(*now).map(|()| Vec::new())?
            }
            Step::Command(at, bytes) => self.apply_checked(*at, bytes)?,
        };
        let image = guarded(|| self.backend.checkpoint(&[]).and_then(|()| image_of(&self.backend)))
            .map_err(by_application)?;
        for invariant in &self.checks.invariants {
            let checked = sim::sweep::catch_panic(|| invariant(M::state(&self.backend.0)));
            checked
                .map_err(|panic| by_application(format!("breaks an invariant, which {panic}")))?;
        }
        Ok((reply, image))
    }

    fn apply_checked(&mut self, at: CommandContext, bytes: &[u8]) -> Result<Vec<u8>, Broken> {
        let decode = || codec::decode_command::<M::Command>(bytes);
        let built_in = self
            .backend
            .built_in()
            .map(|it| guarded(|| Ok(it.apply_encoded(at, bytes, usize::MAX)?)));
        let reply = match built_in.transpose().map_err(by_application)? {
            Some(reply) if codec::is_refusal(&reply) => return Ok(reply),
            Some(reply) => guarded(|| Ok(own_reply(&reply)?)),
            None => guarded(|| self.backend.0.apply(at, decode()?)),
        };
        let reply = reply.map_err(by_application)?;
        let expected = self.model.as_mut().map(|model| guarded(|| Ok(model.apply(at, decode()?))));
        check_reply::<M>(&reply, expected)
    }

    fn advance_checked(&mut self, now: Hlc) -> Result<(), Broken> {
        self.now = now;
        let deadline = guarded(|| self.backend.next_deadline()).map_err(by_application)?;
        let is_watched = self.checks.checks_deadlines && deadline.is_none_or(|due| due > now);
        let queries =
            if is_watched { self.recent_queries.borrow().clone() } else { VecDeque::new() };
        let ask = |backend: &dyn Backend| {
            queries.iter().map(|query| backend.query(query)).collect::<Result<Vec<_>, StoreError>>()
        };
        let (before, after) = guarded(|| {
            let before = ask(&self.backend)?;
            self.backend.0.advance(now)?;
            Ok((before, ask(&self.backend)?))
        })
        .map_err(by_application)?;
        let Some(at) = before
            .iter()
            .zip(&after)
            .position(|(before, after)| !is_same_reply::<M::Reply>(before, after))
        else {
            return Ok(());
        };
        let [before, after] = [before, after].map(|all| describe_reply::<M::Reply>(&all[at]));
        let what = format!(
            "changes the reply to `{}`, and `next_deadline` had not announced it; without traffic it would never happen{}",
            describe_query::<M>(&queries[at]),
            side_by_side([("before", &before), ("after", &after)])
        );
        Err((Rule::LogTime, what))
    }

    fn query_checked(&self, bytes: &[u8]) -> Result<Vec<u8>, Broken> {
        let decode = || codec::decode_query::<M::Query>(bytes);
        let reply = guarded(|| self.backend.0.query(decode()?)).map_err(by_application)?;
        let expected =
            self.model.as_ref().map(|model| guarded(|| Ok(model.query(self.now, decode()?))));
        check_reply::<M>(&reply, expected)
    }
}

/// Checks a reply against the model's, and that its caller would read it as it is. Returns its bytes.
fn check_reply<M: Simulated>(
    reply: &M::Reply,
    expected: Option<Result<M::Reply, String>>,
) -> Result<Vec<u8>, Broken> {
    let words = format!("{reply:?}");
    let expected = expected
        .transpose()
        .map_err(|what| by_application(format!("reaches the model, which {what}")))?;
    if let Some(expected) = expected.filter(|expected| expected != reply) {
        let sides = side_by_side([("model", &format!("{expected:?}")), ("machine", &words)]);
        return Err((
            Rule::Linearizability,
            format!("gets another reply than from the model{sides}"),
        ));
    }
    let bytes = codec::encode_reply(reply, usize::MAX);
    if matches!(codec::decode_reply::<M::Reply>(&bytes), Ok(TypedReply::Done(read)) if read == *reply)
    {
        return Ok(bytes);
    }
    let read = describe_reply::<M::Reply>(&bytes);
    Err(by_application(format!(
        "gets a reply that is read back wrongly{}",
        side_by_side([("written", &words), ("read", &read)])
    )))
}

/// A [`Reference`], whatever its machine. Replies are encoded.
pub(super) trait AnyReference {
    fn context(&mut self) -> &mut EntryContext;
    fn step(&mut self, step: Step) -> Vec<u8>;
    fn answer(&self, query: &[u8]) -> Vec<u8>;
}

impl<M: Simulated> AnyReference for Reference<'_, M> {
    fn context(&mut self) -> &mut EntryContext {
        &mut self.context
    }

    fn step(&mut self, step: Step) -> Vec<u8> {
        self.run(step)
    }

    fn answer(&self, query: &[u8]) -> Vec<u8> {
        let mut recent = self.recent_queries.borrow_mut();
        recent.retain(|other| other != query);
        recent.push_front(query.to_vec());
        recent.truncate(RECENT_QUERIES_MAX);
        self.query_checked(query).unwrap_or_else(|(rule, what)| {
            self.ledger.lock().report(rule, format!("`{}` {what}", describe_query::<M>(query)));
            Vec::new()
        })
    }
}

/// The simulator only applies entries to its reference, and asks it queries.
impl StateMachine for Box<dyn AnyReference + '_> {
    type Reply = DeferredReply;

    fn advance(&mut self, index: LogIndex, log_time: Hlc) {
        let context = *self.context();
        self.step(Step::Advance(index, log_time, context));
    }

    fn agree(&mut self, _: LogIndex, agreement: &Agreement) {
        self.context().version = agreement.machine_version;
        self.context().state_bytes_max = agreement.state.bytes_max;
    }

    fn apply(&mut self, context: CommandContext, command: &[u8]) -> Self::Reply {
        DeferredReply::ready(self.step(Step::Command(context, command.to_vec())))
    }

    fn query(&self, query: &[u8]) -> Self::Reply {
        DeferredReply::ready(self.answer(query))
    }

    /// As that of the nodes, whose states `probe` compares.
    fn digest(&self) -> u64 {
        0
    }

    fn validate(&self, _: &[u8]) -> Result<(), Self::Reply> {
        unreachable!("the reference proposes nothing")
    }

    fn snapshot(&self, _: &mut Vec<u8>) {
        unreachable!("the reference is never saved")
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> {
        unreachable!("the reference is never saved")
    }

    fn write_reply(_: &Self::Reply, _: &mut Vec<u8>) {
        unreachable!("the reference is never saved")
    }

    fn read_reply(_: &mut &[u8]) -> Result<Self::Reply, RestoreError> {
        unreachable!("the reference is never saved")
    }
}
