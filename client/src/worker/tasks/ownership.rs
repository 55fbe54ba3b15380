//! Decides which version of an app owns its schedules and subscriptions, and what the owner has to change. Does no I/O,
//! and counts rounds instead of time. Next: `reconcile`, which surveys the cluster and takes the steps.
//!
//! The version that started last owns the queues that it serves, and records that in a [`Claim`] on each. A worker of
//! another version changes nothing there, and *challenges* the claim. If no worker answers for a few rounds, the
//! challenger takes over, as after a rollback. The owner also holds the *former* queues, which only the version that it
//! replaced had, until they are empty and no worker challenges it there.

use super::app::{App, Task, Trigger};
use super::marks::{self, APP_HEADER, Claim, SCHEDULE_PREFIX, SUBSCRIBER_APP, SUBSCRIBER_TASK};
use super::retry::SPARE_DELIVERIES;
use queues::{Description, ScheduleInfo, Subscription, TASK_HEADER};
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64;

/// A worker answers within two of its rounds.
const UNANSWERED_ROUNDS_MAX: u32 = 4;
/// A worker that serves a queue challenges its claim in every round.
const QUIET_ROUNDS_MIN: u32 = 10;
/// A claim names no more queues than this, since attributes are bounded.
const LINKED_QUEUES_MAX: usize = 128;

/// A schedule or subscription that calls a task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Found {
    pub(super) queue: String,
    pub(super) task: String,
    /// `None` if release 0.1.3 has set it, or if it is hidden.
    app: Option<String>,
    is_hidden: bool,
    /// Whether the cluster is too old to track its ticks.
    is_untrackable: bool,
    pub(super) trigger: Trigger,
    pub(super) is_paused: bool,
    /// That of a subscription.
    pub(super) id: u64,
}

impl Found {
    pub(super) fn of_schedule(it: ScheduleInfo, is_untrackable: bool) -> Option<Self> {
        let header = |name| Some(it.settings.headers.iter().find(|it| it.0 == name)?.1.clone());
        let (task, is_hidden) =
            (it.name.strip_prefix(SCHEDULE_PREFIX)?.to_owned(), marks::is_hidden(&it));
        (is_hidden || header(TASK_HEADER).as_ref() == Some(&task)).then_some(())?;
        let (app, trigger) = (header(APP_HEADER), Trigger::Schedule(it.settings));
        let (queue, is_paused) = (it.queue, it.paused);
        Some(Self { queue, task, app, is_hidden, is_untrackable, trigger, is_paused, id: 0 })
    }

    pub(super) fn of_subscription(it: Subscription) -> Option<Self> {
        let marks = &it.settings.attributes;
        let (app, task) = (marks.get(SUBSCRIBER_APP)?.clone(), marks.get(SUBSCRIBER_TASK)?.clone());
        let queue = it.settings.target.name().to_owned();
        let trigger = Trigger::Subscription(it.topic, it.settings);
        Some(Self {
            queue,
            task,
            app: Some(app),
            is_hidden: false,
            is_untrackable: false,
            trigger,
            is_paused: false,
            id: it.id,
        })
    }

    /// Whether the other can be set over it.
    pub(super) fn has_place_of(&self, other: &Self) -> bool {
        (&self.queue, &self.task) == (&other.queue, &other.task)
            && match (&self.trigger, &other.trigger) {
                (Trigger::Schedule(_), Trigger::Schedule(_)) => true,
                (Trigger::Subscription(own, _), Trigger::Subscription(topic, _)) => own == topic,
                _ => false,
            }
    }

    fn is_as(&self, wanted: &Self) -> bool {
        let mut trigger = self.trigger.clone();
        if let (Trigger::Schedule(own), Trigger::Schedule(other)) = (&mut trigger, &wanted.trigger)
        {
            own.track |= self.is_untrackable && other.track;
            if self.is_hidden {
                (own.body, own.headers) = (other.body.clone(), other.headers.clone());
            }
        }
        self.queue == wanted.queue && trigger == wanted.trigger
    }
}

/// What a round has read. The triggers were read first, so none is the work of a version that the queues do not show.
#[derive(Default, Debug)]
pub(super) struct Survey {
    pub(super) triggers: Vec<Found>,
    /// Those that exist, and that the worker may read.
    pub(super) queues: BTreeMap<String, Description>,
}

#[derive(Debug)]
pub(super) enum Step {
    /// Calls [`marks::set_limits`] for this source.
    Limits(usize),
    /// Replaces a claim, if it is still `old`. Otherwise the round is outdated.
    Claim {
        queue: String,
        old: Option<Claim>,
        new: Option<Claim>,
    },
    /// Gives a task this trigger or none, in place of the old ones.
    Replace {
        old: Vec<Found>,
        new: Option<Found>,
    },
    Warn(String),
}

