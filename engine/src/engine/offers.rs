//! Offers: a waiting consumer gets its message with the commit that stores it.
//!
//! A consumer leaves the block of its receive with its watch. When a batch foretells a message, the leader adds that
//! block to the batch, and wakes the watch at once. The consumer then proposes the block, as after any wake-up, which
//! *confirms* the offer: it gets the response of the entry that is already in flight. No response leaves without that
//! sign of life, so the leader can undo an offer that nobody confirms.
//!
//! The log holds only ordinary blocks, and a new leader needs to know nothing: the session applies the block once.
//! Next: `read` for watches, `propose` for the batch.

use super::{Effect, Effects, Engine};
use crate::access::Who;
use crate::api::{Request, Response, Token};
use crate::ids::{LogIndex, Sequence, SessionId};
use crate::limits::WAITING_BLOCK_BYTES_MAX;
use crate::limits::bounds::network::{FORETOLD_MAX, OFFER_MICROS_MAX};
use crate::probes;
use crate::session::Verdict;
use crate::session::block::{self, Block, BlockBuilder, BlockKind};
use crate::state_machine::unstable::Capabilities;
use crate::state_machine::{StateMachine, WatchOutcome};
use crate::time::{Micros, Now};
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

/// How long batches are searched after the last wait would have ended.
const FORETELLING_TIME: Micros = Micros::from_secs(1);

/// A block of one command that waits with a watch.
#[derive(Clone, Debug)]
pub(super) struct WaitingBlock {
    /// `None` if the driver authorises nothing.
    who: Option<Who>,
    pub(super) bytes: Bytes,
}

#[derive(Debug)]
struct Offer {
    session: SessionId,
    sequence: Sequence,
    command: Bytes,
    lapses_at: Micros,
    /// Whether this block applied the command. If an earlier transmission did, its consumer may have the reply.
    is_first: bool,
}

#[derive(Default, Debug)]
pub(super) struct Offers {
    /// By the number of their block among the proposals, and so in the order of lapsing.
    unconfirmed: BTreeMap<u64, Offer>,
    by_session: BTreeMap<SessionId, u64>,
    /// The watches whose blocks were offered in this turn.
    woken: Vec<Token>,
    /// For wake-up keys without a watcher: the entry that foretells an item.
    expected: BTreeMap<u64, LogIndex>,
    foretells_until: Micros,
}

impl Offers {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.unconfirmed.is_empty()
    }

    /// On loss of leadership. What is never confirmed stays leased, like any receive whose consumer has gone.
    pub(super) fn abandon(&mut self) {
        *self = Self { woken: core::mem::take(&mut self.woken), ..Self::default() };
    }

    pub(super) fn answer_woken<R>(&mut self, effects: &mut Vec<Effect<R>>) {
        let ready = |token| Effect::Respond { token, response: Response::Ready };
        effects.extend(self.woken.drain(..).map(ready));
    }

    fn number_of(&self, block: &Block<'_>) -> Option<u64> {
        let number = *self.by_session.get(&block.session)?;
        let is_same = block.kind == BlockKind::Commands
            && self.unconfirmed[&number].sequence == block.first_sequence;
        is_same.then_some(number)
    }

    fn remove(&mut self, number: u64) -> Offer {
        let offer = self.unconfirmed.remove(&number).expect("the caller has found it");
        self.by_session.remove(&offer.session);
        offer
    }
}

impl<S: StateMachine> Engine<S> {
    /// Serves [`Request::ProposeWhenReady`]. A block that need not or may not wait is an ordinary proposal.
    pub(super) fn propose_when_ready(
        &mut self,
        now: Now,
        who: Option<Who>,
        (token, block, until): (Token, Bytes, Micros),
        effects: &mut Effects<S>,
    ) {
        if self.start_waiting(now, who, token, &block, until).is_some() {
            return;
        }
        match who {
            Some(who) => self.request_of(now, who, (token, Request::Propose(block)), effects),
            None => self.on_request(now, Who::Anybody, token, Request::Propose(block), effects),
        }
    }

    fn start_waiting(
        &mut self,
        now: Now,
        who: Option<Who>,
        token: Token,
        bytes: &Bytes,
        until: Micros,
    ) -> Option<()> {
        self.admit(now, &Request::Propose(Bytes::new())).ok()?;
        let block = Block::parse(bytes).ok();
        let block = block.filter(|it| it.len() == 1 && bytes.len() <= WAITING_BLOCK_BYTES_MAX)?;
        let (_, command) = block.commands().next()?;
        self.offers.foretells_until = self.offers.foretells_until.max(until + FORETELLING_TIME);
        let (query, time_max) = self.machine.offering()?.watch_for(command, self.log_time(now))?;
        let WatchOutcome::Wait(key) = self.machine.watch(&query) else { return None };
        // It would follow that entry into the log sooner than a wake-up could bring it there.
        if self.offers.expected.remove(&key).is_some_and(|index| index > self.applied_index) {
            return None;
        }
        let caller = who.unwrap_or(Who::Anybody);
        self.check(caller, |user| self.machine.authorise_command(user, command)).ok()?;
        self.check_watch_limits().ok()?;
        let until = time_max.map_or(until, |it| until.min(now.monotonic + it));
        // Copy, so that these few bytes do not keep the whole receive buffer alive.
        let block = WaitingBlock { who, bytes: Bytes::copy_from_slice(bytes) };
        self.reads.add_waiting_block(token, key, until, query.into(), block);
        Some(())
    }

