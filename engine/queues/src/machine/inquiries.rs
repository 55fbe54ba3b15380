//! Answers inquiries. Next: `verbs::read` and `verbs::read_topics`.

use crate::machine::Queues;
use crate::protocol::command::Reply;
use crate::protocol::inquiry::Inquiry;
use crate::protocol::invalid::Invalid;
use crate::protocol::job::JobPage;
use crate::protocol::outcome::{Outcome, Refusal};
use crate::protocol::reorder::window_millis;
use crate::protocol::response::{Page, RelocatedBodies};
use crate::protocol::topic::{Target, TopicInquiry};
use alloc::vec::Vec;
use engine::agreement::{
    LEVEL_DELIVERY_CONTRACT, LEVEL_DROPPED_MESSAGES, LEVEL_IDEMPOTENT_CALLS, LEVEL_SAFE_DEFAULTS,
};
use engine::limits;
use engine::state_machine::WatchOutcome;

impl Queues {
    pub(super) fn answer_inquiry(&self, inquiry: &Inquiry) -> Result<Reply, Refusal> {
        let (state, mut details) = (&self.state, Vec::new());
        let describe = |queue| state.describe(queue).ok_or(Refusal::NoQueue);
        let existing = |queue| state.queues.find(queue).ok_or(Refusal::NoQueue);
        // The arms are in the order of the levels that added them.
        let outcome = match inquiry {
            Inquiry::Leases { queue, positions } => {
                Outcome::Leases(state.find_leases(queue, positions))
            }
            Inquiry::Describe { queue } => Outcome::Described(describe(queue)?.0.into()),
            _ if !state.legacy.has_level(LEVEL_IDEMPOTENT_CALLS) => {
                return Ok(Reply::Invalid(Invalid::Undecodable));
            }
            Inquiry::DescribeInDetail { queue } => {
                let description;
                (description, details) = describe(queue)?;
                Outcome::Described(description.into())
            }
            Inquiry::Topics(inquiry) => return self.answer_topic_inquiry(inquiry),
            Inquiry::Failures { queue, ids } => Outcome::Failures(state.find_failures(queue, ids)),
            _ if !state.legacy.has_level(LEVEL_DELIVERY_CONTRACT) => {
                return Ok(Reply::Invalid(Invalid::Undecodable));
            }
            Inquiry::Details { queue, messages } => {
                Outcome::Details(state.find_details(queue, messages))
            }
            Inquiry::Flow(Target::Queue(name)) => {
                Outcome::Flow(self.flow(name).ok_or(Refusal::NoQueue)?.into())
            }
            Inquiry::Flow(Target::Topic(name)) => {
                Outcome::Flow(state.flow(state.existing_topic(name)?).into())
            }
            Inquiry::Routing { topic } => {
                Outcome::Routing(self.routing(topic).ok_or(Refusal::NoTopic)?)
            }
            Inquiry::Losses => Outcome::Losses(self.recent_losses().cloned().collect()),
            Inquiry::Schedules { queue, after } => {
                Outcome::Schedules(state.list_schedules(queue.as_deref(), after, self.time_zones))
            }
            Inquiry::Schedule { queue, name } => {
                let found = state.schedules.get(&(queue.as_str().into(), name.as_str().into()));
                let found = [found.ok_or(Refusal::NoSchedule)?];
                Outcome::Schedules(state.describe_schedules(found, self.time_zones))
            }
            Inquiry::Order { queue } => {
                let buffer = state.queues[existing(queue)?].buffer;
                Outcome::OrderWindow(
                    buffer.and_then(|it| window_millis(state.queues[it].retention())),
                )
            }
            Inquiry::Definitions => Outcome::Definitions(state.definitions.files.clone().into()),
            _ if !state.legacy.has_level(LEVEL_DROPPED_MESSAGES) => {
                return Ok(Reply::Invalid(Invalid::Undecodable));
            }
            Inquiry::Dropped { queue, filter, max } => {
                let (page, relocated) = state.list_dropped(queue, **filter, *max);
                return Ok(Outcome::Dropped(page.into())
                    .wrap_in_reply()
                    .with_relocated_bodies(&relocated));
            }
            Inquiry::DroppedStatus => Outcome::DroppedStatus(state.dropped_status().into()),
            Inquiry::BlockedSchedules => Outcome::Schedules(
                state.describe_schedules(state.schedules.blocked(), self.time_zones),
            ),
            Inquiry::DefinedParts(parts) => Outcome::DefinedParts(
                state.find_parts(parts.iter().take(limits::PARTS_PER_REQUEST_MAX)),
            ),
            _ if !state.legacy.has_level(LEVEL_SAFE_DEFAULTS) => {
                return Ok(Reply::Invalid(Invalid::Undecodable));
            }
            Inquiry::Overdue => Outcome::Overdue(state.overdue_limits()),
            Inquiry::Job { queue, job } => return Ok(reply_with_jobs(state.read_job(queue, job))),
            Inquiry::Jobs { queue, state: wanted, before, max } => {
                return Ok(reply_with_jobs(state.list_jobs(queue, *wanted, *before, *max)));
            }
            Inquiry::Cancellations { queue, after } => {
                Outcome::Cancellations(state.cancellations(queue, *after).collect())
            }
            Inquiry::CompletedJobs { queue } => Outcome::CompletedJobs(state.completed_jobs(queue)),
            Inquiry::Tenants { queue, from, max } => {
                Outcome::Tenants(state.list_tenants(existing(queue)?, from, *max))
            }
            Inquiry::HeldBack { queue } => {
                Outcome::HeldBack(state.first_held_back(existing(queue)?))
            }
            Inquiry::EvictedJobs => {
                Outcome::EvictedJobs(state.dropped.evicted_jobs, state.evicted_jobs())
            }
        };
        Ok(outcome.wrap_in_reply_with_details(&details))
    }

    pub(super) fn watch_inquiry(&self, query: &[u8]) -> WatchOutcome {
        match Inquiry::decode(query).filter(|_| self.state.legacy.has_level(LEVEL_SAFE_DEFAULTS)) {
            Some(Inquiry::Job { queue, job }) => self.state.watch_job(&queue, &job),
            Some(_) | None => WatchOutcome::Invalid,
        }
    }

    fn answer_topic_inquiry(&self, inquiry: &TopicInquiry) -> Result<Reply, Refusal> {
        let state = &self.state;
        let outcome = match inquiry {
            TopicInquiry::Describe { topic } => state.describe_topic(state.existing_topic(topic)?),
            TopicInquiry::List { after, max } => state.list_topics(after.as_deref(), *max),
            TopicInquiry::Subscriptions { of, after, max } => {
                state.list_subscriptions(of, *after, *max)?
            }
            TopicInquiry::Filters { topic, after } => {
                state.list_filters(state.existing_topic(topic)?, *after)
            }
            TopicInquiry::Browse { topic, after, max } => {
                let max = (*max).min(limits::MESSAGES_PER_RECEIVE_MAX as u32);
                let Page { messages, relocated } =
                    state.browse(Some(state.existing_topic(topic)?), *after, max);
                return Ok(Reply::Browsed(messages).with_relocated_bodies(&relocated));
            }
        };
        Ok(outcome.wrap_in_reply())
    }
}

fn reply_with_jobs((page, relocated): (JobPage, RelocatedBodies)) -> Reply {
    Outcome::Jobs(page.into()).wrap_in_reply().with_relocated_bodies(&relocated)
}
