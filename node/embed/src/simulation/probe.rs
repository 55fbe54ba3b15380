//! Stands between a node's worker and its machine, and compares every step with the reference's.
//!
//! A state in memory is compared after each step, so the first that differs is the guilty one. A store on disk has a
//! snapshot only at a checkpoint, and is compared there.

use super::file::SimulatedFile;
use super::ledger::{
    Ledger, Place, SharedLedger, Simulated, Step, copy_of, describe_store, guarded, image_of,
    is_same_state, side_by_side,
};
use crate::built_in::{BuiltIn, EntryContext};
use crate::codec::fingerprint::Fingerprint;
use crate::codec::{self, TypedReply};
use crate::context::CommandContext;
use crate::disk::{Records, StoreError};
use crate::host::backend::Backend;
use crate::host::reply::{describe_reply, is_same_reply};
use crate::replicable::MemoryState;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, NodeId, Term};
use sim::oracle::Rule;
use std::any::Any;
use std::marker::PhantomData;

/// How a process has come by the state that it has applied entries to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Reopened,
    Cleared,
    Restored,
}

pub(super) struct Probe<M> {
    backend: Box<dyn Backend>,
    node: NodeId,
    is_older: bool,
    file: SimulatedFile,
    ledger: SharedLedger,
    origin: Origin,
    /// The entry that this state was of; known with the next entry.
    origin_index: Option<LogIndex>,
    last: Option<Place>,
    machine: PhantomData<fn() -> M>,
}

impl<M: Simulated> Probe<M> {
    pub(super) fn new(
        backend: Box<dyn Backend>,
        node: NodeId,
        is_older: bool,
        file: SimulatedFile,
        ledger: SharedLedger,
    ) -> Self {
        Self {
            backend,
            node,
            is_older,
            file,
            ledger,
            origin: if M::KEEPS_STATE { Origin::Reopened } else { Origin::Cleared },
            origin_index: None,
            last: None,
            machine: PhantomData,
        }
    }

    /// Reports a call that has failed, unless the power has.
    fn checked<T>(
        &self,
        result: Result<T, String>,
        call: impl FnOnce() -> String,
    ) -> Result<T, StoreError> {
        if let Err(what) = &result
            && !self.file.has_failed_in_sync()
        {
            let (call, history) = (call(), self.history());
            let advice = match self.is_older
                && self.origin == Origin::Restored
                && self.last.is_none()
            {
                true => {
                    "\nthe newer build has changed the form of the state; that needs a migration"
                }
                false => "",
            };
            let what = format!("on node {}, {call} {what}\n{history}{advice}", self.node);
            self.ledger.lock().report(Rule::Application, what);
        }
        Ok(result?)
    }

    fn call<T>(
        &mut self,
        name: &str,
        call: impl FnOnce(&mut dyn Backend) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let result = guarded(|| call(&mut *self.backend));
        self.checked(result, || format!("`{name}`"))
    }

    /// What the node has been through.
    fn history(&self) -> String {
        let build = if self.is_older { "runs the older build, and " } else { "" };
        let entry = self.origin_index.map_or(String::new(), |index| format!(" of entry {index}"));
        let origin = match self.origin {
            Origin::Reopened => format!("has reopened its store at the checkpoint{entry}"),
            Origin::Cleared => "has applied the log from its start".to_owned(),
            Origin::Restored => format!("was restored from the snapshot{entry}"),
        };
        format!("node {} {build}{origin}", self.node)
    }

    /// The state's image, as the newer build would write it.
    fn image(&self, version: u8) -> Result<Vec<u8>, StoreError> {
        let image = image_of(&*self.backend)?;
        if self.is_older { image_of(&*copy_of::<M>(&image, version)?) } else { Ok(image) }
    }

    fn describe_state(&self, version: u8) -> Result<String, StoreError> {
        match self.is_older {
            true => describe_store::<M>(&*copy_of::<M>(&image_of(&*self.backend)?, version)?),
            false => describe_store::<M>(&*self.backend),
        }
    }

