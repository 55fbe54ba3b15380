//! One change of a cluster: how it is shown, who may make it, and the calls that make it.
//!
//! A change is safe to repeat, and succeeds if another client has just made it. So several nodes can apply one file at
//! once.

use super::cluster::is_missing;
use super::entries::Difference;
use super::error::Error;
use super::queue::{self, QueueDefinition};
use super::schedule::ScheduleKey;
use super::subscription::{subscribe_action, target_key};
use client::admin::{AccessError, AskError, SettingsChange, User};
use client::{
    Client, OperateError, Order, Precondition, Queue, QueueError, QueueSettings, Refusal, Rights,
    ScheduleSettings, SubscriptionSettings, Target, Topic, TopicSettings,
};
use engine::access::{Denied, Right};
use engine::state_machine::StateMachine;
use queues::{Queues, TopicAction, TopicOperation};
use serde_json::{Value, json};
use server::escape::Escaped;
use std::fmt;
use std::time::Duration;

/// The pause before a change of settings or users is asked for again, while another is under way.
const PENDING_PAUSE: Duration = Duration::from_millis(20);
const PENDING_ATTEMPTS_MAX: usize = 500;

/// One change. It displays as a title, and a line for each setting.
#[derive(Clone, Debug)]
pub struct Change {
    pub(super) action: Action,
    pub(super) step: Step,
    pub(super) line: Option<usize>,
    pub(super) differences: Vec<Difference>,
    /// A consequence that the user should know of.
    pub(super) note: Option<String>,
    /// The revision of the queue or topic that the change was planned for.
    pub(super) revision: Option<u64>,
    /// Whether the user has allowed it to destroy messages.
    pub(super) may_destroy: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Create,
    Change,
    Delete,
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    Settings(SettingsChange),
    StateBytesMax(Option<u64>),
    KeepDropped(Duration),
    /// Creates a queue or topic that the file only refers to.
    Require(Target),
    Queue {
        name: String,
        queue: Box<QueueDefinition>,
    },
    Order {
        name: String,
        window_millis: Option<u64>,
    },
    Topic {
        name: String,
        settings: TopicSettings,
    },
    Isolate {
        name: String,
        is_on: bool,
    },
    /// Adds a subscription, or changes that with the id.
    Subscription {
        topic: String,
        id: Option<u64>,
        settings: Box<SubscriptionSettings>,
    },
    /// Sets a schedule, or deletes it if there are no settings.
    Schedule {
        key: ScheduleKey,
        settings: Option<Box<ScheduleSettings>>,
    },
    PauseSchedule {
        key: ScheduleKey,
        is_paused: bool,
    },
    User {
        name: String,
        rights: Box<Rights>,
    },
    Unsubscribe {
        topic: String,
        id: u64,
        target: Target,
    },
    Delete {
        target: Target,
    },
    RemoveUser {
        name: String,
    },
}

impl Change {
    /// The line of the file that asks for this change.
    #[must_use]
    pub fn line(&self) -> Option<usize> {
        self.line
    }

    /// What is done to what, on one line.
    #[must_use]
    pub fn title(&self) -> String {
        let mut subject = match self.subject() {
            (kind, Some(topic), Some(target)) => format!("{kind} of {target} to topic `{topic}`"),
            (kind, Some(name), None) => format!("{kind} `{name}`"),
            (kind, None, _) => kind.to_owned(),
        };
        if let Step::Schedule { key: (queue, _), .. }
        | Step::PauseSchedule { key: (queue, _), .. } = &self.step
        {
            subject += &format!(" of queue `{queue}`");
        }
        Escaped(format!("{} {subject}", self.verb())).to_string()
    }

