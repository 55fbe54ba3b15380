//! Interns the model checker's member states and messages, and memoises the result of each input to a member.
//!
//! States combine a few distinct members and messages in many ways, so a state refers to them by number, and each step
//! of the engine is computed once. This module only stores values; the transition rules are in `model`.
//! Next: `model` for the states that are made of these numbers.

use super::form::{DigestContext, IdPermutations, PermutationDigests};
use super::member::{DiskImage, Evidence, Input, Member, MemberConfig, MemberSummary, SentMessage};
use crate::support::fixed_hash::DeterministicHash;
use crate::sweep::catch_panic;
use engine::ids::NodeId;
use engine::raft::{ChangeRequest, Message};
use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError, RwLock};

type NumberMap<K, V> = HashMap<K, V, DeterministicHash>;

/// The number of lazily allocated rows in an `AppendOnlyTable`; each row is twice as long as the one before.
const TABLE_ROWS: usize = 32;

/// An append-only table of values, indexed by number. Any thread may add to it, and reads take no lock.
struct AppendOnlyTable<T> {
    rows: [OnceLock<Box<[OnceLock<T>]>>; TABLE_ROWS],
}

impl<T> AppendOnlyTable<T> {
    fn new() -> Self {
        Self { rows: [const { OnceLock::new() }; TABLE_ROWS] }
    }

    /// The row that contains the element with index `number`, the length of that row, and the offset within it.
    fn row_len_and_offset(number: u32) -> (usize, usize, usize) {
        let number = number + 1;
        let row = number.ilog2();
        (row as usize, 1 << row, (number - (1 << row)) as usize)
    }

    fn get(&self, number: u32) -> &T {
        let (row, _, at) = Self::row_len_and_offset(number);
        let slot = self.rows[row].get().and_then(|row| row[at].get());
        slot.expect("a number is handed out after its value was put")
    }

    fn put(&self, number: u32, value: T) {
        let (row, len, at) = Self::row_len_and_offset(number);
        let row = self.rows[row].get_or_init(|| (0..len).map(|_| OnceLock::new()).collect());
        assert!(row[at].set(value).is_ok(), "a number is handed out once");
    }
}

/// Interns values: assigns a number to each distinct digest.
struct Interner<T> {
    numbers: Mutex<NumberMap<u64, u32>>,
    shelf: AppendOnlyTable<T>,
}

impl<T> Interner<T> {
    fn new() -> Self {
        Self { numbers: Mutex::default(), shelf: AppendOnlyTable::new() }
    }

    /// Returns the id of the value with this key, interning the value first if it is new.
    fn intern(&self, key: u64, value: impl FnOnce() -> T) -> u32 {
        let mut numbers = self.numbers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(number) = numbers.get(&key) {
            return *number;
        }
        let number = u32::try_from(numbers.len()).expect("fewer than four billion");
        self.shelf.put(number, value());
        numbers.insert(key, number);
        number
    }

    /// The id of the value with this key, if it has been interned.
    fn find_id(&self, key: u64) -> Option<u32> {
        self.numbers.lock().unwrap_or_else(PoisonError::into_inner).get(&key).copied()
    }

    fn len(&self) -> usize {
        self.numbers.lock().unwrap_or_else(PoisonError::into_inner).len()
    }
}

/// An interned member state.
pub(super) struct MemberEntry {
    pub(super) member: Member,
    pub(super) summary: MemberSummary,
    pub(super) digests: PermutationDigests,
    /// Digests of the member that omit its durable and unsynced Raft hard state (term and vote), which matter only
    /// after a crash.
    pub(super) digests_without_disk: PermutationDigests,
}

/// An interned message.
pub(super) struct MessageEntry {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) message: Message,
    pub(super) digests: PermutationDigests,
}

/// An input to a member, with messages and requests referred to by number.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Event {
    /// The member receives the interned message with this id.
    Deliver(u32),
    /// The member's next timer fires; see [`Input::TimeOut`].
    TimeOut,
    /// The leader appends an entry; see [`Input::Propose`].
    Propose,
    /// The leader receives the membership change request at this index of `Catalog::menu`.
    Change(u8),
    /// This many pending writes become durable; see [`Input::Flush`].
    Flush(u8),
    /// The member crashes, and this many pending writes survive; see [`Input::Crash`].
    Crash(u8),
    /// See [`Input::Tear`].
    Tear,
    /// See [`Input::Corrupt`].
    Corrupt { kept: u8, evidence: Evidence },
}

