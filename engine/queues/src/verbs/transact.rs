//! Transactions: everything is checked first, and then everything is done. docs/internals/topics.md has the order of the
//! checks. Next: `route` and `publish` for messages to topics.

use super::route::Route;
use crate::protocol::operation::Settlement;
use crate::protocol::outcome::{Outcome, Published, Refusal};
use crate::protocol::reorder::queue_of_buffer;
use crate::protocol::response::RefusalCause;
use crate::protocol::transaction::{PutView, TransactionView};
use crate::state::queue::Queue;
use crate::state::{CommandPauseState, State};
use crate::store::message::{MessageState, Slot};
use crate::verbs::admit::Credit;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use engine::ids::Position;
use engine::limits::bounds::{COMMAND_WORK_MAX, ENTRY_WORK_MAX, FREED_PER_STEP_MAX};
use engine::limits::usage::LimitReached;
use engine::state_machine::CommandContext;

/// The route of a message to a topic.
type Routing = Option<Route>;

impl State {
    pub(crate) fn transact(
        &mut self,
        context: CommandContext,
        transaction: &TransactionView<'_>,
    ) -> Result<Outcome, RefusalCause> {
        let TransactionView { settle, put, once, results } = transaction;
        let steps = (settle.len() + put.len()) as u64;
        self.messages.work.charge_with_limit(steps, steps);
        if !self.free_purged_before_publish(put) {
            self.pausing = CommandPauseState::Paused;
            return Ok(Outcome::Done);
        }
        // No queue has the empty name, so these keys are apart from those of queues.
        let call = once.map(|call| self.queues.id_scope().hash_scoped(&call.0, ""));
        call.map_or(Ok(()), |call| self.refuse_if_already_applied(call))?;
        let settled = self.check_settlements(transaction)?;
        let removes = |at: &usize| {
            !self.legacy.output_may_duplicate_input()
                && matches!(settle[*at].2, Settlement::Acknowledge | Settlement::Remove)
        };
        let acknowledged = Vec::from_iter((0..settled.len()).filter(removes).map(|at| settled[at]));
        let mut work = 0;
        let routes: Result<Vec<_>, _> = (0..)
            .zip(put)
            .map(|(at, put)| self.check_put(put, &mut work).map_err(|it| (at, it)))
            .collect();
        self.messages
            .work
            .charge_with_limit(work.min(COMMAND_WORK_MAX.get()), COMMAND_WORK_MAX.get());
        let routes = match routes {
            Ok(routes) => routes,
            Err((_, refusal @ Refusal::TooMuchWork { .. })) => return Err(refusal.into()),
            Err((ordinal, refusal)) => return Ok(Outcome::PutRefused { ordinal, refusal }),
        };
        let leaves = |at: &usize| {
            removes(at)
                || !self.legacy.transaction_may_lose_output() && settle[*at].2 == Settlement::Reject
        };
        let inputs = Vec::from_iter((0..settled.len()).filter(leaves).map(|at| settled[at]));
        if let Some((ordinal, refusal)) = self.find_lost_output(&inputs, put, &routes) {
            return Ok(Outcome::PutRefused { ordinal, refusal });
        }
        let admitted = match work > 0 && ENTRY_WORK_MAX.is_exceeded_by(self.entry_work + work) {
            true => Err(Refusal::Busy.into()),
            false => self
                .admit_transaction(transaction, &routes, &acknowledged)
                .map_err(RefusalCause::Full),
        };
        // The consumer has done its part.
        admitted.inspect_err(|_| {
            acknowledged.iter().for_each(|slot| self.messages.excuse_delivery(*slot))
        })?;
        self.entry_work += work;
        let position = Position { index: context.index, offset: context.offset };
        self.place_next = position;
        let mut results = results.iter().peekable();
        for (at, &(name, lease, settlement)) in settle.iter().enumerate() {
            let queue = self.queues.find(name);
            self.settle_checked(queue, lease, settlement);
            if let Some((_, result)) = results.next_if(|it| it.0 as usize == at) {
                let job = (queue.expect("it had a lease"), settled[at]);
                self.store_result(context, job, &result.sending.sent);
            }
        }
        let published =
            put.iter().zip(&routes).map(|(put, routing)| self.put(context, put, routing)).collect();
        call.into_iter().for_each(|call| self.remember_result(call, position, 0));
        if !self.is_cleanup_done() {
            // Like a send, make up for the memory that was just taken.
            self.free_detached(FREED_PER_STEP_MAX.cap(work as usize));
        }
        Ok(Outcome::Committed(published))
    }

