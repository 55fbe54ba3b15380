//! Tells a file's edits from an operator's, like a three-way merge. The cluster has a hash of each part of the
//! definitions as it was last applied. Next: `startup`, which acts on the verdicts.

use super::attributes::all_entries;
use super::change::{Action, Change, Step};
use super::cluster::ClusterState;
use super::error::Error;
use super::file::Definitions;
use super::schedule::ScheduleKey;
use super::subscription::SubscriptionDefinition;
use client::admin::User;
use client::{Client, Overflow, QueueSettings, Target, TopicSettings};
use engine::limits::PARTS_PER_REQUEST_MAX;
use engine::state_machine::StateMachine;
use queues::{Part, PartHistory, PartOwner, PartsRecord, Queues};
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// Why the cluster differs from a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Edited {
    File,
    Cluster,
    Both,
}

/// The parts of one file, and what the cluster remembers of them.
pub(super) struct History {
    file: u32,
    /// As release 0.1.3 has recorded the file.
    file_at_level_10: u32,
    parts: BTreeMap<Part, (u64, Option<PartHistory>)>,
}

impl History {
    pub(super) async fn read(client: &Client, file: &Definitions) -> Result<Self, Error> {
        let mut parts = BTreeMap::new();
        for some in file.parts().chunks(PARTS_PER_REQUEST_MAX) {
            let names = some.iter().map(|it| it.0.clone()).collect();
            let found = client.admin().defined_parts(names).await?;
            let pairs = some.iter().cloned().zip(found);
            parts.extend(pairs.map(|((part, digest), known)| (part, (digest, known))));
        }
        let [file, file_at_level_10] = file.digests().map(|it| xxh3_64(&it) as u32);
        Ok(Self { file, file_at_level_10, parts })
    }

    fn was_set_by_file(&self, part: &PartHistory) -> bool {
        part.has_file(self.file) || part.has_file(self.file_at_level_10)
    }

    pub(super) fn classify(
        &self,
        changes: Vec<Change>,
        cluster: &ClusterState,
    ) -> Vec<(Edited, Change)> {
        let current = current_parts(cluster);
        let edited = |change: &Change| {
            let Some((part, (digest, Some(last)))) =
                change.part().and_then(|it| self.parts.get_key_value(&it))
            else {
                return Edited::File;
            };
            if !exists(&part.owner, cluster) {
                // Otherwise its next use would create it without its settings.
                Edited::File
            } else if last.digest == *digest || self.was_set_by_file(last) {
                Edited::Cluster
            } else if change.action == Action::Change
                && current.get(part).is_some_and(|it| !it.contains(&last.digest))
            {
                Edited::Both
            } else {
                Edited::File
            }
        };
        changes.into_iter().flat_map(Change::split).map(|it| (edited(&it), it)).collect()
    }

    /// Leaves out the parts that have a history.
    pub(super) fn keep_unknown_parts(&mut self) {
        self.parts.retain(|_, (_, last)| last.is_none());
    }

    /// Leaves out the parts that this file has set before, since a later file may have set them again.
    pub(super) fn keep_unapplied_parts(&mut self) {
        let mut parts = std::mem::take(&mut self.parts);
        parts.retain(|_, (_, last)| last.is_none_or(|it| !self.was_set_by_file(&it)));
        self.parts = parts;
    }

    /// Records as applied each part that `caller` may change and that has no `outstanding` change.
    pub(super) async fn record(
        &mut self,
        client: &Client,
        caller: Option<&User>,
        outstanding: &[Change],
    ) -> Result<(), Error> {
        let (file, outstanding) = (self.file, outstanding.iter().cloned().flat_map(Change::split));
        let outstanding = BTreeSet::from_iter(outstanding.filter_map(|it| it.part()));
        let mut news = Vec::new();
        for (part, (digest, last)) in std::mem::take(&mut self.parts) {
            if outstanding.contains(&part) {
                self.parts.insert(part, (digest, last));
                continue;
            }
            let alone = PartsRecord::new(file, vec![(part, digest)]);
            if last.is_none_or(|it| it.digest != digest || !it.has_file(file))
                && caller.is_none_or(|user| Queues::permits(user, &alone.encode()).is_ok())
            {
                news.extend(alone.parts);
            }
        }
        for some in news.chunks(PARTS_PER_REQUEST_MAX) {
            client.admin().record_parts(&PartsRecord::new(file, some.to_vec())).await?;
        }
        Ok(())
    }
}

