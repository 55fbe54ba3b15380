//! What the reference copy has done at each step of the log, and the words for states and steps.

use super::file::SimulatedFile;
use crate::built_in::EntryContext;
use crate::codec::{self, STATE_DEPTH_MAX, opaque::Opaque};
use crate::context::CommandContext;
use crate::disk::{DiskMachine, OnDisk, StoreError};
use crate::host::Build;
use crate::host::backend::Backend;
use crate::machine::Machine;
use crate::replicable::{Chunk, InMemory, Replicable};
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use sim::oracle::Rule;
use sim::sweep::catch_panic;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard};

/// How many characters of two states are shown: before the first that differs, and in all.
const CONTEXT_CHARS: usize = 50;
const STATE_CHARS_MAX: usize = 180;

/// A machine that can be simulated: one whose commands, queries and state or records are `Debug`.
pub trait Simulated: Replicable<Command: Debug, Query: Debug> {
    /// The state in words. A store on disk must be at a checkpoint.
    #[doc(hidden)]
    fn describe(store: &Self::Store) -> String;
}

impl<M: Machine<Command: Debug, Query: Debug> + Debug> Simulated for M {
    fn describe(store: &InMemory<M>) -> String {
        format!("{:?}", M::state(store))
    }
}

impl<D: DiskMachine<Command: Debug, Query: Debug, Record: Debug>> Simulated for OnDisk<D> {
    fn describe(store: &D) -> String {
        let records = store.snapshot().and_then(Iterator::collect::<Result<Vec<_>, _>>);
        records.map_or_else(|error| error.to_string(), |records| format!("{records:?}"))
    }
}

/// A step's place in the log: its entry, and its command's offset there. Time passes before an entry's commands.
/// An entry that raises the version has no command, and its migrations are in the order of their versions.
pub(super) type Place = (LogIndex, Option<u32>);

/// One call that changes a machine.
#[derive(Clone)]
pub(super) enum Step {
    Start,
    Advance(LogIndex, Hlc, EntryContext),
    Command(CommandContext, Vec<u8>),
    Migrate(LogIndex, u8),
}

impl Step {
    pub(super) fn place(&self) -> Place {
        match self {
            Self::Start => (LogIndex::ZERO, None),
            Self::Advance(index, ..) => (*index, None),
            Self::Command(at, _) => (at.index, Some(at.offset)),
            Self::Migrate(index, version) => (*index, Some((*version).into())),
        }
    }

    /// Returns the encoded reply, if the step has one.
    pub(super) fn run(&self, backend: &mut dyn Backend) -> Result<Vec<u8>, StoreError> {
        match self {
            Self::Start => Ok(Vec::new()),
            Self::Advance(index, now, context) => {
                backend.advance(*index, *now, *context).map(|()| Vec::new())
            }
            Self::Command(at, command) => backend.apply(*at, command, codec::REPLY_BYTES_MAX),
            Self::Migrate(index, version) => backend.migrate(*index, *version).map(|_| Vec::new()),
        }
    }

    pub(super) fn describe<M: Simulated>(&self) -> String {
        match self {
            Self::Start => "the start".to_owned(),
            Self::Advance(index, ..) => format!("`advance` at entry {index}"),
            Self::Command(at, command) => {
                format!("`{}` at entry {}", describe_command::<M>(command), at.index)
            }
            Self::Migrate(index, version) => {
                format!("the migration to version {version} at entry {index}")
            }
        }
    }
}

pub(super) fn describe_command<M: Simulated>(bytes: &[u8]) -> String {
    codec::decode_command::<M::Command>(bytes)
        .map_or_else(|why| why, |command| format!("{command:?}"))
}

pub(super) fn describe_query<M: Simulated>(bytes: &[u8]) -> String {
    codec::decode_query::<M::Query>(bytes)
        .map_or_else(|why| why, |query| format!("query {query:?}"))
}

/// A step, with the reference's reply and its serialised state afterwards.
pub(super) struct Line {
    pub(super) step: Step,
    pub(super) reply: Vec<u8>,
    pub(super) image: Vec<u8>,
    /// That of the state.
    pub(super) version: u8,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) lines: BTreeMap<Place, Line>,
    /// The first rule that was seen broken.
    pub(super) finding: Option<(Rule, String)>,
    /// How the first snapshot that has lost something differs from its state. That alone breaks no rule.
    pub(super) lossy_snapshot: Option<String>,
}

impl Ledger {
    pub(super) fn report(&mut self, rule: Rule, explanation: String) {
        self.finding.get_or_insert((rule, explanation));
    }