    /// An id outside the dedup window is a duplicate only while a copy exists, and purged copies do not count. So if such
    /// an id is published, all purged messages are freed first. Returns false if the command has to pause for that.
    fn free_purged_before_publish(&mut self, all: &[PutView<'_>]) -> bool {
        let is_in_doubt = |put: &PutView<'_>| {
            let topic = put.publish.as_ref().and_then(|_| self.queues.find_topic(put.to()));
            let known = topic.and_then(|topic| self.find_publication(topic, put.sending.sent.id()));
            known.is_some_and(|it| {
                self.messages.is_publication(it) && !self.messages[it].is_in_dedup_window()
            })
        };
        if self.detached.is_empty() || !all.iter().any(is_in_doubt) {
            return true;
        }
        let may_pause = self.pausing != CommandPauseState::Forbidden;
        self.free_detached(if may_pause { FREED_PER_STEP_MAX.get() } else { usize::MAX });
        self.detached.is_empty()
    }

    /// The messages that the transaction settles.
    fn check_settlements(&self, transaction: &TransactionView<'_>) -> Result<Vec<Slot>, Refusal> {
        let (mut seen, mut resumed) = (BTreeSet::new(), BTreeMap::new());
        // Leases that have ended count again if they are extended.
        let mut fits = |slot: Slot, how: Settlement| {
            if !how.is_extension() || self.messages[slot].state() == MessageState::Leased {
                return true;
            }
            let scopes = [None, Some(self.messages.tenant(slot))];
            let earlier = scopes.map(|scope| {
                let count = resumed.entry((self.messages[slot].queue, scope)).or_insert(0);
                core::mem::replace(count, *count + 1)
            });
            !self.exceeds_concurrency(slot, earlier)
        };
        let each =
            (0..).zip(&transaction.settle).map(|(ordinal, &(queue, lease, settlement))| match self
                .find_settled(self.queues.find(queue), lease, settlement)
            {
                Ok((slot, _)) if seen.insert(lease.position) && fits(slot, settlement) => Ok(slot),
                Ok(_) | Err(_) => Err(Refusal::LeaseLost { ordinal }),
            });
        each.collect()
    }

