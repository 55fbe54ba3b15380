//! Reads what a cluster has, for an export or a plan. Each read is linearizable, but they are not one snapshot.

use super::error::Error;
use super::file::Definitions;
use super::queue::{QueueDefinition, check_not_reserved};
use super::schedule::ScheduleDefinition;
use super::settings::SettingsDefinition;
use super::subscription::SubscriptionDefinition;
use super::topic::TopicDefinition;
use super::user::UserDefinition;
use client::admin::User;
use client::tasks::marks;
use client::{
    Client, CompletedJobs, DroppedStatus, Pool, QueueError, QueueFlow, QueueInfo, Refusal,
    Subscription, SubscriptionsOf, Target, TopicInfo,
};
use queues::KeepDropped;
use std::collections::{BTreeMap, BTreeSet};

/// The most descriptions that are asked for at a time.
const READS_IN_FLIGHT_MAX: usize = 64;

/// A whole cluster as definitions.
#[derive(Debug)]
#[non_exhaustive]
pub struct Export {
    /// What the caller may see.
    pub definitions: Definitions,
    /// Whether there may be users that the caller may not see.
    pub lacks_users: bool,
}

/// Reads a whole cluster.
///
/// # Errors
/// The cluster cannot be read.
pub async fn export(client: &Client) -> Result<Export, Error> {
    let state = ClusterState::read(client, &Definitions::default(), true).await?;
    let lacks_users = state.caller.is_some() && !state.sees_users();
    let mut definitions = state.definitions;
    definitions.settings.keep_dropped_millis.take_if(|it| *it == KeepDropped::DEFAULT.0);
    definitions.subscriptions.extend(state.subscriptions.iter().map(SubscriptionDefinition::of));
    // A dead-letter queue may have been deleted. Applying the file creates it, so the file has it.
    for required in definitions.required().into_keys() {
        match required {
            Target::Queue(name) => drop(definitions.queues.entry(name).or_default()),
            other => drop(definitions.topics.entry(other.name().to_owned()).or_default()),
        }
    }
    Ok(Export { definitions, lacks_users })
}

/// What a cluster has, without the settings, schedules and subscriptions that task workers own.
#[derive(Default)]
pub(super) struct ClusterState {
    /// The settings, the users, and the queues and topics that were asked for.
    pub(super) definitions: Definitions,
    pub(super) queues: BTreeMap<String, QueueInfo>,
    pub(super) topics: BTreeMap<String, TopicInfo>,
    /// The revisions of the queues and topics that were asked for, and their balances.
    pub(super) details: BTreeMap<Target, (u64, QueueFlow)>,
    /// The cluster's time, in milliseconds since 1970.
    pub(super) now_millis: Option<u64>,
    pub(super) state_bytes_max: Option<u64>,
    pub(super) dropped: DroppedStatus,
    /// When each missing queue dropped its oldest message, in milliseconds since 1970, if the caller may know.
    pub(super) oldest_dropped: BTreeMap<String, u64>,
    /// For each queue that was asked for, and keeps any.
    pub(super) completed: BTreeMap<String, CompletedJobs>,
    /// Ordered by topic, target and id.
    pub(super) subscriptions: Vec<Subscription>,
    /// The queues and topics that task workers use, among those that were asked for.
    pub(super) used_by_workers: BTreeSet<Target>,
    /// The names of their schedules.
    pub(super) schedules_of_workers: BTreeSet<String>,
    /// `None` for a caller without a pass.
    pub(super) caller: Option<User>,
}

impl ClusterState {
    /// Reads the cluster, with the settings of the queues and topics that `file` affects, or with `reads_all` of all.
    pub(super) async fn read(
        client: &Client,
        file: &Definitions,
        reads_all: bool,
    ) -> Result<Self, Error> {
        // A default below that of completed jobs applies to those of any queue without its own.
        let default = file.settings.keep_dropped_millis;
        let reads_all =
            reads_all || default.is_some_and(|it| it < CompletedJobs::KEEP_MILLIS_DEFAULT);
        let named = file.named();
        let mut state = Self { caller: client.admin().whoami().await?, ..Self::default() };
        let is_wanted = |target: Target| reads_all || named.contains(&target);
        state.dropped = client.dropped_status().await?;
        // Their settings tell whether a change of the default retention affects them.
        let keeping = BTreeSet::from_iter(state.dropped.queues.iter().map(|it| it.0.clone()));
        let schedules = client.schedules().await?;
        let with_tasks = schedules.iter().filter(|it| marks::may_own_schedule(it));
        let with_tasks = BTreeSet::from_iter(with_tasks.map(|it| it.queue.clone()));
        state
            .read_queues(client, |name| {
                keeping.contains(name)
                    || with_tasks.contains(name)
                    || is_wanted(Target::Queue(name.to_owned()))
            })
            .await?;
        for name in keeping.iter().filter(|it| !state.queues.contains_key(*it)) {
            if is_wanted(Target::Queue(name.clone()))
                && let Ok(page) = client.queue(name).dropped(Default::default(), 1).await
                && let Some(oldest) = page.messages.first()
            {
                state.oldest_dropped.insert(name.clone(), oldest.info.dropped_at.millis());
            }
        }
        for target in &named {
            if let Target::Queue(name) = target
                && !state.queues.contains_key(name)
                && let Ok(it @ CompletedJobs { kept: 1.., .. }) =
                    client.queue(name).completed_jobs().await
            {
                state.completed.insert(name.clone(), it);
            }
        }
        state.read_topics(client, |name| is_wanted(Target::Topic(name.to_owned()))).await?;
        let usage = client.admin().usage().await?;
        let bound = usage.pool(Pool::State).map(|pool| pool.max);
        state.state_bytes_max = bound;
        state.now_millis =
            client.admin().time().await?.cluster.map(|it| it.claim.middle().as_millis());
        let state_bytes_max = Some(bound.filter(|_| usage.is_bound_set));
        for it in schedules {
            let queue = Target::Queue(it.queue.clone());
            if marks::owns_schedule(&it, state.used_by_workers.contains(&queue)) {
                state.used_by_workers.insert(queue);
                state.schedules_of_workers.insert(it.name);
                continue;
            }
            let paused = it.paused.then_some(true);
            let schedule = ScheduleDefinition { line: None, settings: it.settings, paused };
            state.definitions.schedules.insert((it.queue, it.name), schedule);
        }
        let agreement = client.admin().agreement().await?.agreement;
        state.definitions.settings =
            SettingsDefinition::of_cluster(&agreement.settings, state_bytes_max);
        state.definitions.settings.keep_dropped_millis = Some(state.dropped.keep_millis);
        if state.sees_users() {
            let users = client.admin().users().await?.into_iter();
            let users = users.map(|it| (it.name, UserDefinition { line: None, rights: it.rights }));
            state.definitions.users.extend(users);
        }
        Ok(state)
    }