/// One worker's part in this.
#[derive(Clone, Debug)]
pub(super) struct Owner<'a> {
    app: &'a App,
    version: u64,
    /// By task.
    wanted: BTreeMap<&'a str, Option<Found>>,
    /// Until a round has been completed.
    pub(super) is_starting: bool,
    /// The queues whose claims, and whose limits, the worker may not change.
    pub(super) unclaimable: BTreeSet<String>,
    pub(super) unlimitable: BTreeSet<String>,
    /// The former queues that it holds.
    pub(super) former: BTreeSet<String>,
    /// The claims of the last round, and for how many rounds each has stayed the same.
    seen: BTreeMap<String, (Claim, u32)>,
}

impl<'a> Owner<'a> {
    pub(super) fn new(app: &'a App) -> Self {
        let wanted = BTreeMap::from_iter(app.tasks.iter().map(|it| (&*it.name, marked(app, it))));
        let declared = (Vec::from_iter(wanted.values().flatten()), &app.queues);
        let version = xxh3_64(format!("{declared:?}").as_bytes());
        let (unclaimable, unlimitable, former, seen) = Default::default();
        Self { app, version, wanted, is_starting: true, unclaimable, unlimitable, former, seen }
    }

    /// The delivery limit of the app's queues. Any task can be sent to any of them.
    pub(super) fn deliveries(&self) -> u32 {
        self.app.attempts_max() + SPARE_DELIVERIES
    }

    /// The queues that claims on the served ones name.
    pub(super) fn linked(&self, survey: &Survey) -> BTreeSet<String> {
        let served = self.app.sources.iter().filter_map(|it| self.claim(survey, &it.queue));
        served.flat_map(|it| it.queues).collect()
    }

    /// Whether a trigger may belong to this app.
    pub(super) fn is_own(&self, found: &Found) -> bool {
        match &found.app {
            Some(app) => *app == self.app.name,
            None => !self.app.is_named || self.app.queues.contains(&found.queue),
        }
    }

