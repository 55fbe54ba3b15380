//! Transactions: everything is checked first, and then everything is done. docs/internals/topics.md has the order of the
//! checks. Next: `route` and `publish` for messages to topics.

use super::route::Route;
use crate::ids::Position;
use crate::limits::bounds::{COMMAND_WORK_MAX, ENTRY_WORK_MAX, FREED_PER_STEP_MAX};
use crate::queue::compat::reorder::queue_of_buffer;
use crate::queue::protocol::outcome::Published;
use crate::queue::protocol::outcome::{Outcome, Refusal};
use crate::queue::protocol::response::RefusalCause;
use crate::queue::protocol::transaction::{PutView, TransactionView};
use crate::queue::state::{CommandPauseState, State};
use crate::queue::store::message::QueueId;
use crate::state_machine::CommandContext;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// For a message to a topic: that topic, and the route from it.
type Routing = Option<(QueueId, Route)>;

impl State {
    pub(crate) fn transact(
        &mut self,
        context: CommandContext,
        transaction: &TransactionView<'_>,
    ) -> Result<Outcome, RefusalCause> {
        let TransactionView { settle, put, once } = transaction;
        let steps = (settle.len() + put.len()) as u64;
        self.messages.work.charge_with_limit(steps, steps);
        if !self.free_purged_before_publish(put) {
            self.pausing = CommandPauseState::Paused;
            return Ok(Outcome::Done);
        }
        // No queue has the empty name, so these keys are apart from those of queues.
        let call = once.map(|call| self.queues.id_scope().hash_scoped(&call.0, ""));
        call.map_or(Ok(()), |call| self.refuse_if_already_applied(call))?;
        self.check_settlements(transaction)?;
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
        if work > 0 && ENTRY_WORK_MAX.is_exceeded_by(self.entry_work + work) {
            return Err(Refusal::Busy.into());
        }
        for (put, routing) in put.iter().zip(&routes) {
            match routing {
                Some((topic, route)) => self.admit_publish(*topic, &put.sending, route.queues())?,
                None => self.admit_message(&put.sending.sent, Some(&put.sending.options), false)?,
            }
        }
        call.map_or(Ok(()), |_| self.admit_call(false))?;

        self.entry_work += work;
        let position = Position { index: context.index, offset: context.offset };
        self.place_next = position;
        for &(queue, lease, settlement) in settle {
            self.settle_checked(self.queues.find(queue), lease, settlement);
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

    fn check_settlements(&self, transaction: &TransactionView<'_>) -> Result<(), Refusal> {
        let mut seen = BTreeSet::new();
        for (ordinal, &(queue, lease, settlement)) in (0..).zip(&transaction.settle) {
            let counts = self.find_settled(self.queues.find(queue), lease, settlement).is_ok();
            if !counts || !seen.insert(lease.position) {
                return Err(Refusal::LeaseLost { ordinal });
            }
        }
        Ok(())
    }

    fn check_put(&self, put: &PutView<'_>, work: &mut u64) -> Result<Routing, Refusal> {
        let Some(choice) = &put.publish else {
            if queue_of_buffer(put.to()).is_some() {
                return Err(Refusal::Reserved);
            }
            self.check_revision(self.queues.find(put.to()), put.precondition, Refusal::NoQueue)?;
            let options = &put.sending.options;
            self.check_grouping(put.to(), options.group.is_some(), options.priority > 0)?;
            return Ok(None);
        };
        let topic = self.queues.find_topic(put.to()).ok_or(Refusal::NoTopic)?;
        self.check_revision(Some(topic), put.precondition, Refusal::NoTopic)?;
        if choice.revision != self.queues[topic].topic().counters.filters_revision {
            return Err(Refusal::NeedsChoice);
        }
        Ok(Some((topic, self.route(topic, put, &choice.chosen, work)?)))
    }

    fn put(&mut self, context: CommandContext, put: &PutView<'_>, routing: &Routing) -> Published {
        if let Some((topic, route)) = routing {
            return self.publish(context, *topic, put, route);
        }
        let queue = self.find_or_create(put.to());
        let accepted = self.send_with_options(context, queue, &put.sending);
        Published { accepted, copies: u32::from(!accepted.sent.duplicate) }
    }
}