    /// Compares the state with the reference's after the step at `place`, unless the reference is not there yet.
    fn compare_state(
        &self,
        place: Place,
        when: impl FnOnce(String) -> String,
    ) -> Result<(), StoreError> {
        let result = guarded(|| {
            let mut ledger = self.ledger.lock();
            let Some(line) = ledger.lines.get(&place) else { return Ok(()) };
            let image = self.image(line.version)?;
            if !is_same_state::<M>(&image, &line.image, line.version)? {
                let (step, cause) =
                    (when(line.step.describe::<M>()), self.cause(&ledger, &image, &line.image));
                let expected = ("expected", &*ledger.describe_state::<M>(place)?);
                let found = ("found", &*self.describe_state(line.version)?);
                let sides = match ledger.before(place).filter(|_| self.last.is_some()) {
                    Some(before) => side_by_side([
                        ("before", &ledger.describe_state::<M>(before)?),
                        expected,
                        found,
                    ]),
                    None => side_by_side([expected, found]),
                };
                let what = format!(
                    "{step} the state of node {} differs{sides}\n{}{cause}",
                    self.node,
                    self.history()
                );
                ledger.report(Rule::EqualState, what);
            }
            Ok(())
        });
        self.checked(result, || "`snapshot`".to_owned())
    }

    /// The likely cause of a difference in state or reply.
    fn cause(&self, ledger: &Ledger, found: &[u8], expected: &[u8]) -> &'static str {
        if sorted(found) == sorted(expected) {
            "\nboth have the same bytes in another order, as iterating over a `HashMap` or `HashSet` gives them; use `BTreeMap` and `BTreeSet`"
        } else if self.is_older {
            "\nthe builds treat it differently; give a new command a version in `version_of`, and change what an old one does only from `at.version` on, or with a migration"
        } else if M::KEEPS_STATE && self.last.is_none() && self.origin == Origin::Reopened {
            "\n`checkpoint` must commit the state and the mark atomically, and nothing else may commit"
        } else if M::KEEPS_STATE && self.last.is_none() {
            "\n`clear` must remove the whole state, and `restore` add all of a record"
        } else if ledger.lossy_snapshot.is_some() || self.last.is_none() || M::KEEPS_STATE {
            ""
        } else {
            "\nthe states were equal before, so the machine reads something else: the system's clock, entropy, or a hash order"
        }
    }

    /// Compares the state that a process begins with, or has restored, once the next entry shows where it stands.
    fn compare_origin(&mut self, next: LogIndex) -> Result<(), StoreError> {
        self.origin_index = Some(next.previous());
        let place = self.ledger.lock().before((next, None)).expect("the reference has started");
        self.compare_state(place, |_| format!("before entry {next}, the first that it applies,"))?;
        let mut ledger = self.ledger.lock();
        if self.origin == Origin::Restored
            && !self.is_older
            && !M::KEEPS_STATE
            && ledger.lossy_snapshot.is_none()
        {
            let whole = ledger.describe_state::<M>(place)?;
            let restored = self.describe_state(ledger.lines[&place].version)?;
            let sides = side_by_side([("saved", &whole), ("restored", &restored)]);
            ledger.lossy_snapshot = (sorted(whole.as_bytes()) != sorted(restored.as_bytes()))
                .then(|| format!("the snapshot of entry {} has lost something{sides}", place.0));
        }
        Ok(())
    }

    fn run(&mut self, step: &Step) -> Result<Vec<u8>, StoreError> {
        let result = guarded(|| on_clock_of(self.node, || step.run(&mut *self.backend)));
        let reply = self.in_newer_form(self.checked(result, || step.describe::<M>())?);
        self.last = Some(step.place());
        let mut ledger = self.ledger.lock();
        if let Some(line) = ledger
            .lines
            .get(&step.place())
            .filter(|line| !is_same_reply::<M::Reply>(&line.reply, &reply))
        {
            let [expected, found] = [&line.reply, &reply].map(|it| describe_reply::<M::Reply>(it));
            let (sides, cause) = (
                side_by_side([("expected", &expected), ("found", &found)]),
                self.cause(&ledger, &reply, &line.reply),
            );
            let what = format!(
                "{} gets another reply on node {}{sides}\n{}{cause}",
                step.describe::<M>(),
                self.node,
                self.history()
            );
            ledger.report(Rule::EqualState, what);
        }
        drop(ledger);
        if !M::KEEPS_STATE {
            self.compare_state(step.place(), |step| format!("after {step}"))?;
        }
        Ok(reply)
    }

    /// A reply as the newer build would write it.
    fn in_newer_form(&self, reply: Vec<u8>) -> Vec<u8> {
        match self.is_older.then(|| codec::decode_reply::<M::Reply>(&reply)) {
            Some(Ok(TypedReply::Done(reply))) => codec::encode_reply(&reply, usize::MAX),
            _ => reply,
        }
    }
}

