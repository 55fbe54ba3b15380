//! The reference copy: it applies the committed log once, and is checked against all that the user has said.

use super::ledger::{
    Line, SharedLedger, Simulated, Step, describe_query, describe_store, empty_copy, guarded,
    image_of, side_by_side,
};
use crate::built_in::EntryContext;
use crate::codec::{self, TypedReply};
use crate::context::CommandContext;
use crate::disk::{DiskMachine, StoreError};
use crate::handle::own_reply;
use crate::host::Build;
use crate::host::backend::Backend;
use crate::host::reply::{DeferredReply, describe_reply, is_same_reply};
use crate::replicable::Replicable;
use engine::agreement::Agreement;
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use engine::state_machine::{self, RestoreError, StateMachine};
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
    backend: Box<dyn Backend>,
    /// That of the state.
    version: u8,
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
            version: Build::of::<M>().oldest_version(),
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
                let line = Line { step, reply: reply.clone(), image, version: self.version };
                self.ledger.lock().lines.insert(line.step.place(), line);
                reply
            }
            Err((rule, what)) => {
                let states = self.describe_change(&step);
                self.ledger.lock().report(rule, format!("{} {what}{states}", step.describe::<M>()));
                Vec::new()
            }
        }
    }

    /// The state before and after a step that has failed. A panic may have left none.
    fn describe_change(&mut self, step: &Step) -> String {
        let ledger = self.ledger.lock();
        let Some(place) = ledger.before(step.place()) else { return String::new() };
        let before = guarded(|| ledger.describe_state::<M>(place)).unwrap_or_else(|what| what);
        let after = guarded(|| {
            self.backend.checkpoint(&[])?;
            describe_store::<M>(&*self.backend)
        });
        side_by_side([("before", &before), ("after", &after.unwrap_or_else(|what| what))])
    }

    fn run_checked(&mut self, step: &Step) -> Result<(Vec<u8>, Vec<u8>), Broken> {
        let reply = match step {
            Step::Start => Vec::new(),
            Step::Advance(_, now, context) => {
                self.backend.built_in().into_iter().for_each(|it| it.begin_entry(*context));
                self.advance_checked(step, *now).map(|()| Vec::new())?
            }
            Step::Command(at, bytes) => self.apply_checked(*at, bytes)?,
            Step::Migrate(..) => {
                guarded(|| step.run(&mut *self.backend)).map_err(by_application)?
            }
        };
        let image =
            guarded(|| self.backend.checkpoint(&[]).and_then(|()| image_of(&*self.backend)))
                .map_err(by_application)?;
        // The migration may come after any step, so it is tried after each.
        let converted = guarded(|| self.backend.converted_copy())
            .map_err(|what| by_application(format!("leaves a state whose migration {what}")))?;
        let store = converted.as_ref().unwrap_or(&self.backend).store();
        let state = M::state(store.downcast_ref().expect("it is of the newest type"));
        for invariant in &self.checks.invariants {
            sim::sweep::catch_panic(|| invariant(state)).map_err(|panic| {
                by_application(match converted.as_deref().map(describe_store::<M>) {
                    Some(Ok(migrated)) => format!(
                        "breaks an invariant once the state is migrated, which {panic}{}",
                        side_by_side([("migrated", &migrated)])
                    ),
                    _ => format!("breaks an invariant, which {panic}"),
                })
            })?;
        }
        Ok((reply, image))
    }

    fn apply_checked(&mut self, at: CommandContext, bytes: &[u8]) -> Result<Vec<u8>, Broken> {
        let decode = || codec::decode_command::<M::Command>(bytes);
        let is_built_in = self.backend.built_in().is_some();
        let reply = match self.backend.store_mut().downcast_mut::<M::Store>() {
            Some(store) if !is_built_in => guarded(|| store.apply(at, decode()?)),
            _ => {
                let reply = guarded(|| self.backend.apply(at, bytes, usize::MAX));
                match reply.map_err(by_application)? {
                    reply if codec::is_refusal(&reply) => return Ok(reply),
                    reply => guarded(|| Ok(own_reply(&reply)?)),
                }
            }
        };
        let reply = reply.map_err(by_application)?;
        let expected = self.model.as_mut().map(|model| guarded(|| Ok(model.apply(at, decode()?))));
        check_reply::<M>(&reply, expected)
    }

    fn advance_checked(&mut self, step: &Step, now: Hlc) -> Result<(), Broken> {
        self.now = now;
        let deadline = guarded(|| self.backend.next_deadline()).map_err(by_application)?;
        let is_watched = self.checks.checks_deadlines && deadline.is_none_or(|due| due > now);
        let queries =
            if is_watched { self.recent_queries.borrow().clone() } else { VecDeque::new() };
        let ask = |backend: &dyn Backend| {
            queries.iter().map(|query| backend.query(query)).collect::<Result<Vec<_>, StoreError>>()
        };
        let (before, after) = guarded(|| {
            let before = ask(&*self.backend)?;
            step.run(&mut *self.backend)?;
            Ok((before, ask(&*self.backend)?))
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
            side_by_side([("old reply", &before), ("new reply", &after)])
        );
        Err((Rule::LogTime, what))
    }

    fn query_checked(&self, bytes: &[u8]) -> Result<Vec<u8>, Broken> {
        let decode = || codec::decode_query::<M::Query>(bytes);
        let reply = match self.backend.store().downcast_ref::<M::Store>() {
            Some(store) => guarded(|| store.query(decode()?)),
            None => match guarded(|| self.backend.query(bytes)).map_err(by_application)? {
                reply if codec::is_refusal(&reply) => return Ok(reply),
                reply => guarded(|| Ok(own_reply(&reply)?)),
            },
        };
        let reply = reply.map_err(by_application)?;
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
    fn migrate(&mut self, index: LogIndex, version: u8);
    fn answer(&self, query: &[u8]) -> Vec<u8>;
}

impl<M: Simulated> AnyReference for Reference<'_, M> {
    fn context(&mut self) -> &mut EntryContext {
        &mut self.context
    }

    fn step(&mut self, step: Step) -> Vec<u8> {
        self.run(step)
    }

    fn migrate(&mut self, index: LogIndex, version: u8) {
        while self.version < version {
            self.version += 1;
            self.run(Step::Migrate(index, self.version));
        }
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

    fn agree(&mut self, index: LogIndex, agreement: &Agreement) {
        self.migrate(index, agreement.machine_version);
        self.context().version = agreement.machine_version;
        self.context().state_bytes_max = agreement.state.bytes_max;
    }

    fn apply(&mut self, at: state_machine::CommandContext, command: &[u8]) -> Self::Reply {
        let context = CommandContext::new(at, self.context().version);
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
