//! Compares a file with a cluster, and gives the changes or all that stands in their way. Changes nothing.
//!
//! The order is settings, queues, topics, subscriptions, schedules, users, deletions. So everything exists before
//! something leads to it, and a new route is there before an old one ends.

use super::attributes::{Attributes, all_entries};
use super::change::{Action, Change, Step, holds_messages, messages};
use super::cluster::ClusterState;
use super::entries::{Difference, Entries};
use super::error::{Error, Problem, check_none};
use super::file::Definitions;
use super::limits::{drop_cause_in_queue, drop_cause_in_topic, dropped_in, is_abandoned_sooner};
use super::queue::{QueueDefinition, message_count};
use super::schedule::ScheduleDefinition;
use super::subscription::SubscriptionDefinition;
use super::user;
use client::admin::AccessError;
use client::{
    Client, CompletedJobs, QueueSettings, Refusal, Rights, Subscription, SubscriptionSettings,
    Target, TickError,
};
use engine::access::USERS_MAX;
use engine::limits::{
    FILTERS_PER_TOPIC_MAX, SCHEDULES_MAX, SUBSCRIPTIONS_PER_TARGET_MAX, SUBSCRIPTIONS_PER_TOPIC_MAX,
};
use gateway::sqs::{Protection, Resource};
use gateway::warnings;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What a plan may remove.
#[derive(Clone, Copy, Default, Debug)]
#[non_exhaustive]
pub struct PlanOptions {
    /// Whether what the file does not name is deleted.
    pub prune: bool,
    /// Whether messages may be deleted with their queue, their topic or its retention, or by other settings, and whether
    /// a replay may be ended.
    pub delete_messages: bool,
    /// Whether a starting node applies the plan, so that nobody reads its notes.
    pub(super) is_unattended: bool,
}

/// What makes a cluster match a file.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Plan {
    /// The changes, in the order in which they have to be made.
    pub changes: Vec<Change>,
}

/// Compares a file with a cluster.
///
/// # Errors
/// The cluster cannot be read, or would refuse a change.
pub async fn plan(
    client: &Client,
    file: &Definitions,
    options: PlanOptions,
) -> Result<Plan, Error> {
    // Only its settings tell whether workers use a queue that would be pruned.
    let cluster = ClusterState::read(client, file, options.prune).await?;
    let (changes, problems) = compare(file, &cluster, options);
    check_none(problems).map(|()| Plan { changes }).map_err(Error::Problems)
}

/// A change cannot be made if a problem has its line.
pub(super) fn compare(
    file: &Definitions,
    cluster: &ClusterState,
    options: PlanOptions,
) -> (Vec<Change>, Vec<Problem>) {
    let problems = file.redrive_problems(Some(&cluster.definitions));
    let mut planner = Planner { file, cluster, options, changes: Vec::new(), problems };
    planner.settings();
    planner.default_keep_dropped();
    planner.required();
    dead_letter_queues_first(file).into_iter().for_each(|name| planner.queue(name));
    planner.topics();
    let unnamed_subscriptions = planner.subscriptions();
    planner.isolation();
    planner.schedules();
    planner.users();
    planner.check_subscription_limits();
    if options.prune {
        planner.prune(&unnamed_subscriptions);
    } else {
        planner.check_unnamed_schedules();
    }
    let Planner { changes, mut problems, .. } = planner;
    if let Some(caller) = &cluster.caller {
        let denied =
            |it: &Change| Some(Problem::new(it.line, it.check_rights(caller).err()?.reason));
        problems.extend(changes.iter().filter_map(denied));
    }
    (changes, problems)
}

struct Planner<'a> {
    file: &'a Definitions,
    cluster: &'a ClusterState,
    options: PlanOptions,
    changes: Vec<Change>,
    problems: Vec<Problem>,
}