    /// A message that would not outlast the transaction, although its `inputs` leave their queues.
    fn find_lost_output(
        &self,
        inputs: &[Slot],
        puts: &[PutView<'_>],
        routes: &[Routing],
    ) -> Option<(u32, Refusal)> {
        if let Some(ordinal) = self.find_duplicate_of_input(inputs, puts, routes) {
            return Some((ordinal, Refusal::DuplicateOfInput));
        }
        inputs
            .first()
            .filter(|_| !self.legacy.transaction_may_lose_output() && !self.is_made_up)?;
        let at = puts.iter().zip(routes).position(|(put, route)| {
            let is_too_small = |queue: &Queue| queue.is_too_small_for(put.sending.sent.len);
            match route {
                Some(route) => self.is_lost_in_all_queues(route, is_too_small),
                None => self.queues.find(put.to()).is_some_and(|it| is_too_small(&self.queues[it])),
            }
        });
        Some((at? as u32, Refusal::NoRoom))
    }

    /// Whether a publish reaches queues, and all would drop it. An isolated subscriber never holds up a publisher.
    fn is_lost_in_all_queues(&self, route: &Route, drops: impl Fn(&Queue) -> bool) -> bool {
        !self.legacy.transaction_may_lose_output()
            && !self.queues[route.topic].routing.isolates_subscribers
            && route.queues().next().is_some()
            && route.queues().all(|it| drops(&self.queues[it]))
    }

    /// The first message that would be discarded as a duplicate of an acknowledged one, so that both would be gone.
    fn find_duplicate_of_input(
        &self,
        acknowledged: &[Slot],
        puts: &[PutView<'_>],
        routes: &[Routing],
    ) -> Option<u32> {
        acknowledged.first()?;
        let sent_at = |slot: &Slot| {
            self.messages
                .origin(*slot)
                .map_or_else(|| self.messages.position(*slot), |it| it.position)
        };
        let inputs = BTreeSet::from_iter(acknowledged.iter().map(sent_at));
        let at = puts.iter().zip(routes).position(|(PutView { sending, .. }, route)| {
            let topic = route.as_ref().map(|route| route.topic);
            self.find_duplicated(&sending.sent, sending.key(), topic)
                .is_some_and(|it| inputs.contains(&it))
        });
        at.map(|at| at as u32)
    }

    fn admit_transaction(
        &self,
        transaction: &TransactionView<'_>,
        routes: &[Routing],
        acknowledged: &[Slot],
    ) -> Result<(), Box<LimitReached>> {
        let admit = |credit: &Credit| {
            transaction.put.iter().zip(routes).try_for_each(|(PutView { sending, .. }, route)| {
                self.admit_message(&sending.sent, sending.key(), route.as_ref(), false, credit)
            })
        };
        admit(&Credit::NONE)
            .or_else(|_| admit(&self.credit_for(acknowledged, &transaction.put, routes)))?;
        transaction.once.map_or(Ok(()), |_| self.admit_call(false))
    }

    fn check_put(&self, put: &PutView<'_>, work: &mut u64) -> Result<Routing, Refusal> {
        self.check_tenant_of_new(&put.sending.sent, put.publish.is_some())?;
        let Some(choice) = &put.publish else {
            if queue_of_buffer(put.to()).is_some() {
                return Err(Refusal::Reserved);
            }
            self.check_revision(self.queues.find(put.to()), put.precondition, Refusal::NoQueue)?;
            let options = &put.sending.options;
            self.check_grouping(put.to(), options.group.is_some(), options.priority > 0)?;
            self.check_deliverable(Some(put.to()), self.expires_unseen(put.to(), options))?;
            return Ok(None);
        };
        let topic = self.queues.find_topic(put.to()).ok_or(Refusal::NoTopic)?;
        self.check_revision(Some(topic), put.precondition, Refusal::NoTopic)?;
        if choice.revision != self.queues[topic].topic().counters.filters_revision {
            return Err(Refusal::NeedsChoice);
        }
        self.check_deliverable(None, put.sending.options.expires_before_due())?;
        let (route, options) =
            (self.route(topic, put, &choice.chosen, work)?, &put.sending.options);
        if let Some(ttl) = options.ttl_millis.filter(|_| options.delay_millis == 0)
            && self.is_lost_in_all_queues(&route, |it| {
                ttl <= it.meta.copy_delay_millis() && it.meta.expired_to().is_none()
            })
        {
            return Err(Refusal::ExpiresBeforeDue);
        }
        Ok(Some(route))
    }

    fn put(&mut self, context: CommandContext, put: &PutView<'_>, routing: &Routing) -> Published {
        if let Some(route) = routing {
            return self.publish(context, route.topic, put, route);
        }
        let queue = self.find_or_create(put.to());
        let accepted = self.send_with_options(context, queue, &put.sending);
        Published { accepted, copies: u32::from(!accepted.sent.duplicate) }
    }
}