    pub(super) fn plan(&mut self, survey: &Survey) -> Vec<Step> {
        let mut steps = self.limits(survey);
        let own = Vec::from_iter(survey.triggers.iter().filter(|it| self.is_own(it)));
        let known = own.iter().filter(|it| self.wanted.contains_key(&*it.task));
        let served = BTreeSet::from_iter(self.app.sources.iter().map(|it| it.queue.clone()));
        let mut former = self.linked(survey);
        former.retain(|it| !served.contains(it) && !self.app.queues.contains(it));
        let relevant = served.iter().chain(&former).chain(known.map(|it| &it.queue));
        let claims = relevant.filter_map(|it| Some((it.clone(), self.claim(survey, it)?)));
        let claims = BTreeMap::from_iter(claims);
        self.note_unchanged(&claims);
        let (mine, rivals): (BTreeMap<_, _>, BTreeMap<_, _>) =
            claims.into_iter().partition(|(_, it)| it.version == self.version);
        let mut abandoned = BTreeSet::from_iter(rivals.keys().cloned());
        abandoned.retain(|it| rivals[it].is_challenged && self.seen[it].1 >= UNANSWERED_ROUNDS_MAX);

        let is_moving = |it: &Found| self.wanted_here(&it.task).is_some();
        let mut obstacles =
            served.iter().chain(own.iter().filter(|it| is_moving(it)).map(|it| &it.queue));
        let mut generation = mine.values().map(|it| it.generation).max().unwrap_or(0);
        let rank = |generation| (generation, self.version);
        let outranks =
            |claim: &Claim, generation| (claim.generation, claim.version) > rank(generation);
        let takes_over = self.is_starting
            || obstacles.any(|it| {
                abandoned.contains(it) && (served.contains(it) || outranks(&rivals[it], generation))
            });
        if takes_over {
            generation = rivals.values().map(|it| it.generation + 1).fold(generation, u64::max);
        }
        former.retain(|it| rivals.contains_key(it) || mine.contains_key(it));
        let is_superseded = !takes_over && served.iter().any(|it| rivals.contains_key(it));
        let mut owned = served.clone();
        owned.retain(|it| takes_over || mine.contains_key(it) || !is_superseded);
        owned.retain(|it| self.is_starting || !self.unclaimable.contains(it));
        let replaced = served.iter().filter(|_| takes_over).filter_map(|it| rivals.get(it));
        let replaced = BTreeSet::from_iter(replaced.map(|it| it.version));
        let mut held = former.clone();
        held.retain(|it| {
            rivals.get(it).is_none_or(|claim| {
                replaced.contains(&claim.version) || abandoned.contains(it) && !is_superseded
            })
        });

        let with_triggers = self.wanted.values().flatten().map(|it| &it.queue);
        let links =
            former.iter().chain(with_triggers).chain(&self.app.queues).take(LINKED_QUEUES_MAX);
        let queues = BTreeSet::from_iter(links.cloned());
        // The former queues come first, since only the old claims on the others tell whose they were.
        for queue in held.iter().chain(&owned).filter(|it| !self.unclaimable.contains(*it)) {
            let (old, is_former) = (self.claim(survey, queue), held.contains(queue));
            let mut new = Some(Claim {
                generation,
                version: self.version,
                queues: if is_former { BTreeSet::new() } else { queues.clone() },
                is_challenged: false,
                answers: old.as_ref().map_or(0, |it| it.answers + u64::from(it.is_challenged)),
                is_former,
            });
            if is_former && old == new && self.seen[queue].1 >= QUIET_ROUNDS_MIN {
                match leftover_warning(&survey.queues[queue]) {
                    Some(text) => steps.push(Step::Warn(text)),
                    None => new = None,
                }
            }
            steps.extend((old != new).then(|| Step::Claim { queue: queue.clone(), old, new }));
        }
        owned.extend(held.iter().cloned());
        for (queue, claim) in &rivals {
            if !owned.contains(queue) && !claim.is_challenged && !self.unclaimable.contains(queue) {
                let new = Some(Claim { is_challenged: true, ..claim.clone() });
                steps.push(Step::Claim { queue: queue.clone(), old: Some(claim.clone()), new });
            }
        }

        let may_move = |queue: &String| match rivals.get(queue) {
            Some(claim) => {
                owned.contains(queue) || !served.contains(queue) && !outranks(claim, generation)
            }
            None => true,
        };
        let may_remove = |queue: &String| match rivals.contains_key(queue) {
            true => owned.contains(queue) || abandoned.contains(queue) && may_move(queue),
            false => !owned.is_empty(),
        };
        for (task, wanted) in &self.wanted {
            let mut old =
                Vec::from_iter(own.iter().filter(|it| it.task == *task).map(|it| (*it).clone()));
            match wanted {
                Some(new) if owned.contains(&new.queue) => {
                    let mut foreign = survey.triggers.iter().filter(|it| !self.is_own(it));
                    let foreign = foreign.find(|it| it.has_place_of(new));
                    old.extend(foreign.cloned());
                    if let Some(other) = old.iter().find(|it| !may_move(&it.queue)) {
                        steps.push(Step::Warn(taken_warning(other)));
                    } else if foreign.is_some() && !self.is_starting {
                        steps.push(Step::Warn(conflict_warning(new)));
                    } else if !matches!(&old[..], [only] if only.is_as(new)) {
                        steps.push(Step::Replace { old, new: Some(new.clone()) });
                    }
                }
                Some(_) => {}
                None => {
                    old.retain(|it| may_remove(&it.queue) && !self.may_be_missed(it));
                    steps.extend((!old.is_empty()).then_some(Step::Replace { old, new: None }));
                }
            }
        }
        for &found in own.iter().filter(|it| !self.wanted.contains_key(&*it.task)) {
            let is_strange = !self.app.queues.contains(&found.queue)
                && !served.contains(&found.queue)
                && !former.contains(&found.queue)
                && self
                    .claim(survey, &found.queue)
                    .is_none_or(|it| !replaced.contains(&it.version));
            match (owned.contains(&found.queue), &found.app) {
                (true, Some(_)) if self.may_be_missed(found) => {}
                (true, Some(_)) => {
                    steps.push(Step::Replace { old: vec![found.clone()], new: None })
                }
                (true, None) => steps.push(Step::Warn(obsolete_warning(found))),
                // It may also be of another app in the same package.
                (false, Some(_)) if is_strange && self.is_starting => {
                    steps.push(Step::Warn(obsolete_warning(found)));
                }
                _ => {}
            }
        }
        let of_old_name = survey.triggers.iter().filter(|it| self.is_of_old_name(survey, it));
        steps.extend(of_old_name.map(|it| Step::Warn(obsolete_warning(it))));
        self.former = held;
        steps
    }

    fn claim(&self, survey: &Survey, queue: &str) -> Option<Claim> {
        Claim::read(&survey.queues.get(queue)?.settings, &self.app.name)
    }

    /// The task's trigger, if that is on a served queue.
    fn wanted_here(&self, task: &str) -> Option<&Found> {
        self.wanted.get(task)?.as_ref().filter(|it| self.app.serves(&it.queue))
    }

