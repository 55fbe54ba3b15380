//! Diagnostic messages about log timestamps and time servers, shared by the log, `posthaste time` and `doctor`.

use engine::timekeeping::{ServerFault, TimelineStatus};
use std::fmt;

/// The threshold for reporting wrong log timestamps. A smaller error is corrected gradually, within minutes.
const LOG_TIME_ERROR_MICROS_MAX: u64 = 60_000_000;

/// Advice on how to resume message expiry, which is suspended after a jump in time.
pub const RESUME_EXPIRY_ADVICE: &str = "if the time is correct, `posthaste time release` drops the expired messages; `posthaste time keep` resets all \
     message ages instead";

/// A warning about clocks or time servers, with advice for the operator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TimeWarning {
    /// What is wrong.
    pub what: String,
    /// How to fix it.
    pub remedy: &'static str,
}

impl fmt::Display for TimeWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.what, self.remedy)
    }
}

/// A warning if message expiry is suspended after a jump in time.
#[must_use]
pub fn expiry_suspended_warning(status: &TimelineStatus) -> Option<TimeWarning> {
    let (timeline, leap) = (&status.timeline, status.timeline.hold()?);
    let [from, to] = [leap.from, leap.to].map(|stamp| timeline.utc(stamp).to_rfc3339());
    let what = format!(
        "the cluster's time has jumped by {}, from {from} to {to}, through a restore, an outage or a wrong clock, so the expiry of messages and unused queues is suspended, and messages past their time to live are hidden",
        format_rounded_duration(leap.millis())
    );
    Some(TimeWarning { what, remedy: RESUME_EXPIRY_ADVICE })
}

/// A warning if only one time server is in use and all members' wall clocks disagree with it.
#[must_use]
pub fn time_server_mismatch_warning(status: &TimelineStatus) -> Option<TimeWarning> {
    let what = format!(
        "the only time server is {} the clocks of all nodes, so timestamps do not jump to its time",
        describe_offset(status.lone_server_ahead_micros?)
    );
    Some(TimeWarning {
        what,
        remedy: "correct the wrong clock, and list several servers in time_servers",
    })
}

/// A warning if the log's timestamps are far from the cluster's time.
#[must_use]
pub fn log_time_skew_warning(status: &TimelineStatus) -> Option<TimeWarning> {
    let ahead =
        status.log_ahead_micros.filter(|it| it.unsigned_abs() > LOG_TIME_ERROR_MICROS_MAX)?;
    let what = format!(
        "timestamps are {} the cluster's time, so leases and delays are off by 12.5 % until the two converge",
        describe_offset(ahead)
    );
    Some(TimeWarning {
        what,
        remedy: "if `posthaste time` shows the right time: `posthaste time step`",
    })
}

/// The warning for an unusable time server.
#[must_use]
pub fn time_server_warning(name: &str, fault: ServerFault) -> TimeWarning {
    let what = format!("the time server {name} {fault}");
    TimeWarning { what, remedy: "fix that server, or list another one in time_servers" }
}

fn describe_offset(ahead_micros: i64) -> String {
    let way = if ahead_micros < 0 { "behind" } else { "ahead of" };
    format!("{} {way}", format_rounded_duration(ahead_micros.unsigned_abs() / 1_000))
}

/// Formats a duration, rounded, in the largest unit of which it has at least two.
fn format_rounded_duration(millis: u64) -> String {
    let units =
        [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes"), (1_000, "seconds")];
    let (unit, name) = units.into_iter().find(|(unit, _)| millis >= 2 * unit).unwrap_or((1, "ms"));
    format!("{} {name}", (millis + unit / 2) / unit)
}