    /// The change for programs. The values of its settings are TOML.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let (kind, name, target) = self.subject();
        let settings = self.differences.iter();
        let settings = settings.map(|it| json!({"key": it.key, "from": it.from, "to": it.to}));
        let mut value = json!({
            "action": self.verb(),
            "kind": kind,
            "line": self.line,
            "settings": Value::from_iter(settings),
            "note": self.note,
        });
        match target {
            Some(to) => (value["topic"], value[target_key(to)]) = (name.into(), to.name().into()),
            None => value["name"] = name.into(),
        }
        if let Step::Schedule { key: (queue, _), .. }
        | Step::PauseSchedule { key: (queue, _), .. } = &self.step
        {
            value["queue"] = queue.as_str().into();
        }
        value
    }

    fn verb(&self) -> &'static str {
        match self.action {
            Action::Create => "create",
            Action::Change => "change",
            Action::Delete => "delete",
        }
    }

    /// The kind of thing and its name; for a subscription, its topic and its target.
    fn subject(&self) -> (&'static str, Option<&str>, Option<&Target>) {
        match &self.step {
            Step::Settings(_) | Step::StateBytesMax(_) | Step::KeepDropped(_) => {
                ("settings", None, None)
            }
            Step::Require(target) | Step::Delete { target, .. } => {
                let kind = if matches!(target, Target::Queue(_)) { "queue" } else { "topic" };
                (kind, Some(target.name()), None)
            }
            Step::Queue { name, .. } | Step::Order { name, .. } => ("queue", Some(name), None),
            Step::Topic { name, .. } | Step::Isolate { name, .. } => ("topic", Some(name), None),
            Step::Subscription { topic, settings, .. } => {
                ("subscription", Some(topic), Some(&settings.target))
            }
            Step::Unsubscribe { topic, target, .. } => ("subscription", Some(topic), Some(target)),
            Step::Schedule { key: (_, name), .. } | Step::PauseSchedule { key: (_, name), .. } => {
                ("schedule", Some(name), None)
            }
            Step::User { name, .. } | Step::RemoveUser { name } => ("user", Some(name), None),
        }
    }

    /// Checks the user's rights as the leader will.
    pub(super) fn check_rights(&self, user: &User) -> Result<(), Denied> {
        let on_topic = |topic: &str, action: TopicAction| {
            let mut command = Vec::new();
            TopicOperation::new(topic, action).encode_into(&mut command);
            Queues::permits(user, &command)
        };
        match &self.step {
            Step::Settings(_)
            | Step::StateBytesMax(_)
            | Step::KeepDropped(_)
            | Step::User { .. }
            | Step::RemoveUser { .. } => user.check_administer(),
            Step::Require(target) | Step::Delete { target, .. } => match target {
                Target::Queue(name) => user.check(Right::Manage, name),
                topic => user.check_topic(Right::Manage, topic.name()),
            },
            Step::Queue { name, queue } => {
                Queues::permits(user, &queue::command(name, &queue.settings))
            }
            Step::Schedule { key: (queue, _), settings } => {
                settings.iter().try_for_each(|_| user.check(Right::Send, queue))?;
                user.check(Right::Manage, queue)
            }
            Step::Order { name, .. } | Step::PauseSchedule { key: (name, _), .. } => {
                user.check(Right::Manage, name)
            }
            Step::Topic { name, .. } | Step::Isolate { name, .. } => {
                user.check_topic(Right::Manage, name)
            }
            Step::Subscription { topic, settings, .. } => {
                on_topic(topic, subscribe_action(settings))
            }
            Step::Unsubscribe { topic, id, target } => {
                on_topic(topic, TopicAction::Unsubscribe { id: *id, target: target.clone() })
            }
        }
    }

    /// Like [`perform`](Self::perform), but leaves a queue or topic alone that has changed since the plan, and returns
    /// false then.
    pub(super) async fn perform_as_planned(&self, client: &Client) -> Result<bool, Error> {
        let done = match (&self.step, self.revision.map(Precondition::Revision)) {
            (Step::Queue { name, queue }, None) => {
                self.queue(client, name).create(queue.settings.clone()).await
            }
            (Step::Queue { name, queue }, Some(unchanged)) => self
                .queue(client, name)
                .provided(unchanged)
                .update(|it| *it = queue.settings_over(it))
                .await
                .map(drop),
            (Step::Topic { name, settings }, None) => {
                client.topic(name).create(settings.clone()).await
            }
            (Step::Topic { name, settings }, Some(unchanged)) => {
                client.topic(name).provided(unchanged).set(settings.clone()).await
            }
            _ => return self.perform(client).await.map(|()| true),
        };
        match done {
            Err(error)
                if is_missing(&error)
                    || matches!(error.refusal(), Some(Refusal::Exists | Refusal::Changed)) =>
            {
                Ok(false)
            }
            done => Ok(done.map(|()| true)?),
        }
    }

    /// Narrows a user whose subscriptions or schedules stand in the way, and leaves those in place: a refusal would leave
    /// the user more than that. Returns false for any other change or obstacle.
    pub(super) async fn revoke_beside_dependents(&self, client: &Client) -> Result<bool, Error> {
        let Step::User { name, rights } = &self.step else { return Ok(false) };
        let Err(OperateError::Refused(AskError::Access(
            AccessError::HasDependents { .. } | AccessError::MayHaveDependents { .. },
        ))) = put_user(client, name, rights, false).await
        else {
            return Ok(false);
        };
        ask(|| {
            client.admin().set_rights_with(
                name,
                (**rights).clone(),
                client::admin::Dependents::Keep,
            )
        })
        .await?;
        Ok(true)
    }

    fn queue(&self, client: &Client, name: &str) -> Queue {
        if self.may_destroy { client.queue(name) } else { client.queue(name).non_destructive() }
    }

    fn topic(&self, client: &Client, name: &str) -> Topic {
        if self.may_destroy { client.topic(name) } else { client.topic(name).non_destructive() }
    }

    /// Makes the change, with one command that takes effect.
    ///
    /// # Errors
    /// The cluster refused it, or did not answer.
    pub async fn perform(&self, client: &Client) -> Result<(), Error> {
        let is_new = self.action == Action::Create;
        match &self.step {
            Step::Settings(change) => ask(|| client.admin().change_settings(*change)).await?,
            Step::StateBytesMax(bytes) => {
                ask(|| client.admin().set_state_bytes_max(*bytes)).await?
            }
            Step::KeepDropped(retention) => client.set_keep_dropped(*retention).await?,
            Step::Require(Target::Queue(name)) => {
                was_created(client.queue(name).create(QueueSettings::default()).await)?;
            }
            Step::Require(topic) => {
                was_created(client.topic(topic.name()).create(TopicSettings::default()).await)?;
            }
            Step::Queue { name, queue: wanted } => {
                let queue = self.queue(client, name);
                if !(is_new && was_created(queue.create(wanted.settings.clone()).await)?) {
                    queue.update(|settings| *settings = wanted.settings_over(settings)).await?;
                }
            }
            Step::Order { name, window_millis } => {
                let window = window_millis.map(Duration::from_millis);
                let order = window.map_or(Order::Log, |window| Order::SentAt { window });
                client.queue(name).set_order(order).await?;
            }
            Step::Topic { name, settings } => {
                let topic = self.topic(client, name);
                if !(is_new && was_created(topic.create(settings.clone()).await)?) {
                    topic.update(|it| it.clone_from(settings)).await?;
                }
            }
            Step::Isolate { name, is_on } => client.topic(name).isolate_subscribers(*is_on).await?,
            Step::Subscription { topic, id: None, settings } => {
                client.topic(topic).subscribe((**settings).clone()).await?;
            }
            Step::Subscription { topic, id: Some(id), settings } => {
                client.topic(topic).change(*id, (**settings).clone()).await?;
            }
            Step::Schedule { key: (queue, name), settings: Some(settings) } => {
                client.queue(queue).schedule(name).set((**settings).clone()).await?;
            }
            Step::Schedule { key: (queue, name), settings: None } => {
                if_found(client.queue(queue).schedule(name).delete().await)?;
            }
            Step::PauseSchedule { key: (queue, name), is_paused } => {
                let it = client.queue(queue).schedule(name);
                if_found(if *is_paused { it.pause().await } else { it.resume().await })?;
            }
            Step::User { name, rights } => put_user(client, name, rights, is_new).await?,
            Step::Unsubscribe { topic, id, .. } => {
                if_found(client.topic(topic).unsubscribe(*id).await)?;
            }
            Step::Delete { target: Target::Queue(name) } => {
                if_found(self.queue(client, name).delete().await)?;
            }
            Step::Delete { target } => {
                if_found(self.topic(client, target.name()).delete().await)?;
            }
            Step::RemoveUser { name } => ask(|| client.admin().remove_user(name)).await?,
        }
        Ok(())
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.title())?;
        for Difference { key, from, to } in &self.differences {
            match to {
                Some(to) => write!(f, "\n  {key} = {to}")?,
                None => write!(f, "\n  {key} is removed")?,
            }
            from.iter().try_for_each(|from| write!(f, " (was {from})"))?;
        }
        self.note.iter().try_for_each(|note| write!(f, "\n  note: {}", Escaped(note)))
    }
}