impl<'a> Planner<'a> {
    fn add(
        &mut self,
        action: Action,
        line: Option<usize>,
        step: Step,
        mut differences: Vec<Difference>,
    ) -> &mut Change {
        if action == Action::Create {
            differences.iter_mut().for_each(|it| it.from = None);
        }
        let target = match &step {
            Step::Queue { name, .. } => Some(Target::Queue(name.clone())),
            Step::Topic { name, .. } => Some(Target::Topic(name.clone())),
            _ => None,
        };
        let revision = target.and_then(|it| Some(self.cluster.details.get(&it)?.0));
        let may_destroy = self.options.delete_messages;
        self.changes.push(Change {
            action,
            step,
            line,
            differences,
            note: None,
            revision,
            may_destroy,
        });
        self.changes.last_mut().expect("one was pushed")
    }

    fn refuse(&mut self, line: Option<usize>, message: impl Into<String>) {
        self.problems.push(Problem::new(line, message));
    }

    /// Refuses new attributes that are not enforced, as SQS and SNS do.
    fn check_enforced(
        &mut self,
        line: Option<usize>,
        resource: Resource,
        [before, after]: [&Attributes; 2],
    ) {
        let protection = Protection {
            is_secured: self.cluster.caller.is_some(),
            has_encrypted_disks: self.file.has_encrypted_disks,
        };
        if let Err(it) = protection.check_change(resource, before, after) {
            self.refuse(line, format!("{}: {}", it.name, it.reason));
        }
    }

    fn settings(&mut self) {
        let (new, old) = (self.file.settings, self.cluster.definitions.settings);
        let state = Step::StateBytesMax(new.state_bytes_max.flatten());
        let steps = [
            (Step::Settings(new.agreed), old.agreed_entries().differences(&new.agreed_entries())),
            (state, old.state_entries().differences(&new.state_entries())),
        ];
        for (step, mut differences) in steps {
            differences.retain(|it| it.to.is_some());
            if !differences.is_empty() {
                self.add(Action::Change, new.line, step, differences);
            }
        }
    }

    fn default_keep_dropped(&mut self) {
        let (new, cluster) = (self.file.settings, self.cluster);
        let before = cluster.dropped.keep_millis;
        let Some(after) = new.keep_dropped_millis.filter(|it| *it != before) else { return };
        let count = dropped_in(cluster, |name| {
            cluster
                .definitions
                .queues
                .get(name)
                .is_none_or(|it| it.settings.keep_dropped_millis.is_none())
        });
        let note = self.check_keep_dropped(new.line, count, [before, after]);
        // The plan of a queue that changes checks it.
        let erased = cluster.definitions.queues.iter().filter_map(|(name, old)| {
            let is_changed = self
                .file
                .queues
                .get(name)
                .is_some_and(|it| it.settings_over(&old.settings) != old.settings);
            (!is_changed).then(|| {
                self.check_completed(new.line, name, self.keep_finished_of([&old.settings; 2]))
            })?
        });
        let note = note_of(note, Vec::from_iter(erased));
        let differences =
            cluster.definitions.settings.dropped_entries().differences(&new.dropped_entries());
        let step = Step::KeepDropped(Duration::from_millis(after));
        self.add(Action::Change, new.line, step, differences).note = note;
    }

    /// The effective retention before and after a change of a queue's own setting.
    fn keep_dropped_of_queue(&self, [before, after]: [Option<u64>; 2]) -> [u64; 2] {
        let old = self.cluster.dropped.keep_millis;
        let new = self.file.settings.keep_dropped_millis.unwrap_or(old);
        // A starting node may skip the change of the default.
        let new = if self.options.is_unattended { new.min(old) } else { new };
        [before.unwrap_or(old), after.unwrap_or(new)]
    }

    /// Like [`check_loss`](Self::check_loss), for a change of the retention of `count` dropped messages.
    fn check_keep_dropped(
        &mut self,
        line: Option<usize>,
        count: u64,
        [before, after]: [u64; 2],
    ) -> Option<String> {
        let note = (count > 0 && after < before).then(|| {
            format!(
                "the shorter `keep_dropped` discards up to {} that could be restored",
                messages(count)
            )
        })?;
        if !self.options.delete_messages {
            self.refuse(line, format!("{note}; `posthaste apply --delete-messages` allows that"));
        }
        Some(note)
    }