/// The memoised result of applying an event to one Raft member.
#[derive(Default, Debug)]
pub(super) struct MemoisedStep {
    /// The interned id of the member's state after the step.
    pub(super) member: u32,
    /// The interned ids of the messages that the member sent.
    pub(super) sent: Vec<u32>,
    pub(super) is_truncated: bool,
    pub(super) is_fetched: bool,
    /// The engine's panic message.
    pub(super) panic: Option<String>,
}

const SHARDS: usize = 64;

/// Interning tables for all member states, messages and state transitions (steps) that the search has seen.
pub(super) struct Catalog {
    pub(super) renamings: IdPermutations,
    pub(super) setup: MemberConfig,
    /// The possible membership requests; empty if the membership is fixed.
    pub(super) menu: Vec<ChangeRequest>,
    members: Interner<MemberEntry>,
    messages: Interner<MessageEntry>,
    step_numbers: Vec<RwLock<NumberMap<(u32, Event), u32>>>,
    steps: AppendOnlyTable<MemoisedStep>,
    steps_count: AtomicU32,
    /// Member states that were deduplicated because an interned one has the same canonical form. Kept only for
    /// `assert_canonical_forms_sound`.
    aliases: Option<Mutex<NumberMap<u64, (u32, Member)>>>,
}

impl Catalog {
    pub(super) fn new(setup: MemberConfig, menu: Vec<ChangeRequest>, keeps_aliases: bool) -> Self {
        Self {
            renamings: IdPermutations::for_member_count(setup.members),
            setup,
            menu,
            members: Interner::new(),
            messages: Interner::new(),
            step_numbers: (0..SHARDS).map(|_| RwLock::default()).collect(),
            steps: AppendOnlyTable::new(),
            steps_count: AtomicU32::new(0),
            aliases: keeps_aliases.then(Mutex::default),
        }
    }

    pub(super) fn member(&self, number: u32) -> &MemberEntry {
        self.members.shelf.get(number)
    }

    pub(super) fn message(&self, number: u32) -> &MessageEntry {
        self.messages.shelf.get(number)
    }

    /// The number of distinct member states seen.
    pub(super) fn members_count(&self) -> usize {
        self.members.len()
    }

    fn canonical_digests(&self, member: &Member) -> PermutationDigests {
        self.digest_context(member).digest(&(&member.raft, &member.image, &member.unsynced))
    }

    fn canonical_digests_without_disk(&self, member: &Member) -> PermutationDigests {
        let under_way: Vec<_> = member.unsynced.iter().map(|p| (p.io, &p.records)).collect();
        let DiskImage { log, vouched, uncertain, hard_state: _ } = &member.image;
        self.digest_context(member).digest(&(&member.raft, log, vouched, uncertain, under_way))
    }

