//! Decides whether a job starts now, so that a failure slows only its own kind of job. Does no I/O, and reads no clock.
//!
//! A job's *kind* is its header `task`. Two rules refuse a job, which is then deferred, so that those behind it are
//! delivered: a kind that keeps failing is *throttled*, and one that may hang leaves a *reserve* of slots to the others.
//! A tenant's failures throttle only that tenant. Neither rule excuses a failure, or refuses for ever. Next: `throttle` and `tasks::pool`, which ask.

use engine::ids::MessageId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// This many different messages must fail in a row. The retries of one message have their own backoff.
const FAILED_MESSAGES_MIN: usize = 10;
/// Two are enough once the failures in a row have taken this long.
const COSTLY: Duration = Duration::from_secs(1);
const INTERVAL_FIRST: Duration = Duration::from_millis(250);
const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// A job that ends within this time says more about its kind than a deferral would.
const PATIENCE: Duration = Duration::from_millis(250);
/// How long a kind that wants the reserve lets the worker look for jobs of other kinds.
const LOOKAHEAD: Duration = Duration::from_secs(1);
/// The reserve is kept for a kind for twice as long as it has been active, within these bounds.
const ACTIVITY_MIN: Duration = Duration::from_secs(2);
const ACTIVITY_MAX: Duration = Duration::from_secs(60);
const DEFERRAL_MIN: Duration = Duration::from_secs(1);
const DEFERRAL_MAX: Duration = Duration::from_secs(5 * 60);
/// Deferred messages come back this far apart, so that a backlog does not keep the worker busy.
const DEFERRAL_SPACING: Duration = Duration::from_millis(50);
/// Further kinds share the rules of jobs without a kind.
const KINDS_MAX: usize = 1_024;
/// Beyond this many failing or deferred tenants, a kind forgets the one that it has seen least recently.
const TENANTS_MAX: usize = 1_024;

/// A job that could start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    /// Empty if it has none.
    pub(super) kind: &'a str,
    pub(super) tenant: Option<&'a str>,
    /// Whether this is its first attempt, and a failure would not be its last.
    pub(super) is_first_of_several: bool,
    /// Whether its start would leave less than the reserve free; see [`needs_reserve`].
    pub(super) needs_reserve: bool,
}

/// Whether a further job would take from the last quarter of the slots.
pub(super) fn needs_reserve(busy: usize, slots: usize) -> bool {
    slots.saturating_sub(busy) <= slots.div_ceil(4)
}

#[derive(Debug)]
pub(super) enum Decision {
    Start(Ticket),
    /// Ask again when a job has ended, or after this time.
    Wait(Duration),
    Refuse,
}

