//! Schedules, which send a message to their queue at each tick of a cron expression. Since level 9.
//! Next: `tick` for what a leader logs, `verbs::schedules` for the actions.

use super::calendar::{Calendar, Calendars, bundled_time_zone};
use super::invalid::{BadValue, check_at_most, check_millis};
use super::tenant::TENANT_HEADER;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use engine::hlc::Hlc;
use engine::limits;
use engine::limits::usage::LimitReached;

/// The header that has the name of the schedule which sent a message.
pub const SCHEDULE_HEADER: &str = "posthaste:schedule";
/// The header that has the time for which a message was scheduled, in RFC 3339 and UTC.
pub const TICK_HEADER: &str = "posthaste:scheduled-at";

/// Encodes [`ScheduleSettings::track`], so that a client of level 10 can still list the schedule.
const TRACK_HEADER: &str = "posthaste:track";
const CATCH_UP_MILLIS_DEFAULT: u64 = 5 * 60 * 1_000;

/// When a schedule sends, and what. Part of the log and snapshot formats.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ScheduleSettings {
    /// A cron expression of five fields, or of six with the second first.
    pub cron: String,
    /// The IANA name of the expression's time zone; `UTC` by default.
    pub time_zone: String,
    /// A tick that is later than this is skipped, unless it is the latest one. 5 minutes by default, at most 366 days.
    pub catch_up_millis: u64,
    /// The body of each message; with the headers, at most 16 KiB.
    pub body: Vec<u8>,
    /// At most 29 headers of 1 KiB each. Their names must differ, and must not begin with `posthaste:`.
    pub headers: Vec<(String, String)>,
    /// The message group, for a grouped queue.
    pub group: Option<String>,
    /// The priority, for any other queue.
    pub priority: u8,
    /// The time to live of each message, counted from its tick; at least a second.
    pub ttl_millis: Option<u64>,
    /// Whether each message is a job, with a record. Since level 11.
    pub track: bool,
    /// The tenant of each message, for an ungrouped queue. It is encoded as a header. Since level 11.
    pub tenant: Option<String>,
}

impl Encode for ScheduleSettings {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { cron, time_zone, catch_up_millis, body, group, priority, ttl_millis, .. } = self;
        let headers = self.headers.iter().map(|(name, value)| (&**name, &**value));
        let headers = headers.chain(self.tenant.as_deref().map(|it| (TENANT_HEADER, it)));
        let headers = Vec::from_iter(headers.chain(self.track.then_some((TRACK_HEADER, ""))));
        (cron, time_zone, catch_up_millis, body, headers, group, priority, ttl_millis)
            .encode(encoder)
    }
}

impl<C> Decode<C> for ScheduleSettings {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (cron, time_zone, catch_up_millis, body) = Decode::decode(decoder)?;
        let mut headers = Vec::<(String, String)>::decode(decoder)?;
        let (group, priority, ttl_millis) = Decode::decode(decoder)?;
        let track = headers.pop_if(|it| it.0 == TRACK_HEADER && it.1.is_empty()).is_some();
        let tenant = headers.pop_if(|it| it.0 == TENANT_HEADER).map(|it| it.1);
        Ok(Self {
            cron,
            time_zone,
            catch_up_millis,
            body,
            headers,
            group,
            priority,
            ttl_millis,
            track,
            tenant,
        })
    }
}

bincode::impl_borrow_decode!(ScheduleSettings);

/// A change of one schedule.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum ScheduleAction {
    /// Refused if the schedule exists with other settings.
    Create(Box<ScheduleSettings>),
    /// Creates the schedule, or replaces its settings.
    Set(Box<ScheduleSettings>),
    /// Stops its ticks, and skips those that are overdue.
    Pause,
    /// Continues with the next tick from now.
    Resume,
    /// Removes the schedule, but not its messages.
    Delete,
}

/// A schedule and its progress. All times are in UTC.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct ScheduleInfo {
    /// The queue that gets the messages.
    pub queue: String,
    /// Unique in that queue.
    pub name: String,
    /// When it sends, and what.
    pub settings: ScheduleSettings,
    /// Whether it is paused.
    pub paused: bool,
    /// The first tick that is neither sent nor skipped.
    pub next_tick: Option<Hlc>,
    /// The tick that was sent last.
    pub last_tick: Option<Hlc>,
    /// The number of messages that it has sent.
    pub sent_total: u64,
    /// The number of ticks that it has skipped. At most 100 are counted for one gap.
    pub skipped_total: u64,
    /// Why the next tick is overdue. It is retried at least once a minute.
    pub error: Option<TickError>,
}

/// Why a tick could not be sent. Part of the snapshot format.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode, thiserror::Error)]
#[non_exhaustive]
pub enum TickError {
    /// The cluster or the queue is full.
    #[error("{0}; {remedy}", remedy = .0.remedy())]
    Full(Box<LimitReached>),
    /// The queue's `grouped` setting has changed.
    #[error(
        "a group needs a grouped queue, and a priority or tenant needs an ungrouped one; change the schedule or the queue"
    )]
    Grouping,
    /// The leader does not know the time zone, or finds no further tick.
    #[error(
        "the leader cannot compute the next tick; upgrade it for newer time zone data, and check `posthaste time`"
    )]
    Calendar,
}