    /// Like [`keep_dropped_of_queue`](Self::keep_dropped_of_queue), for completed jobs.
    fn keep_finished_of(&self, both: [&QueueSettings; 2]) -> [u64; 2] {
        let of_dropped = self.keep_dropped_of_queue(both.map(|it| it.keep_dropped_millis));
        let default = |at: usize| of_dropped[at].min(CompletedJobs::KEEP_MILLIS_DEFAULT);
        [0, 1].map(|at| both[at].keep_finished_millis.unwrap_or_else(|| default(at)))
    }

    /// Like [`check_loss`](Self::check_loss), for a retention of completed jobs that some have outlived.
    fn check_completed(
        &mut self,
        line: Option<usize>,
        name: &str,
        [before, after]: [u64; 2],
    ) -> Option<String> {
        let it = self.cluster.completed.get(name).filter(|_| after < before)?;
        let age =
            it.oldest.zip(self.cluster.now_millis).map(|(at, now)| now.saturating_sub(at.millis()));
        let count = age.is_none_or(|it| it >= after).then_some(it.kept)?;
        let note = format!(
            "this erases up to {count} completed job(s) of queue `{name}`, with their results"
        );
        if !self.options.delete_messages {
            self.refuse(line, format!("{note}; `posthaste apply --delete-messages` allows that"));
        }
        Some(note)
    }

    /// Whether the file defines a queue or topic, or the cluster has it.
    fn is_known(&self, target: &Target) -> bool {
        let Self { file, cluster, .. } = self;
        match (target, target.name()) {
            (Target::Queue(_), name) => {
                file.queues.contains_key(name) || cluster.queues.contains_key(name)
            }
            (_, name) => file.topics.contains_key(name) || cluster.topics.contains_key(name),
        }
    }

    fn required(&mut self) {
        for (target, line) in self.file.required() {
            if !self.is_known(&target) {
                self.add(Action::Create, line, Step::Require(target), Vec::new()).note =
                    Some("the file refers to it, and does not define it".to_owned());
            }
        }
    }

    fn queue(&mut self, name: &str) {
        let (new, old) = (&self.file.queues[name], self.cluster.definitions.queues.get(name));
        let before = old.map(|it| it.settings.clone()).unwrap_or_default();
        let after = new.settings_over(&before);
        self.check_enforced(new.line, Resource::Queue, [&before.attributes, &after.attributes]);
        let count = self.cluster.queues.get(name).map_or(0, message_count);
        if count > 0 && before.grouped != after.grouped {
            self.refuse(new.line, format!("queue `{name}`: {}", Refusal::NotEmpty));
        }
        if old.is_none() || before != after {
            let step = Step::Queue { name: name.to_owned(), queue: Box::new(new.clone()) };
            let differences = all_entries(&before).differences(&all_entries(&after));
            let cause = drop_cause_in_queue(self.cluster, name, [&before, &after]);
            let loss = self.check_drops(new.line, &Target::Queue(name.to_owned()), count, cause);
            let is_at_risk = count > 0 && is_abandoned_sooner([&before, &after]);
            let loss =
                note_of(loss, is_at_risk.then(|| self.check_abandonment(new.line, name, count)));
            let retentions =
                self.keep_dropped_of_queue([&before, &after].map(|it| it.keep_dropped_millis));
            let dropped = dropped_in(self.cluster, |it| it == name);
            let oldest = self.cluster.oldest_dropped.get(name).zip(self.cluster.now_millis);
            let ends_none = oldest.is_some_and(|(at, now)| now.saturating_sub(*at) < retentions[1]);
            let shortening = match ends_none {
                true => (retentions[1] < retentions[0]).then(|| {
                    format!(
                        "its `keep_dropped` also applies to {} dropped before",
                        messages(dropped)
                    )
                }),
                false => self.check_keep_dropped(new.line, dropped, retentions),
            };
            let mut kept = self.keep_finished_of([&before, &after]);
            // Records outlive a queue that an idle timeout has deleted, and keep its retention until it gets another.
            if old.is_none() && after.keep_finished_millis.or(after.keep_dropped_millis).is_some() {
                kept[0] = u64::MAX;
            }
            let erased = self.check_completed(new.line, name, kept);
            let loss = note_of(loss, shortening.into_iter().chain(erased));
            self.add(action_for(old), new.line, step, differences).note =
                note_of(loss, warnings::of_queue(name, &after));
        }
        let (before, window_millis) = (old.and_then(|it| it.window_millis), new.window_millis);
        if before != window_millis {
            let [before, after] = [before, window_millis].map(QueueDefinition::order_entries);
            let step = Step::Order { name: name.to_owned(), window_millis };
            self.add(Action::Change, new.line, step, before.differences(&after));
        }
    }