    fn digest_context(&self, member: &Member) -> DigestContext<'_> {
        let Member { now, durable_io, .. } = *member;
        DigestContext { renamings: &self.renamings, now, durable_io }
    }

    pub(super) fn add_member(&self, member: Member) -> u32 {
        let digests = self.canonical_digests(&member);
        if let Some(number) = self.members.find_id(digests.unpermuted_digest()) {
            self.save_alias_for_audit(number, member);
            return number;
        }
        let digests_without_disk = self.canonical_digests_without_disk(&member);
        let summary = MemberSummary::of(&member);
        let entry = || MemberEntry { member, summary, digests, digests_without_disk };
        self.members.intern(digests.unpermuted_digest(), entry)
    }

    /// Saves `member` for `assert_canonical_forms_sound` if it has the canonical form of interned member `number` but
    /// is not identical to it. Audits run on one thread.
    fn save_alias_for_audit(&self, number: u32, member: Member) {
        let Some(aliases) = &self.aliases else { return };
        let text = format!("{member:?}");
        if text != format!("{:?}", self.member(number).member) {
            let mut aliases = aliases.lock().unwrap_or_else(PoisonError::into_inner);
            aliases.insert(xxhash_rust::xxh3::xxh3_64(text.as_bytes()), (number, member));
        }
    }

    fn add_message(&self, from: NodeId, sent: SentMessage) -> u32 {
        let SentMessage { to, message } = sent;
        let digests =
            DigestContext::for_initial_state(&self.renamings).digest(&(from, to, &message));
        let entry = || MessageEntry { from, to, message, digests };
        self.messages.intern(digests.unpermuted_digest(), entry)
    }

    fn input(&self, event: Event) -> Input {
        match event {
            Event::Deliver(number) => {
                let MessageEntry { from, message, .. } = self.message(number);
                Input::Deliver { from: *from, message: message.clone() }
            }
            Event::TimeOut => Input::TimeOut,
            Event::Propose => Input::Propose,
            Event::Change(number) => Input::Change(self.menu[usize::from(number)].clone()),
            Event::Flush(count) => Input::Flush(usize::from(count)),
            Event::Crash(kept) => Input::Crash(usize::from(kept)),
            Event::Tear => Input::Tear,
            Event::Corrupt { kept, evidence } => {
                Input::Corrupt { kept: usize::from(kept), evidence }
            }
        }
    }

    fn shard(&self, member: u32, event: Event) -> &RwLock<NumberMap<(u32, Event), u32>> {
        let hash = DeterministicHash::default().hash_one((member, event));
        &self.step_numbers[(hash >> 32) as usize % SHARDS]
    }

    fn cached_step(&self, member: u32, event: Event) -> Option<u32> {
        let known = self.shard(member, event).read().unwrap_or_else(PoisonError::into_inner);
        known.get(&(member, event)).copied()
    }

    /// The id of the memoised result of applying `event` to `member`; the result is computed on first use.
    pub(super) fn step_id(&self, member: u32, event: Event) -> u32 {
        if let Some(number) = self.cached_step(member, event) {
            return number;
        }
        // Another thread may compute the same step; the first to finish assigns its id.
        let step = self.compute_step(member, event);
        let mut known = self.shard(member, event).write().unwrap_or_else(PoisonError::into_inner);
        *known.entry((member, event)).or_insert_with(|| {
            let number = self.steps_count.fetch_add(1, Ordering::Relaxed);
            self.steps.put(number, step);
            number
        })
    }

    pub(super) fn step(&self, number: u32) -> &MemoisedStep {
        self.steps.get(number)
    }

    fn compute_step(&self, number: u32, event: Event) -> MemoisedStep {
        let before = &self.member(number).member;
        let input = self.input(event);
        match catch_panic(|| before.after_input(&input, self.setup)) {
            Ok(outcome) => {
                let from = before.raft.node();
                MemoisedStep {
                    member: self.add_member(outcome.member),
                    sent: outcome.sent.into_iter().map(|s| self.add_message(from, s)).collect(),
                    is_truncated: outcome.is_truncated,
                    is_fetched: outcome.is_fetched,
                    panic: None,
                }
            }
            Err(panic) => {
                MemoisedStep { member: number, panic: Some(panic), ..MemoisedStep::default() }
            }
        }
    }

    /// Checks that member states with the same canonical form behave alike: for every known input they send the same
    /// messages and end in the same form. Returns the number of members checked.
    ///
    /// # Panics
    /// If the form omits a field that affects behaviour.
    pub(super) fn assert_canonical_forms_sound(&self) -> usize {
        let aliases = self.aliases.as_ref().expect("made to keep aliases");
        let aliases = aliases.lock().unwrap_or_else(PoisonError::into_inner);
        let mut by_form: Vec<_> = aliases.values().collect();
        by_form.sort_unstable_by_key(|(known, _)| *known);
        for alike in by_form.chunk_by(|a, b| a.0 == b.0) {
            self.assert_same_behaviour(&self.member(alike[0].0).member, alike);
        }
        aliases.len()
    }

    /// Checks symmetry: steps that are equal up to a renaming of members have results that are equal up to that
    /// renaming. Returns the number of pairs compared.
    ///
    /// # Panics
    /// If behaviour depends on a node id, which makes symmetry reduction unsound.
    pub(super) fn assert_node_id_symmetry(&self) -> usize {
        let frame = DigestContext::for_initial_state(&self.renamings);
        let menu: Vec<PermutationDigests> =
            self.menu.iter().map(|request| frame.digest(request)).collect();
        let mut compared = 0;
        for shard in &self.step_numbers {
            let known = shard.read().unwrap_or_else(PoisonError::into_inner);
            for ((member, event), step) in known.iter() {
                for renaming in 1..self.renamings.len() {
                    let twin = self.with_permuted_ids(*member, *event, renaming, &menu);
                    let twin = twin.and_then(|(member, event)| self.cached_step(member, event));
                    let Some(twin) = twin else { continue };
                    let outcome = self.step_digests_under(*step, renaming);
                    assert!(
                        outcome == self.step_digests_under(twin, 0),
                        "names decide what {event:?} does to {:?}",
                        self.member(*member).member
                    );
                    compared += 1;
                }
            }
        }
        compared
    }

    /// The member and the event with their node ids permuted by `renaming`; `None` unless both are already interned.
    fn with_permuted_ids(
        &self,
        member: u32,
        event: Event,
        renaming: usize,
        menu: &[PermutationDigests],
    ) -> Option<(u32, Event)> {
        let member =
            self.members.find_id(self.member(member).digests.under_permutation(renaming))?;
        let event = match event {
            Event::Deliver(message) => {
                let digest = self.message(message).digests.under_permutation(renaming);
                Event::Deliver(self.messages.find_id(digest)?)
            }
            Event::Change(request) => {
                let digest = menu[usize::from(request)].under_permutation(renaming);
                let at = menu.iter().position(|digests| digests.unpermuted_digest() == digest)?;
                Event::Change(u8::try_from(at).expect("menus are short"))
            }
            Event::TimeOut
            | Event::Propose
            | Event::Flush(_)
            | Event::Crash(_)
            | Event::Tear
            | Event::Corrupt { .. } => event,
        };
        Some((member, event))
    }

    /// The digests of a step's resulting member state and sent messages, with node ids permuted by `renaming`.
    fn step_digests_under(&self, step: u32, renaming: usize) -> (u64, Vec<u64>) {
        let step = self.step(step);
        let sent =
            step.sent.iter().map(|sent| self.message(*sent).digests.under_permutation(renaming));
        let mut sent: Vec<u64> = sent.collect();
        // Sort before comparing: messages in flight are unordered.
        sent.sort_unstable();
        (self.member(step.member).digests.under_permutation(renaming), sent)
    }

    fn assert_same_behaviour(&self, known: &Member, aliases: &[&(u32, Member)]) {
        let inputs = self.inputs_of(known);
        for (_, member) in aliases {
            assert_eq!(self.inputs_of(member).len(), inputs.len(), "{known:?}\n{member:?}");
        }
        for input in inputs {
            let future = |member: &Member| {
                let outcome = catch_panic(|| member.after_input(&input, self.setup)).ok()?;
                // Sort before comparing: messages in flight are unordered.
                let mut sent: Vec<_> = outcome.sent.iter().map(|s| format!("{s:?}")).collect();
                sent.sort();
                Some((self.canonical_digests(&outcome.member), sent))
            };
            let expected = future(known);
            for (_, member) in aliases {
                assert!(
                    future(member) == expected,
                    "two members of one form differ after {input:?}:\n{known:?}\n{member:?}"
                );
            }
        }
    }

    fn inputs_of(&self, member: &Member) -> Vec<Input> {
        let mut inputs = vec![Input::TimeOut];
        let raft = &member.raft;
        if raft.is_leader() && !raft.wants_first_entry() {
            inputs.push(Input::Propose);
            inputs.extend(self.menu.iter().cloned().map(Input::Change));
        }
        inputs.extend((1..=member.unsynced.len()).map(Input::Flush));
        inputs.extend((0..=member.unsynced.len()).map(Input::Crash));
        let messages = u32::try_from(self.messages.len()).expect("fewer than four billion");
        let for_it = (0..messages).filter(|number| self.message(*number).to == raft.node());
        inputs.extend(for_it.map(|number| self.input(Event::Deliver(number))));
        inputs
    }
}
