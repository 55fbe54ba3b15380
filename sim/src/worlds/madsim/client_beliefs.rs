//! Compares what each instance of the client library believes with the truth, after each of its turns.
//!
//! The truth is the committed log, the leaders of all terms and true time. The gateways' clients are checked too.
//! Next: `client::beliefs` for what is reported, `clients` for the calls that are aimed at retries.

use super::world::{SharedWorld, World};
use crate::checkers::oracle::Rule;
use crate::checkers::oracle::replay::blocks;
use crate::history::{CommittedEntry, CommittedLog};
use crate::worlds::lockstep::clock::EPOCH_US;
use crate::worlds::real_nodes::lock;
use client::beliefs::{Beliefs, BlockBelief, LeaseBelief, Observer, SessionBelief, observe};
use engine::ids::{LogIndex, Sequence, SessionId, Term};
use engine::record::EntryKind;
use engine::session::block::{Block, BlockKind};
use madsim::task::NodeId as Host;
use madsim_tokio::sync::Notify;
use queues::Command;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// By how much a node's reading of its clock may be older than its answer.
const TURN_US_MAX: u64 = 2_000;

/// Tells the tasks of a host when one of its clients begins to retry.
#[derive(Clone, Default, Debug)]
pub(super) struct Retries(Arc<Mutex<BTreeMap<Host, Arc<Notify>>>>);

impl Retries {
    pub(super) fn of_this_host(&self) -> Arc<Notify> {
        lock(&self.0).entry(madsim::plugin::node()).or_default().clone()
    }
}

/// Checks all clients of this run. Its nodes must be observed, and form one cluster.
pub(super) fn check_from_now_on(shared: &SharedWorld) -> Retries {
    let (retries, shared) = (Retries::default(), shared.clone());
    let skew_us = {
        let world = shared.lock();
        let skews_us = world.machines.iter().map(|it| it.clock.wall_ahead_us(0).unsigned_abs());
        skews_us
            .max()
            .filter(|_| !world.scenario.has_clock_faults() && world.time_servers.are_all_healthy())
    };
    let (clients, sessions) = Default::default();
    observe(Box::new(Checker { shared, retries: retries.clone(), skew_us, clients, sessions }));
    retries
}

struct Checker {
    shared: SharedWorld,
    retries: Retries,
    /// The largest error of a node's wall clock at the start; `None` with clock faults or faulty time servers.
    skew_us: Option<u64>,
    clients: BTreeMap<u64, LastTurn>,
    sessions: Sessions,
}

#[derive(Clone, Copy, Default)]
struct LastTurn {
    term: Term,
    view: (Term, LogIndex),
    is_retrying: bool,
}

/// The sessions as the committed log has them.
#[derive(Default)]
struct Sessions {
    entries_read: usize,
    by_id: BTreeMap<SessionId, SessionTruth>,
}

#[derive(Default)]
struct SessionTruth {
    owner: Option<u64>,
    /// How many commands the log has without a gap. No others can have been applied.
    unbroken: u64,
    /// The highest sequence number in the log.
    highest: u64,
}

/// Returns from a check with the formatted explanation, unless the condition holds.
macro_rules! require {
    ($condition:expr, $($explanation:tt)+) => {
        let holds = $condition;
        if !holds {
            return Err(format!($($explanation)+));
        }
    };
}

impl Observer for Checker {
    fn on_turn(&mut self, it: &Beliefs<'_>) {
        let is_retrying = is_retrying(it);
        let turn = LastTurn { term: it.term, view: it.view, is_retrying };
        let last = self.clients.insert(it.client, turn).unwrap_or_default();
        if is_retrying && !last.is_retrying {
            self.retries.of_this_host().notify_waiters();
        }
        let world = &mut *self.shared.lock();
        self.sessions.catch_up(world.committed.log());
        let result = check_leader(world, it, last)
            .and_then(|()| check_published(it))
            .and_then(|()| check_deadlines(it))
            .and_then(|()| check_time(world, it, self.skew_us))
            .and_then(|()| {
                let Some(session) = &it.session else { return Ok(()) };
                check_window(it, session).and_then(|()| self.sessions.check(it.client, session))
            });
        if let Err(why) = result {
            world.report_violation(Rule::Beliefs, format!("a client {why}"));
        }
    }

    fn on_lease(&mut self, lease: &LeaseBelief) {
        let world = &mut *self.shared.lock();
        if let Err(why) = check_lease(world, lease) {
            world.report_violation(Rule::Beliefs, format!("a worker {why}"));
        }
    }
}

fn is_retrying(it: &Beliefs<'_>) -> bool {
    let is_repeated =
        |it: &BlockBelief<'_>| it.bytes.is_some() && it.transmissions > u32::from(it.is_in_flight);
    it.is_paused || it.session.iter().flat_map(|it| &it.blocks).any(is_repeated)
}

/// A view names the true leader of its term. Apart from views, a client follows hints, which may be wrong.
fn check_leader(world: &World, it: &Beliefs<'_>, last: LastTurn) -> Result<(), String> {
    let (term, view) = (it.term, it.view);
    require!(term >= last.term, "goes back from term {} to {term}", last.term);
    require!(view >= last.view, "goes back from the view {:?} to {view:?}", last.view);
    require!(term >= view.0, "is in term {term}, and has a view of term {}", view.0);
    let truth = world.leaders.of_term(view.0);
    require!(
        it.view_leader.is_none_or(|leader| Some(leader) == truth),
        "takes {:?} for the leader of term {}, which is {truth:?}",
        it.view_leader,
        view.0
    );
    Ok(())
}