    fn topics(&mut self) {
        for (name, new) in &self.file.topics {
            let old = self.cluster.definitions.topics.get(name);
            let (before, after) = (old.cloned().unwrap_or_default().settings, &new.settings);
            if old.is_some() && before == *after {
                continue;
            }
            self.check_enforced(new.line, Resource::Topic, [&before.attributes, &after.attributes]);
            let info = self.cluster.topics.get(name).cloned().unwrap_or_default();
            let note = if after.retains() {
                let cause = drop_cause_in_topic(self.cluster, name, [&before, after]);
                let loss =
                    self.check_drops(new.line, &Target::Topic(name.clone()), info.retained, cause);
                note_of(
                    loss,
                    self.cluster.state_bytes_max.and_then(|max| warnings::of_topic(after, max)),
                )
            } else {
                if info.replaying > 0 {
                    self.refuse(new.line, format!("topic `{name}`: {}", Refusal::ReplayRunning));
                }
                self.check_loss(new.line, &Target::Topic(name.clone()), info.retained)
            };
            let step = Step::Topic { name: name.clone(), settings: after.clone() };
            let differences = all_entries(&before).differences(&all_entries(after));
            self.add(action_for(old), new.line, step, differences).note = note;
        }
    }

    fn isolation(&mut self) {
        for (name, new) in &self.file.topics {
            let old = self.cluster.definitions.topics.get(name).cloned().unwrap_or_default();
            if old.isolates != new.isolates {
                let step = Step::Isolate { name: name.clone(), is_on: new.isolates };
                self.add(
                    Action::Change,
                    new.line,
                    step,
                    old.isolation_entries().differences(&new.isolation_entries()),
                );
            }
        }
    }

    /// Refuses to delete messages unless that is allowed, and returns a note on them.
    fn check_loss(&mut self, line: Option<usize>, target: &Target, count: u64) -> Option<String> {
        if count > 0 && !self.options.delete_messages {
            self.refuse(line, holds_messages(target, count));
        }
        (count > 0).then(|| format!("this deletes {}", messages(count)))
    }

    /// Like [`check_loss`](Self::check_loss), for new settings that may drop messages.
    fn check_drops(
        &mut self,
        line: Option<usize>,
        target: &Target,
        count: u64,
        cause: Option<String>,
    ) -> Option<String> {
        let risk = format!("holds {}, and {} may drop some", messages(count), cause?);
        if !self.options.delete_messages {
            self.refuse(line, format!("{target} {risk}; keep the old settings, or allow that with `posthaste apply --delete-messages`"));
        }
        Some(format!("it {risk}"))
    }

    /// Only an operator knows whether a backlog has a consumer.
    fn check_abandonment(&mut self, line: Option<usize>, name: &str, count: u64) -> String {
        let risk = format!(
            "holds {}, which `abandon_after` deletes unless a consumer comes",
            messages(count)
        );
        if self.options.is_unattended {
            self.refuse(line, format!("queue `{name}` {risk}; set it with `posthaste apply`"));
        }
        format!("it {risk}")
    }

    /// Refuses to remove a subscription before the end of its replay, unless that is allowed.
    fn check_replay(&mut self, line: Option<usize>, old: &Subscription) {
        if old.replayed_to.is_some() && !self.options.delete_messages {
            let (target, topic) = (&old.settings.target, &old.topic);
            self.refuse(line, format!("a subscription of {target} to topic `{topic}` is replaying, and would be removed; wait for the replay, change one subscription at a time, or end it with `posthaste apply --delete-messages`"));
        }
    }