/// Stands for a running job, until [`Admission::end`].
#[derive(Debug)]
pub(super) struct Ticket {
    kind: Arc<str>,
    tenant: Option<Arc<str>>,
    start: (Duration, u64),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Ending {
    Succeeded,
    Failed {
        id: MessageId,
        /// The longest backoff, which caps the interval. Zero turns throttling off.
        backoff_max: Option<Duration>,
        /// What the failure has cost beyond the job's own time, as for a new process.
        penalty: Duration,
    },
    /// The job has judged its message, or did not run to its end.
    Excused,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Change {
    Throttled { kind: Arc<str>, tenant: Option<Arc<str>>, failures: usize, interval_max: Duration },
    Recovered { kind: Arc<str> },
}

#[derive(Default, Debug)]
pub(super) struct Admission {
    kinds: BTreeMap<Arc<str>, Kind>,
    /// Whether several kinds are known to exist before they are seen.
    expects_several: bool,
    started: u64,
    running: usize,
    /// When the last deferred message comes back.
    deferred_until: Option<Duration>,
}

#[derive(Default, Debug)]
struct Kind {
    /// By their starts, each with its tenant.
    running: BTreeMap<(Duration, u64), Option<Arc<str>>>,
    succeeded_at: Duration,
    /// The longest job since the last failure.
    longest_success: Option<Duration>,
    /// The first and the last start since it was last idle for long.
    activity: Option<(Duration, Duration)>,
    wants_reserve_since: Option<Duration>,
    /// That of its jobs without a tenant. Each tenant that fails counts in it like one message that fails at once.
    trouble: Trouble,
    tenants: BTreeMap<Arc<str>, Trouble>,
}

#[derive(Default, Debug)]
struct Trouble {
    streak: Streak,
    /// Since when its messages are deferred, and when the last of them comes back.
    deferrals: Option<(Duration, Duration)>,
    seen_at: Duration,
}

/// The failures since the last success.
#[derive(Default, Debug)]
struct Streak {
    /// At most [`FAILED_MESSAGES_MIN`].
    failed: BTreeSet<Culprit>,
    cost: Duration,
    /// Until then the kind pays for its last failure.
    rests_until: Duration,
    probes: Option<Probes>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Culprit {
    Message(MessageId),
    Tenant(Arc<str>),
}

/// While a kind is throttled, one job runs for each interval.
#[derive(Clone, Copy, Debug)]
struct Probes {
    since: Duration,
    interval: Duration,
    interval_max: Duration,
}

impl Admission {
    pub(super) fn new(expects_several: bool) -> Self {
        Self { expects_several, ..Self::default() }
    }

    pub(super) fn running(&self) -> usize {
        self.running
    }

    pub(super) fn is_throttled(&self, kind: &str) -> bool {
        self.kinds.get(kind).is_some_and(|it| {
            it.tenants.values().chain([&it.trouble]).any(|it| it.streak.probes.is_some())
        })
    }

    pub(super) fn decide(&mut self, now: Duration, job: Candidate<'_>) -> Decision {
        let name = self.key(now, job.kind);
        let kind = self.kind_mut(&name);
        let is_idle = kind.running.is_empty();
        let refuses = |streak: &mut Streak| {
            // Each message gets a first attempt, since it may be the sound one.
            let is_cheap =
                name.is_empty() || streak.cost < COSTLY || is_idle && now >= streak.rests_until;
            streak.probes.is_some_and(|it| !it.is_due(now))
                && !(job.is_first_of_several && is_cheap)
        };
        if kind.streaks_of(job.tenant).any(refuses) {
            return Decision::Refuse;
        }
        if job.needs_reserve
            && !name.is_empty()
            && let Some(decision) = self.protect_reserve(now, &name, job.tenant)
        {
            return decision;
        }
        let probes = self.kind_mut(&name).streaks_of(job.tenant).flat_map(|it| &mut it.probes);
        for it in probes.filter(|it| it.is_due(now)) {
            (it.since, it.interval) = (now, (it.interval * 2).min(it.interval_max));
        }
        Decision::Start(self.start(now, &name, job.tenant))
    }

    /// Starts a job whatever the rules say.
    pub(super) fn start(&mut self, now: Duration, kind: &str, tenant: Option<&str>) -> Ticket {
        let name = self.key(now, kind);
        (self.started, self.running) = (self.started + 1, self.running + 1);
        let (start, kind) = ((now, self.started), self.kind_mut(&name));
        let tenant = tenant.map(Arc::from);
        kind.running.insert(start, tenant.clone());
        let recent = kind.activity.filter(|(_, last)| now < *last + ACTIVITY_MAX);
        kind.activity = Some((recent.map_or(now, |(first, _)| first), now));
        Ticket { kind: name, tenant, start }
    }

    /// The delay for a refused job. It never exceeds the age of the trouble by much, so a short one ends soon.
    pub(super) fn deferral(&mut self, now: Duration, kind: &str, tenant: Option<&str>) -> Duration {
        let name = self.key(now, kind);
        let deferrals = &mut self.kind_mut(&name).trouble_of(now, tenant).deferrals;
        let ongoing = deferrals.filter(|(_, until)| now < *until + DEFERRAL_MIN);
        let (since, until) = ongoing.unwrap_or((now, now));
        let longest = (DEFERRAL_MIN + (now - since)).min(DEFERRAL_MAX);
        let delay = (until.saturating_sub(now) + DEFERRAL_SPACING).clamp(DEFERRAL_MIN, longest);
        *deferrals = Some((since, now + delay));
        self.deferred_until = self.deferred_until.max(Some(now + delay));
        delay
    }

    pub(super) fn deferred_until(&self) -> Option<Duration> {
        self.deferred_until
    }

    pub(super) fn end(&mut self, now: Duration, ticket: Ticket, ending: Ending) -> Option<Change> {
        let Ticket { kind: name, tenant, start } = ticket;
        self.running -= 1;
        let (kind, took) = (self.kind_mut(&name), now.saturating_sub(start.0));
        kind.running.remove(&start);
        if kind.running.is_empty() || matches!(ending, Ending::Succeeded) {
            kind.wants_reserve_since = None;
        }
        match ending {
            Ending::Succeeded => {
                (kind.longest_success, kind.succeeded_at) =
                    (kind.longest_success.max(Some(took)), now);
                let was_exempt = kind.streaks_of(tenant.as_deref()).next().is_none();
                let own = tenant.and_then(|it| kind.tenants.remove(&it)?.streak.probes);
                let probes = std::mem::take(&mut kind.trouble.streak).probes.or(own);
                probes.filter(|_| !was_exempt).map(|_| Change::Recovered { kind: name })
            }
            Ending::Failed { id, backoff_max, penalty } => {
                kind.longest_success = None;
                let interval_max = backoff_max.map_or(INTERVAL_MAX, |it| it.min(INTERVAL_MAX));
                let mut add = |tenant: Option<Arc<str>>, culprit, cost| {
                    let streak = &mut kind.trouble_of(now, tenant.as_deref()).streak;
                    let failures = streak.add(now, culprit, cost, interval_max, &name)?;
                    Some(Change::Throttled {
                        kind: Arc::clone(&name),
                        tenant,
                        failures,
                        interval_max,
                    })
                };
                let of_all =
                    tenant.clone().and_then(|it| add(None, Culprit::Tenant(it), Duration::ZERO));
                add(tenant, Culprit::Message(id), took + penalty).or(of_all)
            }
            Ending::Excused => None,
        }
    }

    /// `None` if the kind may take from the reserve.
    fn protect_reserve(
        &mut self,
        now: Duration,
        name: &Arc<str>,
        tenant: Option<&str>,
    ) -> Option<Decision> {
        let kind = &self.kinds[name];
        // The jobs of other tenants say nothing about this one, unless several have begun since the last success.
        let second = kind.second_suspect_since();
        let is_apart = tenant.is_some() && second.is_none();
        let mut running = kind.running.iter().filter(|it| !is_apart || it.1.as_deref() == tenant);
        let Some(((oldest, _), _)) = running.next() else {
            return self.would_fill_slots(now, kind).then_some(Decision::Refuse);
        };
        let oldest = now.saturating_sub(*oldest);
        let is_proven = kind.longest_success.is_some_and(|it| oldest <= 2 * it + PATIENCE);
        if is_proven || !self.expects_several && self.kinds.len() == 1 {
            return None;
        }
        if oldest < PATIENCE {
            return Some(Decision::Wait(PATIENCE - oldest));
        }
        if let Some(since) = second.filter(|it| tenant.is_some() && now < *it + PATIENCE) {
            return Some(Decision::Wait(since + PATIENCE - now));
        }
        let is_wanted = kind.trouble.streak.cost >= COSTLY
            || self.kinds.iter().any(|(other, it)| other != name && it.is_active(now));
        let since = *self.kind_mut(name).wants_reserve_since.get_or_insert(now);
        (is_wanted || now < since + LOOKAHEAD).then_some(Decision::Refuse)
    }

    /// Whether a kind whose failures take long would join another long job, while a sound kind needs a slot.
    fn would_fill_slots(&self, now: Duration, kind: &Kind) -> bool {
        let is_long = |it: &Kind| it.running.keys().next().is_some_and(|it| now >= it.0 + COSTLY);
        let is_sound = |it: &Kind| it.longest_success.is_some() && it.is_active(now);
        kind.trouble.streak.probes.is_some()
            && kind.trouble.streak.cost >= COSTLY
            && kind.activity.is_some_and(|(_, last)| now < last + ACTIVITY_MAX)
            && self.kinds.values().any(is_long)
            && self.kinds.values().any(|it| is_sound(it) && !is_long(it))
    }

    fn key(&mut self, now: Duration, name: &str) -> Arc<str> {
        if let Some((known, _)) = self.kinds.get_key_value(name) {
            return Arc::clone(known);
        }
        if self.kinds.len() >= KINDS_MAX {
            self.kinds.retain(|_, it| !it.running.is_empty() || it.is_active(now));
        }
        let name = Arc::<str>::from(if self.kinds.len() < KINDS_MAX { name } else { "" });
        self.kinds.entry(Arc::clone(&name)).or_default();
        name
    }

    fn kind_mut(&mut self, name: &str) -> &mut Kind {
        self.kinds.get_mut(name).expect("a kind stays while it has a job")
    }
}

impl Kind {
    /// When a job of a second tenant began, among those that run and have begun since the last success.
    fn second_suspect_since(&self) -> Option<Duration> {
        let mut jobs = self.running.range((self.succeeded_at, 0)..);
        let (_, first) = jobs.next()?;
        jobs.find(|it| it.1 != first).map(|((start, _), _)| *start)
    }

    /// The streaks that may throttle a job. None does if its tenant has not failed since its last success.
    fn streaks_of(&mut self, tenant: Option<&str>) -> impl Iterator<Item = &mut Streak> {
        let own = tenant
            .and_then(|it| self.tenants.get_mut(it))
            .filter(|it| !it.streak.failed.is_empty());
        let shared = (tenant.is_none() || own.is_some()).then_some(&mut self.trouble);
        own.into_iter().chain(shared).map(|it| &mut it.streak)
    }

    fn trouble_of(&mut self, now: Duration, tenant: Option<&str>) -> &mut Trouble {
        let Some(name) = tenant else { return &mut self.trouble };
        if self.tenants.len() >= TENANTS_MAX && !self.tenants.contains_key(name) {
            let oldest =
                self.tenants.iter().min_by_key(|it| it.1.seen_at).map(|it| Arc::clone(it.0));
            self.tenants.remove(&oldest.expect("there are many"));
        }
        let trouble = self.tenants.entry(name.into()).or_default();
        trouble.seen_at = now;
        trouble
    }

    fn is_active(&self, now: Duration) -> bool {
        self.activity.is_some_and(|(first, last)| {
            now < last + (2 * (last - first)).clamp(ACTIVITY_MIN, ACTIVITY_MAX)
        })
    }
}

impl Probes {
    fn is_due(self, now: Duration) -> bool {
        now >= self.since + self.interval
    }
}

impl Streak {
    /// Returns the number of failed messages if this failure begins the throttling.
    fn add(
        &mut self,
        now: Duration,
        culprit: Culprit,
        cost: Duration,
        interval_max: Duration,
        kind: &str,
    ) -> Option<usize> {
        (self.cost, self.rests_until) = (self.cost + cost, now + 4 * cost);
        if let Some(probes) = &mut self.probes {
            // Otherwise slow probes would follow each other without a gap.
            probes.since = if cost >= probes.interval { now } else { probes.since };
            return None;
        }
        if interval_max.is_zero() {
            return None;
        }
        self.failed.insert(culprit);
        let is_costly = self.cost >= COSTLY && !kind.is_empty();
        if self.failed.len() < if is_costly { 2 } else { FAILED_MESSAGES_MIN } {
            return None;
        }
        let interval = INTERVAL_FIRST.max(cost).min(interval_max);
        self.probes = Some(Probes { since: now, interval, interval_max });
        Some(self.failed.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    fn retry(kind: &str) -> Candidate<'_> {
        Candidate { kind, tenant: None, is_first_of_several: false, needs_reserve: false }
    }

    fn failing(ids: impl IntoIterator<Item = u8>, backoff_max: Duration) -> Admission {
        let mut all = Admission::default();
        for id in ids {
            let (id, backoff_max) = (MessageId([id; 16]), Some(backoff_max));
            let ticket = all.start(Duration::ZERO, "a", None);
            all.end(Duration::ZERO, ticket, Ending::Failed { id, backoff_max, penalty: MILLI });
        }
        all
    }

    fn starts(all: &mut Admission, millis: u32, job: Candidate<'_>) -> bool {
        matches!(all.decide(millis * MILLI, job), Decision::Start(_))
    }

    /// The first intervals in milliseconds, after these messages have failed.
    fn intervals(backoff_max_secs: u64, failed: impl IntoIterator<Item = u8>) -> Vec<u32> {
        let mut all = failing(failed, Duration::from_secs(backoff_max_secs));
        let probes = (1..30_000).filter(|at| starts(&mut all, *at, retry("a"))).take(7);
        probes.scan(0, |last, at| Some(at - std::mem::replace(last, at))).collect()
    }

    #[test]
    fn intervals_begin_with_ten_different_messages_and_double_up_to_the_backoff() {
        assert_eq!(intervals(60, 0..10), [250, 500, 1_000, 2_000, 4_000, 8_000, 10_000]);
        assert_eq!(intervals(1, 0..99)[..4], [250, 500, 1_000, 1_000]);
        assert_eq!(intervals(0, 0..99), [1; 7]);
        assert_eq!(intervals(60, (0..9).chain(0..9)), [1; 7]);
    }

    #[test]
    fn throttling_spares_other_kinds_and_first_attempts_that_can_be_retried() {
        let mut all = failing(0..10, INTERVAL_MAX);
        let first = Candidate { is_first_of_several: true, ..retry("a") };
        let jobs = [retry("a"), retry("b"), retry(""), first];
        assert_eq!(jobs.map(|it| starts(&mut all, 1, it)), [false, true, true, true]);
    }

    #[test]
    fn failures_throttle_their_own_tenant_and_many_throttle_all_that_have_failed() {
        let mut all = Admission::default();
        let fail = |all: &mut Admission, id: u8, tenant: &str| {
            let (id, ticket) = (MessageId([id; 16]), all.start(Duration::ZERO, "a", Some(tenant)));
            all.end(
                Duration::ZERO,
                ticket,
                Ending::Failed { id, backoff_max: None, penalty: COSTLY },
            );
        };
        let admitted = |all: &mut Admission| {
            [Some("broken"), Some("0"), Some("sound"), None]
                .map(|tenant| starts(all, 1, Candidate { tenant, ..retry("a") }))
        };
        (0..99).for_each(|id| fail(&mut all, id, "broken"));
        fail(&mut all, 0, "0");
        assert_eq!(admitted(&mut all), [false, true, true, true]);
        (0..99).for_each(|_| _ = all.deferral(9 * COSTLY, "a", Some("broken")));
        assert_eq!(all.deferral(10 * COSTLY, "a", Some("sound")), DEFERRAL_MIN);
        (1..9).for_each(|id| fail(&mut all, id, &id.to_string()));
        assert_eq!(admitted(&mut all), [false, false, true, false]);
    }

    #[test]
    fn a_kind_that_may_hang_gets_the_reserve_only_while_no_other_is_active() {
        let (mut all, last) =
            (Admission::new(true), Candidate { needs_reserve: true, ..retry("a") });
        let first = all.start(Duration::ZERO, "a", None);
        assert!(matches!(all.decide(100 * MILLI, last), Decision::Wait(_)));
        assert!(!starts(&mut all, 300, last) && starts(&mut all, 1_000, retry("b")));
        assert!(!starts(&mut all, 2_900, last) && starts(&mut all, 3_000, last));
        all.end(4_000 * MILLI, first, Ending::Succeeded);
        assert!(starts(&mut all, 5_000, retry("b")) && starts(&mut all, 5_000, last));
    }

    #[test]
    fn a_tenant_that_hangs_does_not_keep_the_others_from_the_reserve_unless_several_do() {
        let last = |tenant| Candidate { needs_reserve: true, tenant: Some(tenant), ..retry("a") };
        for (hanging, sound_starts) in [(["x", "x", "x"], true), (["x", "y", "x"], false)] {
            let mut all = Admission::new(true);
            let [quick, sound] = [(); 2].map(|()| all.start(Duration::ZERO, "a", Some("sound")));
            all.end(MILLI, quick, Ending::Succeeded);
            let _tickets = hanging.map(|it| all.start(PATIENCE, "a", Some(it)));
            assert!(
                sound_starts || matches!(all.decide(300 * MILLI, last("new")), Decision::Wait(_))
            );
            let _other = all.start(COSTLY, "b", None);
            assert_eq!(
                ["x", "new"].map(|it| starts(&mut all, 1_000, last(it))),
                [false, sound_starts]
            );
            all.end(COSTLY + MILLI, sound, Ending::Succeeded);
            assert!(starts(&mut all, 1_002, last("newer")));
        }
    }

    #[test]
    fn a_kind_that_has_hung_does_not_take_the_last_slot_beside_one_that_hangs() {
        let (mut all, last) =
            (Admission::new(true), Candidate { needs_reserve: true, ..retry("a") });
        for id in [1, 2].map(|it| MessageId([it; 16])) {
            let ticket = all.start(Duration::ZERO, "a", None);
            all.end(COSTLY, ticket, Ending::Failed { id, backoff_max: None, penalty: MILLI });
        }
        let _hanging = all.start(COSTLY, "b", None);
        let started = (2..70).find(|second| {
            let ticket = all.start(*second * COSTLY, "sound", None);
            all.end(*second * COSTLY, ticket, Ending::Succeeded);
            starts(&mut all, second * 1_000, last)
        });
        assert_eq!(started, Some(60));
    }

    #[test]
    fn deferrals_spread_out_as_the_trouble_lasts() {
        let mut all = Admission::default();
        let mut pass = |at: u32| (0..100).map(|_| all.deferral(at * MILLI, "a", None)).max();
        assert_eq!([0, 1_000, 3_000].map(&mut pass), [1, 2, 4].map(|it| Some(it * DEFERRAL_MIN)));
        assert_eq!(pass(60_000), Some(DEFERRAL_MIN));
    }
}