/// The kinds of parts. Clusters store hashes of their names, which must therefore not change.
enum Kind<'a> {
    Setting(&'a str),
    User(&'a str),
    Queue(&'a str),
    Order(&'a str),
    Topic(&'a str),
    Isolation(&'a str),
    Subscriptions(&'a str, &'a Target),
    Schedule(&'a ScheduleKey),
    SchedulePause(&'a ScheduleKey),
}

impl Kind<'_> {
    fn part(self) -> Part {
        let queue = |name: &str| PartOwner::Target(Target::Queue(name.to_owned()));
        let topic = |name: &str| PartOwner::Target(Target::Topic(name.to_owned()));
        match self {
            Self::Setting(key) => Part::new(PartOwner::Cluster, format!("setting {key}")),
            Self::User(name) => Part::new(PartOwner::Cluster, format!("user {name}")),
            Self::Queue(name) => Part::new(queue(name), "settings"),
            Self::Order(name) => Part::new(queue(name), "order"),
            Self::Topic(name) => Part::new(topic(name), "settings"),
            Self::Isolation(name) => Part::new(topic(name), "isolation"),
            Self::Subscriptions(topic, target) => {
                Part::new(PartOwner::Route(topic.to_owned(), target.clone()), "subscriptions")
            }
            Self::Schedule((of, name)) => Part::new(queue(of), format!("schedule {name}")),
            Self::SchedulePause((of, name)) => Part::new(queue(of), format!("pause {name}")),
        }
    }

    fn with(self, value: impl ToString) -> (Part, u64) {
        (self.part(), xxh3_64(value.to_string().as_bytes()))
    }
}

impl Definitions {
    /// Hashes of the file's meaning, without its comments, order and spelling: the one to record, and the one that
    /// release 0.1.3 has recorded, in which `drop-oldest` was the default.
    pub(super) fn digests(&self) -> [[u8; 16]; 2] {
        let mut released = self.clone();
        for it in released.queues.values_mut() {
            if it.settings.overflow == Overflow::DropOldest {
                it.settings.overflow = Overflow::Unset;
            }
        }
        // Without this mark, adding `drop-oldest` to a recorded file would seem to be no edit.
        let has_default_policy = self.queues.values().any(|it| {
            it.settings.overflow == Overflow::Unset && it.settings.retention.has_size_limit()
        });
        [self.digest(if has_default_policy { b"reject" } else { b"" }), released.digest(b"")]
    }

    fn digest(&self, mark: &[u8]) -> [u8; 16] {
        let pauses = Vec::from_iter(self.queues.values().map(|it| u8::from(it.sets_paused)));
        xxh3_128(&[self.to_string().as_bytes(), &pauses, mark].concat()).to_le_bytes()
    }

    /// The hashes omit defaults, so that a release with more settings computes the same.
    fn parts(&self) -> Vec<(Part, u64)> {
        let mut settings = self.settings.agreed_entries();
        settings.append(self.settings.state_entries());
        settings.append(self.settings.dropped_entries());
        let mut all = Vec::from_iter(settings.iter().map(|(key, it)| Kind::Setting(key).with(it)));
        all.extend(self.users.iter().map(|(name, it)| Kind::User(name).with(it.export())));
        for (name, it) in &self.queues {
            all.push(queue_part(name, &it.settings, it.sets_paused));
            all.push(Kind::Order(name).with(it.window_millis.unwrap_or(0)));
        }
        for (name, it) in &self.topics {
            let defaults = all_entries(&TopicSettings::default());
            all.push(Kind::Topic(name).with(all_entries(&it.settings).without(&defaults)));
            all.push(Kind::Isolation(name).with(it.isolates));
        }
        all.extend(self.subscriptions.chunk_by(|a, b| a.ends() == b.ends()).map(route_part));
        for (key, it) in &self.schedules {
            all.push(Kind::Schedule(key).with(it.entries()));
            all.extend(it.paused.map(|it| Kind::SchedulePause(key).with(it)));
        }
        all
    }
}

fn queue_part(name: &str, settings: &QueueSettings, sets_paused: bool) -> (Part, u64) {
    let mut defaults = QueueSettings::default();
    // So the pause is listed exactly if it is set.
    defaults.paused = settings.paused != sets_paused;
    Kind::Queue(name).with(all_entries(settings).without(&all_entries(&defaults)))
}

fn route_part(all: &[SubscriptionDefinition]) -> (Part, u64) {
    let (topic, target) = all[0].ends();
    let texts = BTreeSet::from_iter(all.iter().map(|it| it.hashed_entries().to_string()));
    Kind::Subscriptions(topic, target).with(String::from_iter(texts))
}

/// For each part, the hashes of the definitions that the cluster matches.
fn current_parts(cluster: &ClusterState) -> BTreeMap<Part, Vec<u64>> {
    let mut all = cluster.definitions.parts();
    for (name, it) in &cluster.definitions.queues {
        // A file that omits `paused` or `overflow` matches any value.
        let mut without_policy = it.settings.clone();
        without_policy.overflow = Overflow::Unset;
        all.push(queue_part(name, &it.settings, true));
        all.extend([true, false].map(|sets_paused| queue_part(name, &without_policy, sets_paused)));
    }
    let subscriptions =
        Vec::from_iter(cluster.subscriptions.iter().map(SubscriptionDefinition::of));
    // Several on one route may be a replacement that another node has not finished.
    let routes = subscriptions.chunk_by(|a, b| a.ends() == b.ends()).filter(|it| it.len() == 1);
    let mut current = BTreeMap::<_, Vec<_>>::new();
    for (part, digest) in all.into_iter().chain(routes.map(route_part)) {
        current.entry(part).or_default().push(digest);
    }
    current
}

fn exists(owner: &PartOwner, cluster: &ClusterState) -> bool {
    match owner {
        PartOwner::Target(it) => cluster.details.contains_key(it),
        PartOwner::Route(topic, to) => {
            cluster.topics.contains_key(topic) && cluster.details.contains_key(to)
        }
        _ => true,
    }
}

impl Change {
    /// Gives each of the cluster's settings a change of its own.
    fn split(self) -> Vec<Self> {
        let Step::Settings(all) = self.step else { return vec![self] };
        let each = self.differences.iter().map(|it| Self {
            step: Step::Settings(super::settings::only(all, &it.key)),
            differences: vec![it.clone()],
            ..self.clone()
        });
        each.collect()
    }

    /// The part of the file that a split change comes from.
    fn part(&self) -> Option<Part> {
        let kind = match &self.step {
            Step::Settings(_) | Step::StateBytesMax(_) | Step::KeepDropped(_) => {
                Kind::Setting(&self.differences.first()?.key)
            }
            Step::User { name, .. } => Kind::User(name),
            Step::Queue { name, .. } => Kind::Queue(name),
            Step::Order { name, .. } => Kind::Order(name),
            Step::Topic { name, .. } => Kind::Topic(name),
            Step::Isolate { name, .. } => Kind::Isolation(name),
            Step::Subscription { topic, settings, .. } => {
                Kind::Subscriptions(topic, &settings.target)
            }
            Step::Unsubscribe { topic, target, .. } => Kind::Subscriptions(topic, target),
            Step::Schedule { key, .. } => Kind::Schedule(key),
            Step::PauseSchedule { key, .. } => Kind::SchedulePause(key),
            Step::Require(_) | Step::Delete { .. } | Step::RemoveUser { .. } => return None,
        };
        Some(kind.part())
    }
}
