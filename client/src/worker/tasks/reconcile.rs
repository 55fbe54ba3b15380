//! Keeps an app's schedules, subscriptions and limits as `ownership` wants them, with a round every few seconds.

use super::app::{App, Source, Trigger};
use super::marks::{self, Claim, Problem, SCHEDULE_PREFIX};
use super::ownership::{Found, Owner, Step, Survey};
use super::port::{Command, Severity};
use crate::api::Client;
use crate::error::{ErrorKind, QueueError};
use crate::leases::lock;
use crate::worker::calls::is_cluster_replaced;
use crate::worker::error::WorkError;
use queues::{Description, QueueSettings, SubscriptionsOf, Target};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

const ROUND_INTERVAL: Duration = Duration::from_secs(3);
const SETUP_RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Other rounds read only the served queues, unless something is amiss there.
const ROUNDS_PER_FULL_SURVEY: u32 = 20;
/// Later warnings may be repeated.
const REMEMBERED_WARNINGS_MAX: usize = 1_024;

/// What the pool's driver and the rounds tell each other.
#[derive(Default, Debug)]
pub(super) struct Observations {
    /// When the cluster last answered a round.
    answered_at: Option<Instant>,
    /// For each source, a recent call that the worker could not run.
    pub(super) problems: BTreeMap<usize, Problem>,
    /// The delivery limit of each source, once it is known.
    pub(super) delivery_limits: Vec<Option<u32>>,
    /// Why the worker has to end.
    pub(super) failure: Option<String>,
}

impl Observations {
    pub(super) fn is_connected(&self) -> bool {
        self.answered_at.is_some_and(|it| it.elapsed() < 4 * ROUND_INTERVAL)
    }
}

enum Halt {
    /// Another worker has changed a claim meanwhile.
    Outdated,
    /// With what could not be done.
    Failed(String, QueueError),
}

impl From<QueueError> for Halt {
    fn from(error: QueueError) -> Self {
        Self::Failed("set up the app's queues".to_owned(), error)
    }
}

pub(super) struct Reconciler<'a> {
    client: &'a Client,
    app: &'a App,
    owner: Option<Owner<'a>>,
    log: mpsc::UnboundedSender<Command>,
    observations: &'a Mutex<Observations>,
    warnings: BTreeSet<String>,
}

impl<'a> Reconciler<'a> {
    pub(super) fn new(
        client: &'a Client,
        app: &'a App,
        sets_up: bool,
        log: mpsc::UnboundedSender<Command>,
        observations: &'a Mutex<Observations>,
    ) -> Self {
        let owner = sets_up.then(|| Owner::new(app));
        Self { client, app, owner, log, observations, warnings: BTreeSet::new() }
    }

    /// Completes the first round.
    pub(super) async fn set_up(&mut self) -> Result<(), String> {
        loop {
            let (what, error) = match self.round(true).await {
                Ok(()) => break,
                Err(Halt::Outdated) => continue,
                Err(Halt::Failed(what, error)) => (what, error),
            };
            match error.kind() {
                _ if is_cluster_replaced(&error) => {
                    return Err(WorkError::ClusterReplaced.to_string());
                }
                // A full cluster needs its workers most. Later rounds go on with the start.
                ErrorKind::QuotaExceeded | ErrorKind::DiskFull => {
                    self.warn(format!("cannot {what} yet: {error}"));
                    break;
                }
                // A new cluster supports all calls only once all of its nodes have started.
                kind if is_outage(kind) || kind == ErrorKind::Unsupported => {
                    self.log(Severity::Warning, format!("waiting for the cluster: {error}"));
                }
                // Another worker of this version was faster.
                ErrorKind::NotFound | ErrorKind::AlreadyExists => {}
                _ => return Err(format!("cannot {what}: {error}")),
            }
            sleep(SETUP_RETRY_PAUSE).await;
        }
        lock(self.observations).answered_at = Some(Instant::now());
        Ok(())
    }