    /// Adds to the open batch the waiting blocks for which it has items. The others are woken when it is applied.
    #[inline]
    pub(super) fn add_offers(&mut self, now: Now) {
        // During a leadership transfer nobody could undo an offer.
        if now.monotonic >= self.offers.foretells_until || self.check_may_append().is_err() {
            return;
        }
        let Some(machine) = self.machine.offering() else { return };
        let (mut keys, commands) = (Vec::new(), block::commands_in_payload(self.proposals.batch()));
        let work = commands.take(FORETOLD_MAX.get()).map(|it| machine.foretell(it, &mut keys));
        let work = work.sum();
        FORETOLD_MAX.note(keys.len());
        self.charge_bounded_work(work);
        self.offers.expected.retain(|_, index| *index > self.applied_index);
        for key in keys {
            match self.reads.first_in_line(key) {
                Some((token, Some(waiting))) => _ = self.offer(now, token, &waiting),
                Some((_, None)) => {}
                None => _ = self.offers.expected.insert(key, self.raft.next_index()),
            }
        }
    }

    fn offer(&mut self, now: Now, token: Token, waiting: &WaitingBlock) -> Option<()> {
        let WaitingBlock { who, bytes } = waiting;
        let block = Block::parse(bytes).ok()?;
        let (session, sequence) = (block.session, block.first_sequence);
        let cost = self.check_block(now, bytes).ok()?;
        if self.offers.by_session.contains_key(&session)
            || self.sessions.session(session).is_none()
            || who.is_some_and(|who| !self.is_block_allowed(who, bytes))
            || !self.proposals.has_room_for(bytes.len(), cost)
        {
            return None;
        }
        probes::RECEIVE_OFFERED.hit();
        let (command, lapses_at) = (
            bytes.slice_ref(block.commands().next()?.1),
            now.monotonic + Micros(OFFER_MICROS_MAX.get()),
        );
        let number = self.proposals.push(bytes, cost, None);
        let offer = Offer { session, sequence, command, lapses_at, is_first: false };
        self.offers.unconfirmed.insert(number, offer);
        self.offers.by_session.insert(session, number);
        self.reads.remove_watch(token);
        self.offers.woken.push(token);
        Some(())
    }

    /// Called before a block is applied, while there are offers.
    pub(super) fn note_applying(&mut self, block: &Block<'_>) {
        let Some(number) = self.offers.number_of(block) else { return };
        let expected = self.sessions.session(block.session).map(|it| it.expected());
        let offer = self.offers.unconfirmed.get_mut(&number).expect("just found");
        offer.is_first = expected == Some(offer.sequence);
    }

    /// If this proposal repeats an offered block, gives it that block's response and returns true.
    pub(super) fn confirm_offer(
        &mut self,
        token: Token,
        bytes: &[u8],
        effects: &mut Effects<S>,
    ) -> bool {
        let block = (bytes.len() <= WAITING_BLOCK_BYTES_MAX).then(|| Block::parse(bytes));
        let Some(Ok(block)) = block else { return false };
        let Some(number) = self.offers.number_of(&block) else { return false };
        let offer = self.offers.remove(number);
        if block.len() != 1 {
            return false;
        }
        if self.proposals.is_pending(number) {
            self.proposals.set_token(number, token);
            return true;
        }
        let Some(reply) = self.reply_to(&offer) else { return false };
        probes::OFFER_CONFIRMED_LATE.hit();
        let (index, results) = (self.applied_index, vec![Ok(reply)]);
        self.respond_to_block(
            token,
            Response::Applied { index, results, bodies: Vec::new() },
            effects,
        );
        true
    }

    fn reply_to(&self, offer: &Offer) -> Option<S::Reply> {
        match self.sessions.session(offer.session)?.check(offer.sequence) {
            Verdict::Replay(reply) => Some(reply),
            Verdict::Apply | Verdict::Refuse(_) => None,
        }
    }

    /// When the oldest offer lapses, if it can be undone by then.
    pub(super) fn offer_deadline(&self) -> Option<Micros> {
        let (number, offer) = self.offers.unconfirmed.first_key_value()?;
        (!self.proposals.is_pending(*number) && self.check_may_append().is_ok())
            .then_some(offer.lapses_at)
    }

    pub(super) fn undo_lapsed_offers(&mut self, now: Now) {
        while self.offer_deadline().is_some_and(|at| at <= now.monotonic) {
            let number = *self.offers.unconfirmed.keys().next().expect("it has a deadline");
            let offer = self.offers.remove(number);
            let reply = self.reply_to(&offer).filter(|_| offer.is_first);
            let undo = reply.and_then(|it| self.machine.offering()?.undo(&offer.command, &it));
            let Some(command) = undo else { continue };
            OFFER_MICROS_MAX.note_if(true);
            probes::OFFER_UNDONE.hit();
            self.charge_bounded_work(1);
            // The session forgets the reply in the same step, so a later confirmation cannot get it.
            let next = offer.sequence.next();
            let mut block = BlockBuilder::commands(offer.session, next, next);
            block.push(&command);
            self.add_to_batch(now, &block.finish(), 0, None);
        }
    }
}