    fn limits(&self, survey: &Survey) -> Vec<Step> {
        let mut steps = Vec::new();
        for (at, source) in self.app.sources.iter().enumerate() {
            let old = survey.queues.get(&source.queue).map(|it| it.settings.clone());
            let mut new = old.clone().unwrap_or_default();
            marks::set_limits(&mut new, self.deliveries(), &source.dead_letter);
            let attempts = self.app.attempts_max();
            if let Some(limit) = new.retention.max_deliveries.filter(|it| *it < attempts) {
                let queue = &source.queue;
                steps.push(Step::Warn(format!(
                    "queue {queue} delivers a call at most {limit} time(s), although a task has {attempts} attempts"
                )));
            }
            if old != Some(new) && !self.unlimitable.contains(&source.queue) {
                steps.push(Step::Limits(at));
            }
        }
        steps
    }

    /// Whether it is of an app that has another name and claims a served queue, as this one did before a renaming.
    fn is_of_old_name(&self, survey: &Survey, found: &Found) -> bool {
        let Some(name) = found.app.as_ref().filter(|it| **it != self.app.name) else {
            return false;
        };
        let served = self.app.sources.iter().filter_map(|it| survey.queues.get(&it.queue));
        let mut claims = served.filter_map(|it| Claim::read(&it.settings, name));
        claims.any(|it| it.queues.contains(&found.queue))
            && !self.wanted_here(&found.task).is_some_and(|it| it.has_place_of(found))
    }

    /// Whether a version that has this trigger may still run, and could not undo its removal: a subscription would have
    /// missed messages, and a schedule have lost its pause.
    fn may_be_missed(&self, found: &Found) -> bool {
        let is_contested =
            self.seen.get(&found.queue).is_some_and(|it| it.1 < UNANSWERED_ROUNDS_MAX);
        is_contested && (found.is_paused || matches!(found.trigger, Trigger::Subscription(..)))
    }

    fn note_unchanged(&mut self, claims: &BTreeMap<String, Claim>) {
        let earlier = std::mem::take(&mut self.seen);
        for (queue, claim) in claims {
            let rounds = earlier.get(queue).filter(|it| it.0 == *claim).map_or(0, |it| it.1);
            self.seen.insert(queue.clone(), (claim.clone(), rounds.saturating_add(1)));
        }
    }
}

/// A task's trigger as the cluster stores it.
fn marked(app: &App, task: &Task) -> Option<Found> {
    let (queue, mut trigger) = task.trigger.clone()?;
    let mark = |names: [&str; 2]| {
        names.map(str::to_owned).into_iter().zip([task.name.clone(), app.name.clone()])
    };
    match &mut trigger {
        Trigger::Schedule(it) => it.headers.extend(mark([TASK_HEADER, APP_HEADER])),
        Trigger::Subscription(_, it) => {
            it.attributes.extend(mark([SUBSCRIBER_TASK, SUBSCRIBER_APP]))
        }
    }
    let (task, app) = (task.name.clone(), Some(app.name.clone()));
    let (is_hidden, is_untrackable, is_paused) = Default::default();
    Some(Found { queue, task, app, is_hidden, is_untrackable, trigger, is_paused, id: 0 })
}

fn quoted(word: &str) -> String {
    shlex::try_quote(word).map_or_else(|_| word.to_owned(), Into::into)
}

fn obsolete_warning(Found { queue, task, trigger, .. }: &Found) -> String {
    let (name, queue) = (quoted(&format!("{SCHEDULE_PREFIX}{task}")), quoted(queue));
    let (what, command) = match trigger {
        Trigger::Schedule(_) => ("schedule", format!("schedule delete {name} --queue {queue}")),
        Trigger::Subscription(topic, _) => {
            ("subscription", format!("unsubscribe {queue} {}", quoted(topic)))
        }
    };
    format!("no task of this app has this {what}; if it is obsolete, run: posthaste {command}")
}

fn taken_warning(Found { queue, task, .. }: &Found) -> String {
    format!(
        "a version of the app that started later has moved the task `{task}` to queue {queue}; if that is a separate \
         deployment, give each its own App(name=)"
    )
}

fn conflict_warning(Found { queue, task, .. }: &Found) -> String {
    format!(
        "an app of another name has taken over the task `{task}` on queue {queue}; give separate apps \
         their own queues"
    )
}

fn leftover_warning(Description { info, .. }: &Description) -> Option<String> {
    let (count, queue) = (info.available + info.leased + info.delayed, quoted(&info.name));
    (count > 0).then(|| {
        format!("the app no longer has the queue {queue}, in which calls wait; to run them, start a worker that has their tasks with --no-setup --queues {queue}")
    })
}
