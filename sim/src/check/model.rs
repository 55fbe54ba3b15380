//! The model's transition relation: the possible successors of each state.
//!
//! Everything that the network, the disks and the clocks may do is an action. Messages are lost only when they are
//! sent, which is indistinguishable from losing them later. So every message in flight matters, and the bound on them
//! bounds concurrency.
//! Never looks into the engine: members are stepped by `catalog`.
//! Next: `properties` for what must hold.

use super::Bounds;
use super::catalog::{Catalog, Event, MemberEntry, MemoisedStep, MessageEntry};
use super::form::MEMBERS_MAX;
use super::member::{Evidence, Member, MemberConfig, MemberSummary};
use super::profile::RecoveryBounds;
use super::properties::{self, CoverageFlags, Witness};
use super::state::{History, IN_FLIGHT_MAX, Network, State, TERMS_MAX, ViolatedProperty};
use engine::ids::NodeId;
use engine::raft::{Body, Change, ChangeRequest, Leave, Step as ChangeStep};
use stateright::{Model, Property};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// State shared between the search threads and their caller.
pub(super) struct SharedSearchState {
    pub(super) catalog: Catalog,
    pub(super) witnesses: CoverageFlags,
    /// The number of states visited so far.
    pub(super) visited: AtomicUsize,
    /// Set to stop the search early.
    pub(super) is_stopped: AtomicBool,
}

/// The model of one Raft group, limited by `bounds`.
pub(super) struct RaftGroupModel {
    pub(super) bounds: Bounds,
    pub(super) recovery: RecoveryBounds,
    pub(super) shared: Arc<SharedSearchState>,
}

/// One transition of the model: an event at one member, and which of the resulting messages are lost.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Action {
    /// The zero-based index of the member that takes the step.
    pub(super) at: u8,
    pub(super) event: Event,
    /// Whether a copy of the delivered message stays in flight.
    pub(super) is_duplicated: bool,
    /// One bit for each message that the step sends, set if it is not lost.
    pub(super) kept: u8,
    /// The id of the event's memoised result in the `Catalog`.
    pub(super) step: u32,
}

/// The possible membership change requests: remove any one or two members. If the bounds allow a second request, also
/// the removals that stay in the joint configuration, and the requests that leave or cancel it.
fn possible_change_requests(bounds: &Bounds) -> Vec<ChangeRequest> {
    if bounds.changes == 0 {
        return Vec::new();
    }
    let nodes = || (1..=u64::from(bounds.members)).map(NodeId);
    let pairs = nodes().flat_map(|one| {
        nodes().filter(move |other| *other > one).map(move |other| vec![one, other])
    });
    let departing: Vec<Vec<NodeId>> = nodes().map(|node| vec![node]).chain(pairs).collect();
    let remove = |leave| {
        let steps = |nodes: &Vec<NodeId>| nodes.iter().copied().map(ChangeStep::Remove).collect();
        let change = move |steps| ChangeRequest::Change(Change { steps, leave });
        departing.iter().map(steps).map(change)
    };
    let mut menu: Vec<ChangeRequest> = remove(Leave::Automatic).collect();
    if bounds.changes > 1 {
        menu.extend(remove(Leave::Explicit));
        menu.extend([ChangeRequest::Leave, ChangeRequest::Cancel]);
    }
    menu
}

impl RaftGroupModel {
    /// # Panics
    /// If the bounds exceed the fixed capacities of a `State`.
    pub(super) fn new(bounds: Bounds, keeps_aliases: bool) -> Self {
        assert!((1..=MEMBERS_MAX).contains(&usize::from(bounds.members)));
        assert!((1..=TERMS_MAX).contains(&usize::from(bounds.terms)));
        assert!(usize::from(bounds.in_flight) <= IN_FLIGHT_MAX);
        let setup = MemberConfig {
            members: usize::from(bounds.members),
            is_flushed_at_once: bounds.unsynced == 0,
            window: u64::from(bounds.window),
        };
        let shared = SharedSearchState {
            catalog: Catalog::new(setup, possible_change_requests(&bounds), keeps_aliases),
            witnesses: CoverageFlags::default(),
            visited: AtomicUsize::new(0),
            is_stopped: AtomicBool::new(false),
        };
        Self { bounds, recovery: RecoveryBounds::default(), shared: Arc::new(shared) }
    }

