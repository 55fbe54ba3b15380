//! How workers mark what they own, in the attributes of queues and subscriptions and the headers of schedules.
//! `posthaste apply` leaves all of that alone, and `export` omits it. The marks are a stored format.

use super::retry::SPARE_DELIVERIES;
use engine::ids::{LogIndex, MessageId, Position};
use queues::{QueueSettings, ScheduleInfo, SubscriptionSettings, truncate_reason};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The beginning of all attributes below.
const PREFIX: &str = "posthaste:worker";
/// Followed by the name of an app.
const CLAIM_PREFIX: &str = "posthaste:worker:";
const LIMITS: &str = "posthaste:worker-limits";
const PROBLEM: &str = "posthaste:worker-problem";
pub(super) const SUBSCRIBER_APP: &str = "posthaste:worker-app";
pub(super) const SUBSCRIBER_TASK: &str = "posthaste:worker-task";
/// Followed by the name of a task.
pub(super) const SCHEDULE_PREFIX: &str = "task.";
pub(super) const APP_HEADER: &str = "task-app";
/// Replaces the headers of a schedule for a user who may not browse its queue.
const HIDDEN_HEADER: &str = "posthaste:hidden";
const PROBLEM_BYTES_MAX: usize = 300;

/// Says which version of an app owns the schedules and subscriptions of a queue.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Claim {
    /// Greater than that of every claim that its writer has replaced or overruled.
    pub(super) generation: u64,
    /// A hash of what the version declares.
    pub(super) version: u64,
    /// The queues of that version, and those of earlier ones that are yet to be cleared.
    pub(super) queues: BTreeSet<String>,
    /// Another version asks whether this one still runs.
    pub(super) is_challenged: bool,
    pub(super) answers: u64,
    /// Only an earlier version of the app had this queue.
    pub(super) is_former: bool,
}

impl Claim {
    pub(super) fn read(settings: &QueueSettings, app: &str) -> Option<Self> {
        read(settings, &format!("{CLAIM_PREFIX}{app}"))
    }

    pub(super) fn write(claim: Option<&Self>, settings: &mut QueueSettings, app: &str) {
        write(settings, &format!("{CLAIM_PREFIX}{app}"), claim);
    }
}

/// A call that waits for another version of its app.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Problem {
    id: [u8; 16],
    position: (u64, u32),
    reason: String,
}

impl Problem {
    pub(super) fn new(id: MessageId, position: Position, reason: &str) -> Self {
        let reason = truncate_reason(reason, PROBLEM_BYTES_MAX).to_owned();
        Self { id: id.0, position: (position.index.0, position.offset), reason }
    }

    pub(super) fn message(&self) -> (MessageId, Position) {
        (MessageId(self.id), Position { index: LogIndex(self.position.0), offset: self.position.1 })
    }

    pub(super) fn read(settings: &QueueSettings) -> Option<Self> {
        read(settings, PROBLEM)
    }

    pub(super) fn write(problem: Option<&Self>, settings: &mut QueueSettings) {
        write(settings, PROBLEM, problem);
    }
}

/// The values that workers have set. A setting is theirs while it has that value.
#[derive(Default, Serialize, Deserialize)]
struct Limits {
    max_deliveries: Option<u32>,
    dead_letter: Option<String>,
}

impl Limits {
    fn owned(settings: &QueueSettings) -> Self {
        let (marked, now) =
            (read::<Self>(settings, LIMITS).unwrap_or_default(), &settings.retention);
        Self {
            max_deliveries: marked.max_deliveries.filter(|it| now.max_deliveries == Some(*it)),
            dead_letter: marked.dead_letter.filter(|it| now.dead_letter.as_ref() == Some(it)),
        }
    }
}

/// Gives a queue a dead-letter queue and a delivery limit, unless somebody else has. Old and new workers run side by
/// side, so the limit is never lowered.
pub(super) fn set_limits(settings: &mut QueueSettings, deliveries: u32, dead_letter: &str) {
    let (mut owned, is_unmarked) =
        (Limits::owned(settings), !settings.attributes.contains_key(LIMITS));
    let retention = &mut settings.retention;
    // Workers of release 0.1.3 set the same values without a mark.
    let is_of_old_worker = is_unmarked
        && retention.dead_letter.as_deref() == Some(dead_letter)
        && retention.max_deliveries.is_some_and(|it| it > SPARE_DELIVERIES && it <= deliveries);
    let takes_queue = is_of_old_worker || retention.dead_letter.is_none();
    let takes_limit = is_of_old_worker
        || retention.max_deliveries.is_none()
        || owned.max_deliveries.is_some_and(|it| it < deliveries);
    if takes_queue {
        owned.dead_letter = Some(dead_letter.to_owned());
        retention.dead_letter.clone_from(&owned.dead_letter);
    }
    if takes_limit {
        (owned.max_deliveries, retention.max_deliveries) = (Some(deliveries), Some(deliveries));
    }
    if takes_queue || takes_limit {
        write(settings, LIMITS, Some(&owned));
    }
}