    /// The place of the reference's last step before `place`.
    pub(super) fn before(&self, place: Place) -> Option<Place> {
        self.lines.range(..place).next_back().map(|(place, _)| *place)
    }

    /// The reference's state after the step at `place`, in words.
    pub(super) fn describe_state<M: Simulated>(&self, place: Place) -> Result<String, StoreError> {
        let Line { image, version, .. } = &self.lines[&place];
        let mut copy = empty_copy::<M>()?;
        self.lines.range(..=place).try_for_each(|(_, line)| line.step.run(&mut *copy).map(drop))?;
        copy.checkpoint(&[])?;
        // A machine that is not deterministic does not get there again.
        if !is_same_state::<M>(&image_of(&*copy)?, image, *version)? {
            copy = copy_of::<M>(image, *version)?;
        }
        describe_store::<M>(&*copy)
    }
}

/// The state in words. That of an older type, which need not be `Debug`, is shown as JSON.
pub(super) fn describe_store<M: Simulated>(backend: &dyn Backend) -> Result<String, StoreError> {
    if let Some(store) = backend.store().downcast_ref() {
        return Ok(M::describe(store));
    }
    let mut state = Vec::new();
    for record in backend.snapshot(false)? {
        state.extend(codec::decode::<Chunk>(&record?, STATE_DEPTH_MAX)?.0);
    }
    Ok(format!("{:?}", codec::decode::<Opaque>(&state, STATE_DEPTH_MAX)?))
}

/// The ledger of a run, which the reference and all nodes share.
#[derive(Clone, Default)]
pub(super) struct SharedLedger(Arc<Mutex<Ledger>>);

impl SharedLedger {
    pub(super) fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

pub(super) fn empty_copy<M: Replicable>() -> Result<Box<dyn Backend>, StoreError> {
    Build::of::<M>().open(SimulatedFile::default().open())
}

/// The records of a store's snapshot. The store must be at a checkpoint.
pub(super) fn image_of(backend: &dyn Backend) -> Result<Vec<u8>, StoreError> {
    let mut image = Vec::new();
    backend
        .snapshot(false)?
        .try_for_each(|record| record.map(|record| codec::write_frame(&record, &mut image)))?;
    Ok(image)
}

/// A store of this build, restored from an image of `version`.
pub(super) fn copy_of<M: Replicable>(
    mut image: &[u8],
    version: u8,
) -> Result<Box<dyn Backend>, StoreError> {
    let mut copy = empty_copy::<M>()?;
    copy.clear(version)?;
    while let Some(record) = codec::take_frame(&mut image) {
        copy.restore(record)?;
    }
    copy.finish_restore()?;
    copy.checkpoint(&[])?;
    Ok(copy)
}

/// Compares two images as the members compare their states.
pub(super) fn is_same_state<M: Replicable>(
    one: &[u8],
    other: &[u8],
    version: u8,
) -> Result<bool, StoreError> {
    let hashes = |image| {
        copy_of::<M>(image, version)?
            .fingerprints()?
            .map(|it| Ok(it?.hash))
            .collect::<Result<Vec<_>, StoreError>>()
    };
    Ok(one == other || hashes(one)? == hashes(other)?)
}

/// Runs the user's code, and returns its error or its panic in words.
pub(super) fn guarded<T>(run: impl FnOnce() -> Result<T, StoreError>) -> Result<T, String> {
    catch_panic(run)?.map_err(|error| format!("failed: {error}"))
}

/// Labelled lines that show where the last two of some states first differ.
pub(super) fn side_by_side<const N: usize>(sides: [(&str, &str); N]) -> String {
    let (one, other) = (sides[N.saturating_sub(2)].1, sides[N - 1].1);
    let same = one.chars().zip(other.chars()).take_while(|(a, b)| a == b).count();
    let excess = one.chars().count().max(other.chars().count()).saturating_sub(STATE_CHARS_MAX);
    let skipped = if one == other { 0 } else { same.saturating_sub(CONTEXT_CHARS).min(excess) };
    let dots = |is_cut| if is_cut { "..." } else { "" };
    let lines = sides.map(|(label, text)| {
        let shown: String = text.chars().skip(skipped).take(STATE_CHARS_MAX).collect();
        format!(
            "\n  {label:>10}: {}{shown}{}",
            dots(skipped > 0),
            dots(text.chars().count() > skipped + STATE_CHARS_MAX)
        )
    });
    lines.concat()
}