    pub(super) async fn keep_up(&mut self) -> Infallible {
        for round in (1..=ROUNDS_PER_FULL_SURVEY).cycle() {
            sleep(ROUND_INTERVAL).await;
            let is_starting = self.owner.as_ref().is_some_and(|it| it.is_starting);
            match self.round(is_starting || round == ROUNDS_PER_FULL_SURVEY).await {
                Ok(()) | Err(Halt::Outdated) => {}
                Err(Halt::Failed(_, error)) if is_outage(error.kind()) => continue,
                Err(Halt::Failed(what, error)) if is_denial(&error) => {
                    lock(self.observations).failure = Some(format!("cannot {what}: {error}"));
                }
                Err(Halt::Failed(what, error)) => self.warn(format!("cannot {what}: {error}")),
            }
            lock(self.observations).answered_at = Some(Instant::now());
        }
        unreachable!("a cycle has no end")
    }

    async fn round(&mut self, is_full: bool) -> Result<(), Halt> {
        let served = BTreeSet::from_iter(self.app.sources.iter().map(|it| it.queue.clone()));
        let Some(before) = self.owner.clone() else {
            let queues = self.describe(served.iter()).await?;
            self.note_limits(&queues);
            return Ok(());
        };
        let mut survey = self.survey(&before, &(&served | &before.former), false).await?;
        self.note_limits(&survey.queues);
        let mut owner = before.clone();
        let mut steps = owner.plan(&survey);
        if is_full || steps.iter().any(|it| !matches!(it, Step::Warn(_))) {
            let queues = &(&served | &self.app.queues) | &before.linked(&survey);
            (survey, owner) = (self.survey(&before, &queues, true).await?, before);
            steps = owner.plan(&survey);
        }
        self.owner = Some(owner);
        let mut first_failure = None;
        // What may replace a trigger has to exist before that goes.
        let is_removal = |step: &Step| matches!(step, Step::Replace { new: None, .. });
        steps.sort_by_key(is_removal);
        for step in steps {
            if first_failure.is_some() && is_removal(&step) {
                break;
            }
            match self.take(step).await {
                // One task's trouble does not keep the others from their schedules.
                Err(Halt::Failed(what, error)) if !is_outage(error.kind()) => {
                    first_failure.get_or_insert(Halt::Failed(what, error));
                }
                taken => taken?,
            }
        }
        first_failure.map_or(Ok(()), Err)?;
        self.owner().is_starting = false;
        self.note_problems(&survey).await
    }