/// `false` if the queue or topic exists already.
fn was_created(created: Result<(), QueueError>) -> Result<bool, QueueError> {
    match created {
        Err(error) if error.refusal() == Some(Refusal::Exists) => Ok(false),
        created => created.map(|()| true),
    }
}

fn if_found<T>(result: Result<T, QueueError>) -> Result<Option<T>, QueueError> {
    match result {
        Err(error) if is_missing(&error) => Ok(None),
        result => result.map(Some),
    }
}

/// Asks for a change of settings or users, of which the leader takes one at a time.
async fn ask<T, Call>(call: impl Fn() -> Call) -> Result<(), OperateError>
where
    Call: Future<Output = Result<T, OperateError>>,
{
    for _ in 1..PENDING_ATTEMPTS_MAX {
        match call().await {
            Err(OperateError::Refused(AskError::Pending)) => {}
            answer => return answer.map(drop),
        }
        tokio::time::sleep(PENDING_PAUSE).await;
    }
    call().await.map(drop)
}

async fn put_user(
    client: &Client,
    name: &str,
    rights: &Rights,
    is_new: bool,
) -> Result<(), OperateError> {
    if is_new {
        // The pass is dropped: nobody knows the token until an administrator renews it.
        match ask(|| client.admin().add_user(name, rights.clone())).await {
            Err(OperateError::Refused(AskError::Access(AccessError::Exists { .. }))) => {}
            added => return added,
        }
    }
    ask(|| client.admin().set_rights(name, rights.clone())).await
}

/// The refusal of a change that would delete messages.
pub(super) fn holds_messages(target: &Target, count: u64) -> String {
    format!(
        "{target} holds {}, which would be deleted; `posthaste apply --delete-messages` allows that",
        messages(count)
    )
}

pub(super) fn messages(count: u64) -> String {
    if count == 1 { "1 message".to_owned() } else { format!("{count} messages") }
}