impl ScheduleSettings {
    /// A schedule in UTC that sends empty messages.
    #[must_use]
    pub fn new(cron: impl Into<String>) -> Self {
        Self {
            cron: cron.into(),
            time_zone: "UTC".into(),
            catch_up_millis: CATCH_UP_MILLIS_DEFAULT,
            body: Vec::new(),
            headers: Vec::new(),
            group: None,
            priority: 0,
            ttl_millis: None,
            track: false,
            tenant: None,
        }
    }

    /// Sets [`time_zone`](Self::time_zone).
    #[must_use]
    pub fn time_zone(self, name: impl Into<String>) -> Self {
        Self { time_zone: name.into(), ..self }
    }

    /// Sets [`body`](Self::body).
    #[must_use]
    pub fn body(self, body: impl Into<Vec<u8>>) -> Self {
        Self { body: body.into(), ..self }
    }

    /// The ticks after a time, in UTC, by the time zone data of this build.
    ///
    /// # Errors
    /// The expression or the time zone is invalid.
    pub fn ticks_after(&self, utc: Hlc) -> Result<impl Iterator<Item = Hlc> + use<>, BadValue> {
        let calendar = Calendar::new(&self.cron, &self.time_zone, bundled_time_zone)?;
        let first = calendar.first_after(utc);
        Ok(core::iter::successors(first, move |it| calendar.successor(*it)).map(|it| it.utc))
    }

    /// Checks the settings and the name of a schedule as a leader of this build would.
    #[doc(hidden)]
    pub fn validate(&self, name: &str) -> Result<(), BadValue> {
        let action = ScheduleAction::Set(self.clone().into());
        action.check(name).and_then(|()| action.check_calendar(&Calendars::new(bundled_time_zone)))
    }

    /// Whether a cluster below feature level 11 would refuse it.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_level_11(&self) -> bool {
        self.track || self.tenant.is_some()
    }

    pub(crate) fn message_bytes(&self) -> usize {
        self.body.len()
            + self.tenant.as_ref().map_or(0, String::len)
            + self.headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>()
    }

    /// The checks that give the same result in every build.
    pub(crate) fn check(&self) -> Result<(), BadValue> {
        let within =
            |place: &'static str| move |invalid| BadValue::from(invalid).within(place.into());
        BadValue::check_bytes("the cron expression", self.cron.len(), 1..=limits::NAME_BYTES_MAX)?;
        BadValue::check_bytes("the time zone", self.time_zone.len(), 1..=limits::NAME_BYTES_MAX)?;
        BadValue::check_bytes(
            "the body and headers",
            self.message_bytes(),
            0..=limits::SCHEDULE_MESSAGE_BYTES_MAX,
        )?;
        BadValue::check_bytes(
            "the group",
            self.group.as_ref().map_or(1, String::len),
            1..=limits::KEY_BYTES_MAX,
        )?;
        let tenant_bytes = self.tenant.as_ref().map_or(1, String::len);
        BadValue::check_bytes("the tenant", tenant_bytes, 1..=limits::TENANT_BYTES_MAX)?;
        if self.tenant.is_some() && self.group.is_some() {
            return Err(BadValue::new("the tenant", "a message with a group cannot have one"));
        }
        // Leaves room for the schedule's name, the tick, and the group or tenant.
        check_at_most(self.headers.len(), limits::HEADERS_MAX - 3)
            .map_err(within("the headers"))?;
        for (name, value) in &self.headers {
            BadValue::check_bytes(
                "a header",
                name.len() + value.len(),
                0..=limits::HEADER_BYTES_MAX,
            )?;
            if self.headers.iter().filter(|it| it.0 == *name).count() > 1 {
                return Err(BadValue::new(
                    format!("the header {name:?}"),
                    "it is given twice; remove one",
                ));
            }
            if name.starts_with("posthaste:") {
                return Err(BadValue::new(
                    format!("the header {name:?}"),
                    "the prefix `posthaste:` is reserved; rename it",
                ));
            }
        }
        check_millis(self.catch_up_millis, 0, limits::DATE_AHEAD_MILLIS_MAX)
            .map_err(within("the catch-up window"))?;
        check_millis(self.ttl_millis.unwrap_or(1_000), 1_000, limits::RETENTION_MILLIS_MAX)
            .map_err(within("the time to live, whose minimum is 1s"))
    }
}

impl ScheduleAction {
    pub(crate) fn settings(&self) -> Option<&ScheduleSettings> {
        match self {
            Self::Create(it) | Self::Set(it) => Some(it),
            Self::Pause | Self::Resume | Self::Delete => None,
        }
    }

    /// The checks that give the same result in every build.
    pub(crate) fn check(&self, name: &str) -> Result<(), BadValue> {
        BadValue::check_bytes("the schedule's name", name.len(), 1..=limits::NAME_BYTES_MAX)?;
        self.settings().map_or(Ok(()), ScheduleSettings::check)
    }

    /// The checks that only a leader makes, before the action enters the log.
    pub(crate) fn check_calendar(&self, calendars: &Calendars) -> Result<(), BadValue> {
        let Some(settings) = self.settings() else { return Ok(()) };
        let never = || {
            BadValue::new(
                format!("invalid cron expression {:?}", settings.cron),
                "it matches no date; check the days and the month, and that daylight saving time does not skip the hour",
            )
        };
        let has_ticks =
            calendars.evaluate(&settings.cron, &settings.time_zone, Calendar::has_ticks)?;
        has_ticks.then_some(()).ok_or_else(never)
    }
}
