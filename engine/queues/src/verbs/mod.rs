//! How requests and advancing log time change the state.
//!
//! This code is deterministic: its only clock is the timestamps of log entries, and it reads no limit that may differ
//! between nodes. The rules that span several parts of the state are all here. Next: `transition` for the state
//! transitions of a message, which all requests use.

mod accounting;
mod admit;
mod age;
mod consent;
mod dead_letter;
mod definitions;
mod dropped;
mod idle;
mod jobs;
mod limits;
mod lookup;
mod manage;
mod migrate;
mod outage;
mod publish;
mod purge;
pub(crate) mod read;
mod read_topics;
mod receive;
mod redrive;
mod reorder;
mod repeats;
mod replay;
mod retention;
pub(crate) mod rights;
mod route;
mod schedules;
mod send;
mod settle;
mod tenants;
mod ticks;
mod timers;
mod topics;
mod transact;
mod transition;

use super::protocol::operation::{CallOptions, Precondition};
use super::protocol::outcome::Refusal;
use super::protocol::reorder::queue_of_buffer;
use super::protocol::request::{Request, RequestKind};
use super::protocol::response::{RefusalCause, Response};
use super::protocol::schedule::ScheduleSettings;
use super::state::{CommandPauseState, State};
use super::store::message::QueueId;
use crate::protocol::accounting::RemovalCause;
use alloc::sync::Arc;
use alloc::vec;
use engine::hlc::Hlc;
use engine::ids::Position;
use engine::state_machine::CommandContext;
use retention::MayMove;

impl State {
    /// Applies a request that has passed validation.
    #[inline(always)]
    pub(crate) fn execute(
        &mut self,
        context: CommandContext,
        request: &Request<'_>,
    ) -> Result<Response, RefusalCause> {
        let RequestKind::Send { messages, is_transient } = &request.verb else {
            return self.execute_non_send(
                Position { index: context.index, offset: context.offset },
                request,
            );
        };
        self.check_precondition(request)?;
        self.send(context, request.queue, messages, *is_transient)
    }

    /// Applies the request at `position`, which is not a send, at most once per idempotency key.
    #[inline(always)]
    fn execute_non_send(
        &mut self,
        position: Position,
        request: &Request<'_>,
    ) -> Result<Response, RefusalCause> {
        let name = request.queue;
        let mut options = request.terms.as_ref().map(|terms| terms.options).unwrap_or_default();
        let call = options.once.map(|call| self.queues.id_scope().hash_scoped(&call.0, name));
        if let RequestKind::Receive { max, mode, notes_first_delivery } = request.verb {
            self.check_precondition(request)?;
            let call = call.map(|call| (call, position));
            return self
                .receive(name, max, mode, notes_first_delivery, call)
                .map(Response::Received);
        }
        if let RequestKind::ReceiveAs { max, mode, worker } = &request.verb {
            self.check_precondition(request)?;
            let call = call.map(|call| (call, position));
            return self.receive_as(worker, name, *max, *mode, call).map(Response::Received);
        }
        call.map_or(Ok(()), |call| self.refuse_if_already_applied(call))?;
        // An `as_of` index at or after this entry excludes nothing, so treat it as absent.
        options.as_of = options.as_of.filter(|as_of| *as_of < position.index);
        options.as_of.map_or(Ok(()), |as_of| self.refuse_if_changed_since(request, as_of))?;
        self.check_precondition(request)?;
        if let Some(consent) = options.consent {
            self.check_consent_on_queue(request, options.resets, consent)?;
        }
        call.map_or(Ok(()), |_| {
            self.admit_call(matches!(request.verb, RequestKind::Purge | RequestKind::Delete))
        })?;
        self.place_next = position;
        let response = self.dispatch(request, options)?;
        if let Some(call) = call.filter(|_| self.pausing != CommandPauseState::Paused) {
            self.remember_call(call, position, &response);
        }
        Ok(response)
    }