    /// The state of a new group, before any election.
    fn new_group_state(&self) -> State {
        let catalog = &self.shared.catalog;
        let members = self.members_count();
        let mut numbers = [0; MEMBERS_MAX];
        for (at, number) in numbers.iter_mut().enumerate().take(members) {
            *number = catalog.add_member(Member::new(at as u64 + 1, catalog.setup));
        }
        let mut state = State {
            members: numbers,
            network: Network::default(),
            history: History::default(),
            crashes_left: self.bounds.crashes,
            corruptions_left: self.recovery.corruptions,
            duplicates_left: self.bounds.duplicates,
            proposals_left: self.bounds.proposals,
            changes_left: self.bounds.changes,
            broken: None,
            fingerprint: 0,
        };
        state.update_fingerprint(catalog, members);
        state
    }

    /// `state` after `leader` was elected by `voter` alone and then isolated, so that only it has the entries of its
    /// term. If two messages may be in flight, its vote request to the third member remains in flight.
    fn with_isolated_leader(&self, state: &State, leader: u64, voter: u64) -> State {
        let mut state = state.clone();
        state.network = Network::default();
        while self.summary(&state, leader).is_leader {
            self.apply_event(&mut state, leader, Event::TimeOut);
        }
        // Time the voter out so that it forgets the previous leader; drop the messages that it then sends.
        self.apply_event(&mut state, voter, Event::TimeOut);
        let is_roomy = self.bounds.in_flight > 1;
        // Retry the election: a first attempt may fail and only teach the candidate a newer term.
        for _ in 0..3 {
            let mut waiting = VecDeque::from([(leader, Event::TimeOut)]);
            while let Some((node, event)) = waiting.pop_front() {
                for number in self.apply_event(&mut state, node, event) {
                    let MessageEntry { to, message, .. } = self.shared.catalog.message(number);
                    if [leader, voter].contains(&to.0) {
                        waiting.push_back((to.0, Event::Deliver(number)));
                    } else if matches!(message.body, Body::VoteRequest { .. }) && is_roomy {
                        state.network.add(number);
                    }
                }
                let unsynced = self.summary(&state, node).unsynced;
                if unsynced > 0 {
                    waiting.push_front((node, Event::Flush(unsynced)));
                }
                if self.summary(&state, leader).is_leader {
                    self.flush(&mut state, leader);
                    return state;
                }
            }
        }
        panic!("the candidate was not elected within three campaigns");
    }

    fn flush(&self, state: &mut State, node: u64) {
        let unsynced = self.summary(state, node).unsynced;
        if unsynced > 0 {
            self.apply_event(state, node, Event::Flush(unsynced));
        }
    }

    /// Applies `event` to `node`, and returns the messages that it sends.
    fn apply_event(&self, state: &mut State, node: u64, event: Event) -> Vec<u32> {
        let member = &mut state.members[node as usize - 1];
        let step = self.step(self.shared.catalog.step_id(*member, event));
        let before = &self.member_entry(*member).summary;
        *member = step.member;
        let observed = state.history.observe(before, &self.member_entry(step.member).summary);
        observed.expect("one campaign at a time breaks nothing");
        step.sent.clone()
    }

    fn summary(&self, state: &State, node: u64) -> &MemberSummary {
        &self.member_entry(state.members[node as usize - 1]).summary
    }

    fn members_count(&self) -> usize {
        usize::from(self.bounds.members)
    }

    pub(super) fn member_entry(&self, number: u32) -> &MemberEntry {
        self.shared.catalog.member(number)
    }

    pub(super) fn step(&self, number: u32) -> &MemoisedStep {
        self.shared.catalog.step(number)
    }