    /// Plans the file's subscriptions, and returns those of the cluster that stand for none of them.
    fn subscriptions(&mut self) -> Vec<&'a Subscription> {
        let mut existing = BTreeMap::<_, Vec<_>>::new();
        for it in &self.cluster.subscriptions {
            existing.entry((&*it.topic, &it.settings.target)).or_default().push(it);
        }
        let (required, mut replaced) = (self.file.required(), Vec::new());
        for wanted in self.file.subscriptions.chunk_by(|a, b| a.ends() == b.ends()) {
            let others = existing.entry(wanted[0].ends()).or_default();
            let is_missing = |new: &&SubscriptionDefinition| {
                let at = others.iter().position(|old| old.settings == new.settings);
                at.map(|at| others.remove(at)).is_none()
            };
            let missing = Vec::from_iter(wanted.iter().filter(is_missing));
            // One change is atomic. Several could leave a gap between them, so the new ones are added first.
            let mut old = Vec::from_iter(others.drain(..missing.len().min(others.len())));
            let changed = old.pop_if(|_| missing.len() == 1);
            if let Some(replaying) = old.iter().find(|it| it.replayed_to.is_some()) {
                missing.iter().for_each(|new| self.check_replay(new.line, replaying));
            }
            replaced.extend(old.into_iter().zip(missing.iter().map(|it| it.line)));
            for new in missing {
                let target = &new.settings.target;
                let has_target = self.is_known(target) || required.contains_key(target);
                self.subscription(new, changed, has_target);
            }
        }
        replaced.into_iter().for_each(|(old, line)| self.unsubscribe(old, line));
        existing.into_values().flatten().collect()
    }

    fn subscription(
        &mut self,
        new: &SubscriptionDefinition,
        old: Option<&Subscription>,
        has_target: bool,
    ) {
        let SubscriptionDefinition { line, topic, settings, ambiguity } = new.clone();
        if let Some(why) = ambiguity {
            self.refuse(line, why);
        }
        let reads_messages = !settings.conditions.is_empty() || settings.filter.is_some();
        if reads_messages && old.is_some_and(|it| it.replayed_to.is_some()) {
            self.refuse(line, format!("the subscription is replaying: {}", Refusal::NeedsBodies));
        }
        let plain = SubscriptionSettings::to(settings.target.clone());
        let stored = &old.map_or(&plain, |it| &it.settings).attributes;
        self.check_enforced(line, Resource::Subscription, [stored, &settings.attributes]);
        let before = all_entries(old.map_or(&plain, |it| &it.settings));
        let differences = before.differences(&all_entries(&settings));
        let note = (!has_target).then(|| format!("{} does not exist", settings.target));
        let (id, settings) = (old.map(|it| it.id), Box::new(settings));
        let step = Step::Subscription { topic, id, settings };
        self.add(action_for(old), line, step, differences).note = note;
    }

    fn unsubscribe(
        &mut self,
        Subscription { id, topic, settings, replayed_to, .. }: &Subscription,
        line: Option<usize>,
    ) {
        let (topic, target) = (topic.clone(), settings.target.clone());
        let step = Step::Unsubscribe { topic, id: *id, target };
        let plain = all_entries(&SubscriptionSettings::to(settings.target.clone()));
        let differences = all_entries(settings).without(&plain).differences(&Entries::default());
        self.add(Action::Delete, line, step, differences).note =
            replayed_to.map(|_| "this ends its replay".to_owned());
    }

    /// Counts subscriptions as the changes so far add them.
    fn check_subscription_limits(&mut self) {
        let (mut of_topic, mut to_target) = (BTreeMap::<&str, usize>::new(), BTreeMap::new());
        let mut filtered = BTreeMap::<&str, BTreeSet<_>>::new();
        let old = self.cluster.subscriptions.iter();
        let old = old.map(|it| (None, &it.topic, Ok(it.id), &it.settings, true));
        let new = self.changes.iter().enumerate().filter_map(|(at, it)| match &it.step {
            Step::Subscription { topic, id, settings } => {
                Some((it.line, topic, id.ok_or(at), &**settings, id.is_none()))
            }
            _ => None,
        });
        for (line, topic, identity, settings, is_added) in old.chain(new) {
            let siblings = of_topic.entry(topic).or_default();
            let sources: &mut usize = to_target.entry(&settings.target).or_default();
            (*siblings, *sources) =
                (*siblings + usize::from(is_added), *sources + usize::from(is_added));
            let filters = filtered.entry(topic).or_default();
            match settings.filter {
                Some(_) => filters.insert(identity),
                None => filters.remove(&identity),
            };
            let refusal = if *siblings > SUBSCRIPTIONS_PER_TOPIC_MAX {
                Refusal::TooManySubscriptions { max: SUBSCRIPTIONS_PER_TOPIC_MAX as u64 }
            } else if *sources > SUBSCRIPTIONS_PER_TARGET_MAX {
                Refusal::TooManySources { max: SUBSCRIPTIONS_PER_TARGET_MAX as u64 }
            } else if filters.len() > FILTERS_PER_TOPIC_MAX {
                Refusal::TooManyFilters { max: FILTERS_PER_TOPIC_MAX as u64 }
            } else {
                continue;
            };
            self.problems.push(Problem::new(line, format!("topic `{topic}`: {refusal}")));
        }
    }

    fn users(&mut self) {
        let existing = &self.cluster.definitions.users;
        if let (Some(line), false) = (self.file.users_line(), self.cluster.sees_users()) {
            let why = match &self.cluster.caller {
                Some(_) => {
                    "only an administrator can change users; use admin.pass, or remove them from the file"
                }
                None => {
                    "users need a secured cluster and an administrator's --pass; see `posthasted secure --help`, or \
                     leave them out"
                }
            };
            return self.refuse(Some(line), why);
        }
        let mut count = existing.len();
        for (name, new) in &self.file.users {
            let old = existing.get(name);
            let before = user::entries(old.map_or(&Rights::default(), |it| &it.rights));
            let differences = Entries::differences(&before, &user::entries(&new.rights));
            if old.is_some() && differences.is_empty() {
                continue;
            }
            count += usize::from(old.is_none());
            if count > USERS_MAX {
                let error = AccessError::TooMany { what: "users".into(), max: USERS_MAX as u64 };
                self.refuse(new.line, error.to_string());
            }
            if !new.rights.administer {
                self.check_not_caller(new.line, name);
            }
            let step = Step::User { name: name.clone(), rights: Box::new(new.rights.clone()) };
            self.add(action_for(old), new.line, step, differences).note = old
                .is_none()
                .then(|| format!("`posthaste user renew {name}` creates its credentials file"));
        }
    }

    fn schedules(&mut self) {
        let (file, cluster) = (self.file, &self.cluster.definitions);
        let mut count = cluster.schedules.len();
        for (key @ (queue, name), new) in &file.schedules {
            // An export of release 0.1.3 has the schedules of tasks.
            if self.cluster.schedules_of_workers.contains(name) {
                continue;
            }
            let is_grouped = file
                .queues
                .get(queue)
                .or(cluster.queues.get(queue))
                .is_some_and(|it| it.settings.grouped);
            if !new.fits_queue(is_grouped) {
                self.refuse(new.line, format!("schedule `{name}`: {}", TickError::Grouping));
            }
            let old = cluster.schedules.get(key);
            count += usize::from(old.is_none());
            if old.is_none() && count > SCHEDULES_MAX {
                let refusal = Refusal::TooManySchedules { max: SCHEDULES_MAX as u64 };
                self.refuse(new.line, format!("schedule `{name}`: {refusal}"));
            }
            let differences =
                old.map(|it| it.entries()).unwrap_or_default().differences(&new.entries());
            if !differences.is_empty() {
                let step = Step::Schedule {
                    key: key.clone(),
                    settings: Some(new.settings.clone().into()),
                };
                self.add(action_for(old), new.line, step, differences);
                if let Err(why) = client::ambiguity::check_cron(&new.settings.cron) {
                    self.refuse(new.line, why.to_string());
                }
            }
            let was_paused = old.is_some_and(|it| it.paused == Some(true));
            if let Some(is_paused) = new.paused.filter(|it| *it != was_paused) {
                let [before, after] =
                    [was_paused, is_paused].map(|it| ScheduleDefinition::pause_entries(Some(it)));
                let step = Step::PauseSchedule { key: key.clone(), is_paused };
                self.add(Action::Change, new.line, step, before.differences(&after));
            }
        }
    }

    /// Refuses a change of grouping that would block a schedule which the file omits.
    fn check_unnamed_schedules(&mut self) {
        let (file, cluster) = (self.file, &self.cluster.definitions);
        for (key @ (queue, name), schedule) in &cluster.schedules {
            if let Some((old, new)) = cluster.queues.get(queue).zip(file.queues.get(queue))
                && old.settings.grouped != new.settings.grouped
                && !schedule.fits_queue(new.settings.grouped)
                && !file.schedules.contains_key(key)
            {
                let why = TickError::Grouping;
                self.refuse(
                    new.line,
                    format!("schedule `{name}` of queue `{queue}` would stop: {why}"),
                );
            }
        }
    }

    fn check_not_caller(&mut self, line: Option<usize>, name: &str) {
        if self.cluster.caller.as_ref().is_some_and(|caller| caller.name == name) {
            let why =
                "would remove your own administrator permission; apply the file with admin.pass";
            self.refuse(line, format!("you are `{name}`, and this {why}"));
        }
    }

    fn prune(&mut self, subscriptions: &[&Subscription]) {
        if self.file.names_nothing() {
            let why = "the file defines no queue, topic, subscription, schedule or user, so --prune would delete all of them";
            return self.refuse(None, why);
        }
        for it in subscriptions {
            self.check_replay(None, it);
            self.unsubscribe(it, None);
        }
        let cluster = self.cluster;
        let named = &self.file.named() | &cluster.used_by_workers;
        for key in cluster.definitions.schedules.keys() {
            if !self.file.schedules.contains_key(key) {
                self.add(
                    Action::Delete,
                    None,
                    Step::Schedule { key: key.clone(), settings: None },
                    Vec::new(),
                );
            }
        }
        let topics =
            cluster.topics.values().map(|it| (Target::Topic(it.name.clone()), it.retained));
        // The cluster refuses to delete the dropped messages of a queue that this list omits.
        let dropped = BTreeMap::from_iter(cluster.dropped.queues.iter().cloned());
        let queues = cluster.queues.values().map(|it| {
            (
                Target::Queue(it.name.clone()),
                message_count(it) + dropped.get(&it.name).unwrap_or(&0),
            )
        });
        for (target, count) in topics.chain(queues).filter(|(it, _)| !named.contains(it)) {
            let mut note = self.check_loss(None, &target, count);
            if let Target::Queue(name) = &target {
                note = note_of(note, self.check_completed(None, name, [u64::MAX, 0]));
            }
            let step = Step::Delete { target };
            self.add(Action::Delete, None, step, Vec::new()).note = note;
        }
        for name in cluster.definitions.users.keys() {
            if !self.file.users.contains_key(name) {
                self.check_not_caller(None, name);
                self.add(Action::Delete, None, Step::RemoveUser { name: name.clone() }, Vec::new());
            }
        }
    }
}

fn note_of(first: Option<String>, warnings: impl IntoIterator<Item = String>) -> Option<String> {
    first.into_iter().chain(warnings).reduce(|all, next| format!("{all}; {next}"))
}

fn action_for<T>(old: Option<T>) -> Action {
    if old.is_some() { Action::Change } else { Action::Create }
}

/// The file's queues, each after its dead-letter queue, which it would otherwise create without settings.
fn dead_letter_queues_first(file: &Definitions) -> Vec<&str> {
    let (mut ordered, mut seen) = (Vec::new(), BTreeSet::new());
    for first in file.queues.iter() {
        let chain = std::iter::successors(Some(first), |(_, queue)| {
            file.queues.get_key_value(queue.settings.retention.dead_letter.as_ref()?)
        });
        let chain = chain.map(|(name, _)| name.as_str()).take_while(|name| seen.insert(*name));
        ordered.extend(Vec::from_iter(chain).into_iter().rev());
    }
    ordered
}