/// Runs the machine's code with a system clock that differs from the reference's, and from other nodes', in every part
/// of the date. madsim replaces the same function of the C library, so its builds keep the real clock.
#[cfg_attr(feature = "sim", allow(unused_variables))]
fn on_clock_of<T>(node: NodeId, run: impl FnOnce() -> T) -> T {
    #[cfg(not(feature = "sim"))]
    let _shifted = clockshift::Shift::by_seconds(node.0 * (((400 * 24 + 5) * 60 + 7) * 60 + 11));
    run()
}

fn sorted(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes.sort_unstable();
    bytes
}

impl<M: Simulated> Backend for Probe<M> {
    fn advance(
        &mut self,
        index: LogIndex,
        now: Hlc,
        context: EntryContext,
    ) -> Result<(), StoreError> {
        if self.last.is_none() {
            self.compare_origin(index)?;
        }
        // The reference is not told the terms of its entries.
        let context = EntryContext { term: Term::ZERO, ..context };
        self.run(&Step::Advance(index, now, context)).map(drop)
    }

    fn apply(
        &mut self,
        at: CommandContext,
        command: &[u8],
        _: usize,
    ) -> Result<Vec<u8>, StoreError> {
        self.run(&Step::Command(at, command.to_vec()))
    }

    fn query(&self, query: &[u8]) -> Result<Vec<u8>, StoreError> {
        let reply = guarded(|| on_clock_of(self.node, || self.backend.query(query)));
        Ok(self.in_newer_form(self.checked(reply, || "`query`".to_owned())?))
    }

    /// Nobody follows a simulated machine.
    fn migrate(&mut self, index: LogIndex, version: u8) -> Result<bool, StoreError> {
        self.run(&Step::Migrate(index, version)).map(|_| false)
    }

    fn next_deadline(&self) -> Result<Option<Hlc>, StoreError> {
        self.checked(guarded(|| self.backend.next_deadline()), || "`next_deadline`".to_owned())
    }

    fn checkpoint(&mut self, mark: &[u8]) -> Result<(), StoreError> {
        self.call("checkpoint", |backend| backend.checkpoint(mark))?;
        self.last.filter(|_| M::KEEPS_STATE).map_or(Ok(()), |place| {
            self.compare_state(place, |step| format!("at the checkpoint after {step}"))
        })
    }

    fn mark(&self) -> Result<Vec<u8>, StoreError> {
        self.backend.mark()
    }

    fn snapshot(&self, verify: bool) -> Result<Records<Vec<u8>>, StoreError> {
        self.checked(guarded(|| self.backend.snapshot(verify)), || "`snapshot`".to_owned())
    }

    fn clear(&mut self, version: u8) -> Result<(), StoreError> {
        (self.origin, self.origin_index, self.last) = (Origin::Cleared, None, None);
        self.call("clear", |backend| backend.clear(version))
    }

    fn restore(&mut self, record: &[u8]) -> Result<(), StoreError> {
        self.origin = Origin::Restored;
        self.call("restore", |backend| backend.restore(record))
    }

    fn finish_restore(&mut self) -> Result<(), StoreError> {
        self.origin = Origin::Restored;
        self.call("restore", |backend| backend.finish_restore())
    }

    fn store(&self) -> &dyn Any {
        self.backend.store()
    }

    fn converted_copy(&self) -> Result<Option<Box<dyn Backend>>, StoreError> {
        self.backend.converted_copy()
    }

    fn store_mut(&mut self) -> &mut dyn Any {
        self.backend.store_mut()
    }

    fn fingerprints(&self) -> Result<Records<Fingerprint>, StoreError> {
        self.checked(guarded(|| self.backend.fingerprints()), || "`snapshot`".to_owned())
    }

    fn is_watch_ready(&self, watch: &[u8]) -> Result<bool, StoreError> {
        self.backend.is_watch_ready(watch)
    }

    fn in_memory(&self) -> Option<&dyn MemoryState> {
        self.backend.in_memory()
    }

    fn built_in(&mut self) -> Option<&mut dyn BuiltIn> {
        self.backend.built_in()
    }
}