    /// The summary of each member, which the properties inspect.
    pub(super) fn summaries(&self, state: &State) -> Vec<&MemberSummary> {
        let members = &state.members[..self.members_count()];
        members.iter().map(|number| &self.member_entry(*number).summary).collect()
    }

    /// The events other than deliveries that are possible at a member.
    fn possible_local_events(
        &self,
        state: &State,
        summary: &MemberSummary,
    ) -> impl Iterator<Item = Event> + use<> {
        // No timeout may start an election beyond the term bound, or make a disk count as stalled (the simulations
        // cover that).
        let is_in_bounds = summary.is_leader || summary.term < self.bounds.terms;
        let may_time_out = is_in_bounds && !summary.is_disk_late;
        let may_propose = summary.is_leader && state.proposals_left > 0;
        let flushes = 1..=summary.unsynced;
        let crashes = if state.crashes_left > 0 { 0..summary.unsynced + 1 } else { 0..0 };
        let may_change = summary.is_leader && state.changes_left > 0;
        let requests = if may_change { self.shared.catalog.menu.len() as u8 } else { 0 };
        let time_out = may_time_out.then_some(Event::TimeOut);
        let propose = may_propose.then_some(Event::Propose);
        time_out
            .into_iter()
            .chain(propose)
            .chain((0..requests).map(Event::Change))
            .chain(flushes.map(Event::Flush))
            .chain(crashes.map(Event::Crash))
    }

    /// The torn writes and corruptions that are possible at a member. A last write may be corrupt only while another
    /// member has its last entry, because recovery cannot tell it from a torn one.
    fn possible_disk_faults(&self, state: &State, at: usize) -> Vec<Event> {
        if state.corruptions_left == 0 {
            return Vec::new();
        }
        let summaries = self.summaries(state);
        let disk = summaries[at].disk.as_slice();
        let copies = summaries.iter().filter(|it| it.disk.as_slice().starts_with(disk)).count();
        let kinds = Evidence::ALL.into_iter().filter(|it| *it == Evidence::Durable || copies > 1);
        let corruptions = kinds.flat_map(|evidence| {
            (0..disk.len() as u8).map(move |kept| Event::Corrupt { kept, evidence })
        });
        corruptions.chain(summaries[at].may_tear.then_some(Event::Tear)).collect()
    }

    /// Adds the transitions for an event: one for each subset of the resulting messages that may be delivered.
    fn add_actions(
        &self,
        state: &State,
        at: u8,
        event: Event,
        is_duplicated: bool,
        actions: &mut Vec<Action>,
    ) {
        let member = state.members[usize::from(at)];
        let number = self.shared.catalog.step_id(member, event);
        let step = self.step(number);
        if step.panic.is_none() {
            let summary = &self.member_entry(step.member).summary;
            // The target of a leadership transfer campaigns without a timeout, and so may exceed the bounds.
            if summary.unsynced > self.bounds.unsynced || summary.term > self.bounds.terms {
                return;
            }
            // Skip a delivery without effect: it is equivalent to losing the message.
            if step.member == member && step.sent.is_empty() {
                return;
            }
        }
        let is_removed = matches!(event, Event::Deliver(_)) && !is_duplicated;
        let in_flight = state.network.as_slice().len() - usize::from(is_removed);
        let room = u32::from(self.bounds.in_flight).saturating_sub(in_flight as u32);
        for kept in 0..1_u32 << step.sent.len() {
            let changes_nothing = kept == 0 && step.member == member && step.panic.is_none();
            if kept.count_ones() <= room && !changes_nothing {
                let kept = u8::try_from(kept).expect("at most one or two messages to each");
                actions.push(Action { at, event, is_duplicated, kept, step: number });
            }
        }
    }