    fn owner(&mut self) -> &mut Owner<'a> {
        self.owner.as_mut().expect("only an owner takes steps")
    }

    /// Reads these queues with their triggers. A full survey also finds the app's triggers on any other queue.
    async fn survey(
        &mut self,
        owner: &Owner<'_>,
        queues: &BTreeSet<String>,
        is_full: bool,
    ) -> Result<Survey, QueueError> {
        let (client, mut survey) = (self.client, Survey::default());
        let everywhere = if is_full { optional(client.schedules().await)? } else { None };
        let lists_each = everywhere.is_none();
        let has_cron =
            self.app.tasks.iter().any(|it| matches!(it.trigger, Some((_, Trigger::Schedule(_)))));
        if is_full && lists_each && has_cron {
            self.warn("without the permission to observe, a schedule that moves may stay on its old queue too".into());
        }
        let (mut schedules, mut subscriptions) = (everywhere.unwrap_or_default(), Vec::new());
        for queue in queues {
            if lists_each {
                schedules
                    .extend(optional(client.queue(queue).schedules().await)?.unwrap_or_default());
            }
            if is_full || self.app.subscriber_of(queue).is_some() {
                let of = SubscriptionsOf::Target(Target::Queue(queue.clone()));
                subscriptions.extend(optional(client.subscriptions(of).await)?.unwrap_or_default());
            }
        }
        for task in self.app.tasks.iter().filter(|_| is_full) {
            if let Some((_, Trigger::Subscription(topic, _))) = &task.trigger {
                subscriptions.extend(
                    optional(client.topic(topic).subscriptions().await)?.unwrap_or_default(),
                );
            }
        }
        let subscriptions = BTreeMap::from_iter(subscriptions.into_iter().map(|it| (it.id, it)));
        for schedule in schedules {
            let is_untrackable = !client.queue(&schedule.queue).supports_jobs().await?;
            survey.triggers.extend(Found::of_schedule(schedule, is_untrackable));
        }
        survey.triggers.extend(subscriptions.into_values().filter_map(Found::of_subscription));
        let with_triggers =
            survey.triggers.iter().filter(|it| owner.is_own(it)).map(|it| &it.queue);
        survey.queues = self.describe(queues.iter().chain(with_triggers)).await?;
        Ok(survey)
    }

    async fn describe(
        &self,
        queues: impl Iterator<Item = &String>,
    ) -> Result<BTreeMap<String, Description>, QueueError> {
        let mut all = BTreeMap::new();
        for queue in BTreeSet::from_iter(queues) {
            let found = optional(self.client.queue(queue).describe().await)?;
            all.extend(found.map(|it| (queue.clone(), it)));
        }
        Ok(all)
    }

    fn note_limits(&self, queues: &BTreeMap<String, Description>) {
        let limit = |it: &Source| queues.get(&it.queue)?.settings.retention.max_deliveries;
        lock(self.observations).delivery_limits = self.app.sources.iter().map(limit).collect();
    }

    async fn take(&mut self, step: Step) -> Result<(), Halt> {
        match step {
            Step::Limits(source) => self.set_limits(source).await?,
            Step::Claim { queue, old, new } => {
                let (app, mut is_outdated) = (&self.app.name, false);
                let replace = |settings: &mut QueueSettings| {
                    let current = Claim::read(settings, app);
                    is_outdated = current != old && current != new;
                    if !is_outdated {
                        Claim::write(new.as_ref(), settings, app);
                    }
                };
                let written = match old {
                    Some(_) => self.client.queue(&queue).update(replace).await.map(drop),
                    None => self.declare(&queue, replace).await,
                };
                match written {
                    Err(error) if error.kind() == ErrorKind::NotFound => is_outdated = true,
                    Err(error) if is_denial(&error) => drop(self.owner().unclaimable.insert(queue)),
                    written => written?,
                }
                if is_outdated {
                    return Err(Halt::Outdated);
                }
            }
            Step::Replace { old, new } => self.replace(old, new).await?,
            Step::Warn(text) => self.warn(text),
        }
        Ok(())
    }

    async fn set_limits(&mut self, source: usize) -> Result<(), QueueError> {
        let (source, deliveries) = (&self.app.sources[source], self.owner().deliveries());
        let (queue, dead_letter) = (&source.queue, &source.dead_letter);
        match self.declare(queue, |it| marks::set_limits(it, deliveries, dead_letter)).await {
            Err(error) if is_denial(&error) => {
                self.owner().unlimitable.insert(queue.clone());
                if source.yields_to.is_none() {
                    self.warn(format!(
                        "cannot set up the dead-letter queue of queue {queue}, which needs the permission to manage \
                         `{queue}` and `{dead_letter}`; without one, failed calls are kept as dropped messages"
                    ));
                }
                Ok(())
            }
            done => done,
        }
    }

    /// Changes the settings of a queue, which it creates if need be.
    async fn declare(
        &self,
        queue: &str,
        mut change: impl FnMut(&mut QueueSettings),
    ) -> Result<(), QueueError> {
        let queue = self.client.queue(queue);
        match queue.update(&mut change).await {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let mut settings = QueueSettings::default();
                change(&mut settings);
                queue.create(settings).await
            }
            updated => updated.map(drop),
        }
    }

    async fn replace(&mut self, mut old: Vec<Found>, new: Option<Found>) -> Result<(), Halt> {
        let (client, was_paused) = (self.client, old.iter().any(|it| it.is_paused));
        let in_place = new.as_ref().and_then(|new| old.iter().position(|it| it.has_place_of(new)));
        let in_place = in_place.map(|at| old.remove(at));
        let set = async {
            let Some(Found { queue, task, trigger, .. }) = &new else { return Ok(()) };
            let done = match (trigger, &in_place) {
                (Trigger::Schedule(settings), _) => {
                    let schedule = client.queue(queue).schedule(format!("{SCHEDULE_PREFIX}{task}"));
                    let mut settings = settings.clone();
                    settings.track &= client.queue(queue).supports_jobs().await?;
                    match schedule.set(settings).await {
                        Ok(()) if was_paused => schedule.pause().await,
                        done => done,
                    }
                }
                (Trigger::Subscription(topic, settings), Some(old)) => {
                    client.topic(topic).change(old.id, settings.clone()).await
                }
                (Trigger::Subscription(topic, settings), None) => {
                    client.topic(topic).subscribe(settings.clone()).await.map(drop)
                }
            };
            let verb =
                if matches!(trigger, Trigger::Schedule(_)) { "schedule" } else { "subscribe" };
            done.map_err(|error| Halt::Failed(format!("{verb} the task `{task}`"), error))
        };
        let remove = async {
            for Found { queue, task, trigger, id, .. } in &old {
                let (what, removed) = match trigger {
                    Trigger::Schedule(_) => {
                        let schedule =
                            client.queue(queue).schedule(format!("{SCHEDULE_PREFIX}{task}"));
                        ("schedule", schedule.delete().await)
                    }
                    Trigger::Subscription(topic, _) => {
                        ("subscription", client.topic(topic).unsubscribe(*id).await)
                    }
                };
                let what = format!("the outdated {what} of the task `{task}` on queue {queue}");
                match removed {
                    Ok(()) => self.log(Severity::Info, format!("removed {what}")),
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(Halt::Failed(format!("remove {what}"), error)),
                }
            }
            Ok(())
        };
        if new.as_ref().is_some_and(|it| matches!(it.trigger, Trigger::Subscription(..))) {
            // No message may fall between the two.
            set.await?;
            return remove.await;
        }
        // No tick may come from both schedules.
        remove.await?;
        set.await
    }

    /// Leaves a note for `posthaste doctor` on a queue while a call waits there that no worker can run.
    async fn note_problems(&mut self, survey: &Survey) -> Result<(), Halt> {
        let mut recent = std::mem::take(&mut lock(self.observations).problems);
        for (at, source) in self.app.sources.iter().enumerate() {
            let (queue, Some(found)) =
                (self.client.queue(&source.queue), survey.queues.get(&source.queue))
            else {
                continue;
            };
            let old = Problem::read(&found.settings);
            if let Some(old) = &old
                && optional(queue.details(&[old.message()]).await)?.is_none_or(|it| it[0].is_some())
            {
                continue;
            }
            let new = recent.remove(&at);
            if old != new && !self.owner().unclaimable.contains(&source.queue) {
                optional(queue.update(|it| Problem::write(new.as_ref(), it)).await)?;
            }
        }
        Ok(())
    }

    fn warn(&mut self, text: String) {
        if self.warnings.len() >= REMEMBERED_WARNINGS_MAX {
            self.warnings.clear();
        }
        if self.warnings.insert(text.clone()) {
            self.log(Severity::Warning, text);
        }
    }

    fn log(&self, severity: Severity, text: String) {
        let _logged = self.log.send(Command::Log(severity, text));
    }
}

fn is_outage(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::Unavailable | ErrorKind::OutcomeUnknown | ErrorKind::ReplyLost)
}

fn is_denial(error: &QueueError) -> bool {
    error.kind() == ErrorKind::PermissionDenied
}

/// `None` for what does not exist, or is not the worker's to see.
fn optional<T>(result: Result<T, QueueError>) -> Result<Option<T>, QueueError> {
    match result {
        Err(error) if is_denial(&error) || error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