/// Whether the workers of an app have claimed the queue, and the app still has it.
#[must_use]
pub fn is_claimed(settings: &QueueSettings) -> bool {
    claims(settings).any(|it| !it.is_former)
}

/// Whether the queue was an app's, whose latest version no longer has it.
#[must_use]
pub fn is_former(settings: &QueueSettings) -> bool {
    claims(settings).next().is_some() && !is_claimed(settings)
}

fn claims(settings: &QueueSettings) -> impl Iterator<Item = Claim> {
    let names = settings.attributes.keys().filter(|it| it.starts_with(CLAIM_PREFIX));
    names.filter_map(|it| read(settings, it))
}

/// Why calls in the queue wait for another version of their app.
#[must_use]
pub fn problem(settings: &QueueSettings) -> Option<String> {
    Problem::read(settings).map(|it| it.reason)
}

/// Removes the marks of workers, and the values that they have set.
pub fn strip(settings: &mut QueueSettings) {
    let owned = Limits::owned(settings);
    settings.attributes.retain(|name, _| !name.starts_with(PREFIX));
    let retention = &mut settings.retention;
    retention.dead_letter.take_if(|_| owned.dead_letter.is_some());
    // A dead-letter queue needs a limit.
    let is_needed = retention.dead_letter.is_some();
    retention.max_deliveries.take_if(|_| owned.max_deliveries.is_some() && !is_needed);
}

/// Adds to `new` what [`strip`] would remove from `current`. A value that `new` states is no longer the workers'.
pub fn carry_over(current: &QueueSettings, new: &mut QueueSettings) {
    let marks = current.attributes.iter().filter(|(name, _)| name.starts_with(PREFIX));
    new.attributes.extend(marks.map(|(name, value)| (name.clone(), value.clone())));
    let (mut owned, retention) = (Limits::owned(current), &mut new.retention);
    let max_deliveries = owned.max_deliveries.take();
    if retention.dead_letter.is_some() {
        owned.dead_letter = None;
    }
    retention.dead_letter = retention.dead_letter.take().or(owned.dead_letter.clone());
    if retention.max_deliveries.is_none() {
        // A worker's dead-letter queue needs a limit, even if it was the file's.
        let needed = current.retention.max_deliveries.filter(|_| owned.dead_letter.is_some());
        owned.max_deliveries = max_deliveries.or(needed);
        retention.max_deliveries = owned.max_deliveries;
    }
    if current.attributes.contains_key(LIMITS) {
        write(new, LIMITS, Some(&owned));
    }
}

/// Whether the name is one that workers give to their schedules.
#[must_use]
pub fn may_own_schedule(schedule: &ScheduleInfo) -> bool {
    schedule.name.starts_with(SCHEDULE_PREFIX)
}

/// Whether workers own a schedule. If its headers are hidden, a claim on its queue decides.
#[must_use]
pub fn owns_schedule(schedule: &ScheduleInfo, is_queue_claimed: bool) -> bool {
    let has_app = schedule.settings.headers.iter().any(|it| it.0 == APP_HEADER);
    may_own_schedule(schedule) && (has_app || is_hidden(schedule) && is_queue_claimed)
}

/// Whether workers own a subscription.
#[must_use]
pub fn owns_subscription(settings: &SubscriptionSettings) -> bool {
    settings.attributes.contains_key(SUBSCRIBER_APP)
}

pub(super) fn is_hidden(schedule: &ScheduleInfo) -> bool {
    schedule.settings.headers.iter().any(|it| it.0 == HIDDEN_HEADER)
}

/// A mark that cannot be read counts as none.
fn read<T: DeserializeOwned>(settings: &QueueSettings, name: &str) -> Option<T> {
    serde_json::from_str(settings.attributes.get(name)?).ok()
}

fn write<T: Serialize>(settings: &mut QueueSettings, name: &str, mark: Option<&T>) {
    match mark.map(|it| serde_json::to_string(it).expect("plain data")) {
        Some(text) => settings.attributes.insert(name.to_owned(), text),
        None => settings.attributes.remove(name),
    };
}