    #[inline(always)]
    fn dispatch(
        &mut self,
        request: &Request<'_>,
        options: CallOptions,
    ) -> Result<Response, RefusalCause> {
        let (name, queue) = (request.queue, self.queues.find(request.queue));
        let existing = queue.ok_or(Refusal::NoQueue);
        Ok(match &request.verb {
            RequestKind::Send { .. }
            | RequestKind::Receive { .. }
            | RequestKind::ReceiveAs { .. } => {
                unreachable!("the callers apply these")
            }
            RequestKind::Settle { leases, counts_late } => {
                Response::Settled(self.settle(queue, leases, *counts_late))
            }
            RequestKind::Fail { leases, settlement, reason } => {
                Response::Settled(self.settle_with_reason(queue, leases, *settlement, reason))
            }
            RequestKind::Schedule { name: schedule, action } => {
                let before = self.schedule_as_set(name, schedule);
                self.change_schedule(name, schedule, action)?;
                // A new revision stops a change that was made before this one, and arrives after it.
                if !self.legacy.schedules_keep_the_revision()
                    && self.schedule_as_set(name, schedule) != before
                    && let Some(queue) = self.queues.find(name)
                {
                    self.bump_revision(queue);
                }
                Response::Done
            }
            RequestKind::RemoveAt { id, position } => {
                self.messages.work.charge_with_limit(1, 1);
                let slot = self.find_at(existing?, *id, *position).ok_or(Refusal::NoMessage)?;
                self.remove(slot, RemovalCause::Deleted);
                Response::Done
            }
            RequestKind::RedriveMessage { id, position, to } => {
                self.redrive_message(existing?, *id, *position, to.as_deref())?;
                Response::Done
            }
            RequestKind::Remove(ids) => Response::Found(self.remove_by_id(queue, ids.iter())),
            RequestKind::Note(lease, note) => {
                Response::Settled(vec![self.add_note(queue, *lease, note)])
            }
            RequestKind::Cancel(job) => self.cancel_job(name, job, options.as_of)?,
            RequestKind::LimitTenant(tenant, limits) => {
                self.set_tenant_limits(existing?, tenant, **limits)?;
                Response::Done
            }
            RequestKind::EndSnooze(tenant) => {
                self.set_snooze(existing?, tenant.as_ref(), Hlc::ZERO);
                Response::Done
            }
            RequestKind::RestoreDropped { filter, max } => {
                Response::Dropped(self.restore_dropped(existing?, **filter, *max).into())
            }
            RequestKind::DiscardDropped(filter) => {
                Response::Dropped(self.discard_dropped(name, **filter).into())
            }
            RequestKind::Purge => {
                self.purge_dropped(name, options.as_of);
                Response::Removed(queue.map_or(0, |queue| self.purge(queue, options.as_of)))
            }
            RequestKind::Configure(retention) => self.configure(name, retention)?,
            RequestKind::Create(settings) | RequestKind::Update(settings)
                if settings.expired_to.as_deref().and_then(queue_of_buffer).is_some() =>
            {
                return Err(Refusal::Reserved.into());
            }
            RequestKind::Create(_) if queue.is_some() => return Err(Refusal::Exists.into()),
            RequestKind::Create(settings) if settings.limits_tenants_of_groups() => {
                return Err(Refusal::TenantInGroups.into());
            }
            RequestKind::Create(settings) => {
                self.admit_settings(name, settings)?;
                let queue = self.find_or_create(name);
                self.update(queue, settings, 0)?
            }
            RequestKind::Update(settings) => {
                let queue = existing?;
                self.admit_settings(name, settings)?;
                self.update(queue, settings, options.resets)?
            }
            RequestKind::Delete => {
                self.losses.forget(&self.queues[existing?].name, false);
                self.delete_schedules_of(name);
                self.purge_dropped(name, None);
                Response::Removed(self.delete_queue(existing?))
            }
            RequestKind::StartRedrive { to, per_second } => {
                Response::Redrive(self.start_redrive(existing?, to.clone(), *per_second)?.into())
            }
            RequestKind::CancelRedrive { id } => {
                Response::Redrive(self.cancel_redrive(existing?, *id)?.into())
            }
            RequestKind::Touch => {
                self.queues.touch_by_receiver(existing?, self.now);
                Response::Done
            }
        })
    }

    /// A schedule's settings, and whether it runs.
    fn schedule_as_set(&self, queue: &str, name: &str) -> Option<(Arc<ScheduleSettings>, bool)> {
        let schedule = self.schedules.get(&(queue.into(), name.into()))?;
        Some((schedule.settings.clone(), schedule.cursor.is_some()))
    }

    #[inline]
    pub(crate) fn check_precondition(&self, request: &Request<'_>) -> Result<(), Refusal> {
        let Some(terms) = &request.terms else { return Ok(()) };
        if queue_of_buffer(request.queue).is_some() {
            return Err(Refusal::Reserved);
        }
        self.check_revision(self.queues.find(request.queue), terms.precondition, Refusal::NoQueue)
    }

    /// Checks a precondition on a queue or topic; `missing` is the refusal if it has to exist and does not.
    #[inline]
    fn check_revision(
        &self,
        queue: Option<QueueId>,
        precondition: Precondition,
        missing: Refusal,
    ) -> Result<(), Refusal> {
        match (precondition, queue.map(|queue| self.queues[queue].meta.revision)) {
            (Precondition::Exists | Precondition::Revision(_), None) => Err(missing),
            (Precondition::Revision(wanted), Some(has)) if wanted != has => Err(Refusal::Changed),
            (Precondition::None | Precondition::Exists | Precondition::Revision(_), _) => Ok(()),
        }
    }

    /// The bookkeeping that runs after every request.
    #[inline]
    pub(crate) fn finish_request(&mut self) {
        if !self.drops.oversized.is_empty() {
            self.drop_oversized();
        }
        if self.pausing != CommandPauseState::Paused {
            self.drop_excess(MayMove::No);
        }
        self.finish_step();
    }

    #[inline]
    pub(crate) fn finish_step(&mut self) {
        if !self.dropped.changed.is_empty() {
            self.recount_dropped();
        }
        self.accounts.update(&mut self.queues, &self.send_keys);
        self.queues.free_tombstones(&self.messages.work);
    }
}