    pub(super) fn sees_users(&self) -> bool {
        self.caller.as_ref().is_some_and(|user| user.rights.administer)
    }

    async fn read_queues(
        &mut self,
        client: &Client,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<(), Error> {
        let listed = client.list().await?.into_iter();
        let listed = listed.filter(|it| check_not_reserved(&it.name).is_ok());
        self.queues.extend(listed.map(|it| (it.name.clone(), it)));
        let windows = client.ordered_queues().await?;
        let describe = |name: &str| {
            let queue = client.queue(name);
            async move {
                let (described, flow) = (queue.describe().await?, queue.flow().await?);
                match queue.completed_jobs().await {
                    Err(QueueError::TooOld) => Ok((described, flow, None)),
                    completed => Ok((described, flow, Some(completed?).filter(|it| it.kept > 0))),
                }
            }
        };
        for (name, (mut described, flow, completed)) in
            describe_each(&mut self.queues, is_wanted, describe).await?
        {
            self.details.insert(Target::Queue(name.clone()), (described.revision, flow));
            self.completed.extend(completed.map(|it| (name.clone(), it)));
            if marks::is_claimed(&described.settings) {
                let dead_letter = described.settings.retention.dead_letter.clone();
                let names = [name.clone(), format!("{name}.dead")].into_iter().chain(dead_letter);
                self.used_by_workers.extend(names.map(Target::Queue));
            }
            marks::strip(&mut described.settings);
            let window_millis = windows.get(&name).map(|window| window.as_millis() as u64);
            let queue = QueueDefinition {
                settings: described.settings,
                window_millis,
                ..Default::default()
            };
            self.definitions.queues.insert(name, queue);
        }
        Ok(())
    }

    async fn read_topics(
        &mut self,
        client: &Client,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<(), Error> {
        self.topics.extend(client.topics().await?.into_iter().map(|it| (it.name.clone(), it)));
        let describe = |name: &str| {
            let topic = client.topic(name);
            async move { Ok((topic.describe().await?, topic.flow().await?, topic.routing().await?)) }
        };
        for (name, (described, flow, routing)) in
            describe_each(&mut self.topics, is_wanted, describe).await?
        {
            self.details.insert(Target::Topic(name.clone()), (described.revision, flow));
            let isolates = routing.isolates_subscribers;
            let topic = TopicDefinition { line: None, settings: described.settings, isolates };
            self.definitions.topics.insert(name, topic);
        }
        self.subscriptions = client.subscriptions(SubscriptionsOf::Cluster).await?;
        for it in self.subscriptions.extract_if(.., |it| marks::owns_subscription(&it.settings)) {
            self.used_by_workers.extend([Target::Topic(it.topic), it.settings.target]);
        }
        self.subscriptions
            .sort_by(|a, b| (&a.topic, &a.settings.target).cmp(&(&b.topic, &b.settings.target)));
        Ok(())
    }
}

/// Describes the wanted queues or topics, several at a time. Those that have gone meanwhile are taken from `listed`.
async fn describe_each<Info, T: Send + 'static, Call>(
    listed: &mut BTreeMap<String, Info>,
    is_wanted: impl Fn(&str) -> bool,
    describe: impl Fn(&str) -> Call,
) -> Result<Vec<(String, T)>, QueueError>
where
    Call: Future<Output = Result<T, QueueError>> + Send + 'static,
{
    let names = Vec::from_iter(listed.keys().filter(|name| is_wanted(name)).cloned());
    let mut all = Vec::new();
    for names in names.chunks(READS_IN_FLIGHT_MAX) {
        let calls = Vec::from_iter(names.iter().map(|name| tokio::spawn(describe(name))));
        for (name, call) in names.iter().zip(calls) {
            match call.await.expect("a read neither panics nor is aborted") {
                Err(error) if is_missing(&error) => drop(listed.remove(name)),
                described => all.push((name.clone(), described?)),
            }
        }
    }
    Ok(all)
}

pub(super) fn is_missing(error: &QueueError) -> bool {
    matches!(
        error.refusal(),
        Some(Refusal::NoQueue | Refusal::NoTopic | Refusal::NoSubscription | Refusal::NoSchedule)
    )
}