/// What the handles are told equals its source. Only the leader may lag, since a mere hint or refusal is not published.
fn check_published(it: &Beliefs<'_>) -> Result<(), String> {
    require!(it.published.term == it.term, "reports term {} in {}", it.published.term, it.term);
    for member in &it.published.nodes {
        require!(
            member.connected == it.connected.contains(&member.node),
            "reports {member:?}, and is connected to {:?}",
            it.connected
        );
    }
    Ok(())
}

fn check_deadlines(it: &Beliefs<'_>) -> Result<(), String> {
    let Some(deadline) = it.first_deadline else { return Ok(()) };
    require!(deadline > it.now, "keeps a call {:?} after its deadline", it.now - deadline);
    require!(
        it.next_overdue.is_some_and(|at| at <= deadline),
        "has no timer for a call whose deadline is in {:?}",
        deadline - it.now
    );
    Ok(())
}

/// The cluster's time is as wrong as the nodes' wall clocks until a time server has answered.
fn check_time(world: &World, it: &Beliefs<'_>, skew_us: Option<u64>) -> Result<(), String> {
    let Some((claim, skew_us)) = it.time.zip(skew_us) else { return Ok(()) };
    let (truth_us, slack_us) = (EPOCH_US + world.now_us(), skew_us + TURN_US_MAX);
    require!(
        (claim.earliest.0 - slack_us..=claim.latest.0 + slack_us).contains(&truth_us),
        "takes the time to be within {claim:?}, and it is {truth_us} ± {slack_us} us"
    );
    Ok(())
}

/// The blocks cover the window without a gap, and what would be sent says the same as the window.
fn check_window(it: &Beliefs<'_>, session: &SessionBelief<'_>) -> Result<(), String> {
    let SessionBelief { id, acked_below, next, sent, blocks } = session;
    let len = next.0 - acked_below.0;
    require!(len <= it.window_max as u64, "has {len} commands in a window of {}", it.window_max);
    let mut expected = *acked_below;
    for (at, block) in blocks.iter().enumerate() {
        let BlockBelief { first, count, is_in_flight, .. } = *block;
        require!(first == expected, "has a block from {first} where {expected} is next");
        expected = Sequence(first.0 + count);
        let Some(bytes) = block.bytes else { continue };
        require!(is_in_flight || at >= *sent, "will not send the unanswered block from {first}");
        require!(it.has_target || !is_in_flight, "awaits an answer on no connection");
        let says_the_same = Block::parse(bytes).is_ok_and(|it| {
            (it.session, it.first_sequence, it.len() as u64) == (*id, first, count)
                && it.acked_below <= *acked_below
        });
        require!(says_the_same, "has encoded the block from {first} with other numbers");
    }
    require!(expected == *next, "has blocks up to {expected}, and will use {next} next");
    Ok(())
}

impl Sessions {
    fn catch_up(&mut self, log: &CommittedLog) {
        for block in log.entries().iter().skip(self.entries_read).flat_map(blocks_of) {
            let session = self.by_id.entry(block.session).or_default();
            let last = block.first_sequence.0 + block.len() as u64 - 1;
            session.highest = session.highest.max(last);
            if block.first_sequence.0 <= session.unbroken + 1 {
                session.unbroken = session.unbroken.max(last);
            }
        }
        self.entries_read = log.entries().len();
    }

    fn check(&mut self, client: u64, session: &SessionBelief<'_>) -> Result<(), String> {
        let SessionBelief { id, acked_below, next, blocks, .. } = session;
        let SessionTruth { owner, unbroken, highest } = self.by_id.entry(*id).or_default();
        require!(*owner.get_or_insert(client) == client, "shares session {id} with another");
        let answered = blocks.iter().rfind(|it| it.bytes.is_none());
        let answered = answered.map_or(acked_below.0, |it| it.first.0 + it.count) - 1;
        require!(
            answered <= *unbroken,
            "takes command {answered} of session {id} for applied, and the log has {unbroken}"
        );
        // After an expiry, a command that was never sent is repeated in the next session.
        let unsent = blocks.iter().find(|it| it.transmissions == 0).map_or(*next, |it| it.first);
        require!(
            unsent.0 > *highest,
            "takes command {unsent} of session {id} for unsent, and the log has {highest}"
        );
        Ok(())
    }
}

fn blocks_of(entry: &CommittedEntry) -> impl Iterator<Item = Block<'_>> {
    let payload = if entry.kind == EntryKind::Commands { &entry.payload[..] } else { &[] };
    blocks(payload).flatten().map(|it| it.2).filter(|it| it.kind == BlockKind::Commands)
}

/// The cluster has granted the lease after the worker began to count, and for at least as long, whatever the clocks.
fn check_lease(world: &World, it: &LeaseBelief) -> Result<(), String> {
    let LeaseBelief { lease, since, duration, leased_until } = it;
    let since_us = world.now_us().saturating_sub(since.elapsed().as_micros() as u64 + 1);
    let earlier = world.applied_us.partition_point(|at_us| *at_us < since_us);
    let (later, millis) =
        (&world.committed.log().entries()[earlier..], duration.as_millis() as u64);
    let is_extension = |(_, bytes)| {
        matches!(Command::decode(bytes), Ok(Command::Extend { held, lease_millis, .. })
            if held.contains(lease) && lease_millis >= millis)
    };
    let is_granted = match leased_until {
        Some(until) => later.first().is_some_and(|it| it.stamp.millis() + millis <= until.millis()),
        None => later.iter().flat_map(blocks_of).flat_map(|it| it.commands()).any(is_extension),
    };
    require!(
        is_granted,
        "counts on {lease:?} for {duration:?} from {since_us} us, after its grant"
    );
    Ok(())
}
