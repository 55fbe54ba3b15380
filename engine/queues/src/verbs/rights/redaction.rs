//! Takes out of a reply what its user may not see: the names of other queues, and the messages of schedules.
//!
//! It runs on the way to the client, so the replicated replies are the same for all users. A message keeps the name of
//! the queue or topic that it came from, which is a part of it.

use crate::protocol::command::Reply;
use crate::protocol::failure::FailureCause;
use crate::protocol::job::JobInfo;
use crate::protocol::outcome::{Description, Outcome, OutcomeDetail};
use crate::protocol::reorder::public_name;
use crate::protocol::schedule::{ScheduleInfo, TickError};
use crate::protocol::settings::Setting;
use crate::protocol::topic::{Subscription, Target};
use alloc::string::String;
use alloc::vec;
use engine::access::{Right, Rights, topic_pattern};
use engine::limits::usage::{LimitReached, Pool};

/// Stands for a name.
const HIDDEN_NAME: &str = "(hidden)";
/// The header that stands for a schedule's body and headers. Its prefix is reserved, so the cluster refuses a schedule
/// that is read and written back without them.
const HIDDEN_HEADER: (&str, &str) = ("posthaste:hidden", "the body and headers need --browse");

pub(crate) fn redact(rights: &Rights, reply: &mut Reply) {
    if rights.administer || reply.is_outcome_of_traffic() {
        return;
    }
    let Some((mut outcome, mut details)) = Outcome::from_reply_with_details(reply) else { return };
    let viewer = Viewer(rights);
    match &mut outcome {
        Outcome::Full(full) => viewer.hide_in_refusal(full),
        Outcome::Described(queue) => viewer.hide_in_description(queue, &mut details),
        Outcome::Redrive(redrive) => viewer.hide_queues(&mut redrive.to),
        Outcome::Topic(topic) => {
            viewer.hide_queues(topic.fullest_queue.as_mut().map(|it| &mut it.0))
        }
        Outcome::Subscriptions(all) => {
            all.iter_mut().for_each(|it| viewer.hide_in_subscription(it))
        }
        Outcome::Schedules(all) => all.iter_mut().for_each(|it| viewer.hide_in_schedule(it)),
        Outcome::Jobs(page) => page.jobs.iter_mut().for_each(|it| viewer.hide_in_job(it)),
        _ => return,
    }
    // The bodies stay as they are, since they may have been relocated.
    if let (Reply::Moved { reply: old, .. }, Reply::Moved { reply: new, .. }) =
        (reply, outcome.wrap_in_reply_with_details(&details))
    {
        *old = new;
    }
}

#[derive(Clone, Copy)]
struct Viewer<'a>(&'a Rights);

impl Viewer<'_> {
    /// Whether the user may describe this queue or topic.
    fn may_see(self, name: &str, is_topic: bool) -> bool {
        let name = if is_topic { &topic_pattern(name) } else { public_name(name) };
        let rights = [Right::Send, Right::Receive, Right::Browse, Right::Manage];
        self.0.observe || rights.iter().any(|right| self.0.allow(*right, name))
    }

    fn hide_queues<'a>(self, names: impl IntoIterator<Item = &'a mut String>) {
        let hidden = names.into_iter().filter(|name| !self.may_see(name, false));
        hidden.for_each(|name| *name = HIDDEN_NAME.into());
    }

    /// The failure may be one in the queue that holds it now. Its own errors are in its attempts.
    fn hide_in_job(self, job: &mut JobInfo) {
        if job.held_by.as_ref().is_some_and(|it| !self.0.allow(Right::Browse, it))
            && let Some(FailureCause::Nacked { reason } | FailureCause::Rejected { reason }) =
                &mut job.failure
        {
            *reason = None;
        }
        self.hide_queues(&mut job.held_by);
    }

    fn hide_in_refusal(self, full: &mut LimitReached) {
        match &mut full.queue {
            Some(queue) if self.may_see(&queue.name, queue.is_topic) => {}
            // A subscriber that holds up a publish.
            Some(queue) if !matches!(full.usage.pool, Pool::State | Pool::Keys) => {
                queue.name = HIDDEN_NAME.into();
            }
            largest => *largest = None,
        }
    }

    fn hide_in_description(self, queue: &mut Description, details: &mut [OutcomeDetail]) {
        self.hide_queues(&mut queue.info.retention.dead_letter);
        self.hide_queues(&mut queue.settings.retention.dead_letter);
        self.hide_queues(queue.redrives.iter_mut().flat_map(|it| &mut it.to));
        self.hide_queues(details.iter_mut().filter_map(|detail| match detail {
            OutcomeDetail::Setting(Setting::ExpiredTo(name)) => name.as_mut(),
            OutcomeDetail::Skipped(skipped) => skipped.source.as_mut(),
            _ => None,
        }));
    }

    fn hide_in_subscription(self, Subscription { topic, settings, .. }: &mut Subscription) {
        // Who manages a topic ends its subscriptions, and names their targets for that.
        if self.0.allow(Right::Manage, &topic_pattern(topic)) {
            return;
        }
        self.hide_queues(&mut settings.fallback);
        let is_topic = matches!(settings.target, Target::Topic(_));
        let (Target::Queue(name) | Target::Topic(name)) = &mut settings.target;
        if !self.may_see(name, is_topic) {
            *name = HIDDEN_NAME.into();
            settings.attributes.clear();
        }
    }

    fn hide_in_schedule(self, ScheduleInfo { queue, settings, error, .. }: &mut ScheduleInfo) {
        if settings.message_bytes() > 0 && !self.0.allow(Right::Browse, queue) {
            settings.body.clear();
            settings.headers = vec![(HIDDEN_HEADER.0.into(), HIDDEN_HEADER.1.into())];
        }
        if let Some(TickError::Full(full)) = error {
            self.hide_in_refusal(full);
        }
    }
}