    fn observe(&self, state: &State, action: &Action, step: &MemoisedStep, next: &State) {
        let before = &self.member_entry(state.members[usize::from(action.at)]).summary;
        let after = &self.member_entry(step.member).summary;
        let witnesses = &self.shared.witnesses;
        witnesses.observe(before, after);
        witnesses.mark_reached_if(step.is_truncated, Witness::Overwritten);
        witnesses.mark_reached_if(step.is_fetched, Witness::Fetched);
        witnesses.mark_reached_if(action.is_duplicated, Witness::Duplicated);
        match action.event {
            Event::Crash(kept) => {
                witnesses.mark_reached_if(after.last_index < before.last_index, Witness::TailLost);
                witnesses.mark_reached_if(kept > 0 && kept < before.unsynced, Witness::TornApart);
            }
            Event::Flush(_) => {
                // The log in memory is shorter than the durable log, or diverges from it.
                let is_late = !after.log.as_slice().starts_with(after.disk.as_slice());
                witnesses.mark_reached_if(is_late, Witness::LateCompletion);
            }
            Event::Deliver(_)
            | Event::TimeOut
            | Event::Propose
            | Event::Change(_)
            | Event::Tear
            | Event::Corrupt { .. } => {}
        }
        let leaders = || self.summaries(next).iter().filter(|s| s.is_leader).count();
        witnesses.mark_reached_if(after.is_leader && leaders() > 1, Witness::TwoLeaders);
    }
}

impl Model for RaftGroupModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = self.new_group_state();
        for term in 1..=self.bounds.feuds {
            let leader = if term == 2 || term == 3 { 3 } else { 1 };
            state = self.with_isolated_leader(&state, leader, 2);
            if term == 1 {
                // An extra entry makes the first leader's log the longest, but not the most up to date (Raft §5.4.1).
                self.apply_event(&mut state, leader, Event::Propose);
                self.flush(&mut state, leader);
            }
        }
        state.update_fingerprint(&self.shared.catalog, self.members_count());
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.shared.is_stopped.load(Ordering::Relaxed) {
            return;
        }
        // Count the state here: the checker calls this once per state, after checking the properties.
        self.shared.visited.fetch_add(1, Ordering::Relaxed);
        let is_elected = |it: &&MemberSummary| it.is_leader && it.term > self.bounds.feuds;
        if state.broken.is_some()
            || self.recovery.ends_at_election && self.summaries(state).iter().any(is_elected)
        {
            return;
        }
        for at in 0..self.bounds.members {
            let summary = &self.member_entry(state.members[usize::from(at)]).summary;
            let faults = self.possible_disk_faults(state, usize::from(at));
            for event in self.possible_local_events(state, summary).chain(faults) {
                self.add_actions(state, at, event, false, actions);
            }
        }
        let mut previous = None;
        for number in state.network.as_slice() {
            if previous.replace(number) == Some(number) {
                continue;
            }
            let to = self.shared.catalog.message(*number).to;
            let at = u8::try_from(to.0 - 1).expect("one of a few members");
            self.add_actions(state, at, Event::Deliver(*number), false, actions);
            if state.duplicates_left > 0 {
                self.add_actions(state, at, Event::Deliver(*number), true, actions);
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let step = self.step(action.step);
        let mut next = state.clone();
        let member = &mut next.members[usize::from(action.at)];
        let before = &self.member_entry(*member).summary;
        *member = step.member;
        match action.event {
            Event::Deliver(_) if action.is_duplicated => next.duplicates_left -= 1,
            Event::Deliver(message) => next.network.remove(message),
            Event::Propose => next.proposals_left -= 1,
            Event::Change(_) => next.changes_left -= 1,
            Event::Crash(_) => next.crashes_left -= 1,
            Event::Tear | Event::Corrupt { .. } => next.corruptions_left -= 1,
            Event::TimeOut | Event::Flush(_) => {}
        }
        for (bit, message) in step.sent.iter().enumerate() {
            if action.kept >> bit & 1 == 1 {
                next.network.add(*message);
            }
        }
        next.broken = match &step.panic {
            Some(_) => Some(ViolatedProperty::Invariant),
            None => next.history.observe(before, &self.member_entry(step.member).summary).err(),
        };
        next.update_fingerprint(&self.shared.catalog, self.members_count());
        self.observe(state, &action, step, &next);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all()
    }
}
