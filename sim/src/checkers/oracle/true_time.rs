//! True time is within the uncertainty intervals that members report for their clocks, and timestamps are within the
//! error bound recorded in the log.
//!
//! Both are guaranteed as long as fewer than half of the voters report an interval that excludes true time. A
//! simulation knows true time, so this is checked and not estimated. Next: `engine::timekeeping` for how it is done,
//! `log_time` for the rate of log time.

use super::model::Model;
use super::true_spans::EarlyExpiryOracle;
use super::{Rule, Violation};
use crate::checkers::clocks::Clocks;
use crate::history::CommittedLog;
use engine::agreement::LEVEL_WITH_TIME_EXCHANGE;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, NodeId, Term};
use engine::record::{EntryKind, Record};
use engine::replica::Replica;
use engine::state_machine::StateMachine;
use engine::time::{Micros, Now};
use engine::timekeeping::StampBound;
use std::collections::{BTreeMap, BTreeSet};

/// How long a member's reported time interval can affect others: it is used for ten seconds, and is up to a second old
/// on arrival.
const TIME_REPORT_LIFETIME_US: u64 = 12_000_000;
pub(super) const LEAP_SECOND: Micros = Micros::from_secs(1);
/// Tolerance for the time that passes during an event-loop turn, which is zero or nearly zero.
const TURN_DURATION_TOLERANCE: Micros = Micros(100);
/// How much further log time may get ahead of true time from one entry to the next. Allows for the drift of monotonic
/// clocks until the members agree on the time.
const LOG_TIME_LEAD_TOLERANCE_US: u64 = 50_000;
/// Tolerance for rounding: stamps are whole milliseconds, and their logical counter can overflow into the next one.
const STAMP_ROUNDING_TOLERANCE_US: u64 = 1_000;

/// A machine's clock readings and the true time at the start of an event-loop turn.
#[derive(Clone, Copy, Debug)]
pub struct ClockSample {
    /// Simulated microseconds from the start.
    pub at_us: u64,
    /// True time, UTC.
    pub truth: Micros,
    /// The node's clock readings.
    pub now: Now,
    /// Whether its steady clock is within the tolerance of a healthy clock.
    pub is_steady_sound: bool,
    /// Whether fewer than half of the node's time servers report a wrong time.
    pub are_servers_sound: bool,
}

/// How far a leader's appended entries have been checked, and its timekeeping state at that point.
#[derive(Clone, Copy, Default, Debug)]
struct LeaderProgress {
    term: Term,
    last: LogIndex,
    bound: Option<StampBound>,
    /// Whether the cluster's feature level was at least `LEVEL_WITH_TIME_EXCHANGE` in the leader's last event-loop
    /// turn.
    speaks_of_time: bool,
    /// Whether the leader's log time was initialised after its last turn.
    is_settled: bool,
    /// How far its own latest stamp was ahead of true time, microseconds.
    ahead_us: u64,
}

/// Checks the clocks of all nodes against true time.
#[derive(Default, Debug)]
pub struct TrueTime {
    /// When each node last had a faulty steady clock or a time interval that excluded true time, in microseconds.
    wrong_us: BTreeMap<NodeId, u64>,
    /// When each node last reported its wall clock without the margin of an announced leap second.
    unwarned_us: BTreeMap<NodeId, u64>,
    /// True time less simulated time in the last turn of any node, microseconds.
    last_epoch_us: u64,
    /// Nodes whose steady clock was ever faulty: their estimates may stay wrong for a long time.
    unsteady: BTreeSet<NodeId>,
    /// The index of the membership that each node used in its last turn.
    memberships: BTreeMap<NodeId, LogIndex>,
    appended: BTreeMap<NodeId, LeaderProgress>,
    /// How far the latest stamp of any leader was ahead of true time, microseconds.
    ahead_us: u64,
    /// True time less simulated time at that stamp, microseconds. It falls when a leap second repeats a second.
    epoch_us: u64,
    spans: EarlyExpiryOracle,
    /// Statistics on the clock error bounds that nodes report, and on the actual error of timestamps.
    pub clocks: Clocks,
}

impl TrueTime {
    /// Checks a node's time estimate and new timestamps against true time, after one of its event-loop turns.
    ///
    /// # Errors
    /// [`Rule::LogTime`], with the claimed and the true time.
    pub fn turned<S: StateMachine>(
        &mut self,
        moment: &ClockSample,
        replica: &Replica<S>,
    ) -> Result<(), Violation> {
        let ClockSample { at_us, truth, now, is_steady_sound, are_servers_sound } = *moment;
        let raft = replica.raft();
        let node = raft.node();
        if !is_steady_sound {
            self.unsteady.insert(node);
        }
        let report = replica.time_report(now);
        self.spans.on_turn_ended(moment, replica, &report)?;
        // A report that echoes other members would count one clock twice, and would excuse its own error below.
        if !report.is_known && !report.claim.allows(now.wall) {
            let explanation = format!(
                "node {node} reports {:?} as the time of its wall clock, which reads {}",
                report.claim, now.wall
            );
            return Err(Violation::new(Rule::LogTime, at_us, explanation));
        }
        // A leap second falsifies the reports of the nodes that had not heard of it, such as those that have just started.
        let epoch_us = truth.0 - at_us;
        if std::mem::replace(&mut self.last_epoch_us, epoch_us) > epoch_us {
            self.spans.leap_second_us = Some(at_us);
            for (node, since_us) in std::mem::take(&mut self.unwarned_us) {
                self.wrong_us
                    .entry(node)
                    .and_modify(|it| *it = since_us.max(*it))
                    .or_insert(since_us);
            }
        }
        if !report.is_known && !report.claim.allows(truth - LEAP_SECOND) {
            self.unwarned_us.insert(node, at_us);
        }
        let is_right = report.claim.allows(truth);
        // Near a leap second an interval is a second wider. That hides a wrong wall clock until the leap, when the
        // interval that other members have kept turns out to be wrong. A clock that misses the leap is not wrong.
        let is_wall_right = report.wall.allows(truth) || report.wall.allows(truth + LEAP_SECOND);
        engine::probes::Probe("the margin for a leap second hides a wrong wall clock")
            .hit_if(is_steady_sound && is_right && !report.is_known && !is_wall_right);
        if !is_steady_sound || !is_right || !report.is_known && !is_wall_right {
            self.wrong_us.insert(node, at_us);
        }
        if report.is_known && !is_right && are_servers_sound && !self.unsteady.contains(&node) {
            let explanation = format!(
                "fewer than half of its time servers lie, node {node} has it from them that it is {:?}, and it is {truth}",
                report.claim
            );
            return Err(Violation::new(Rule::LogTime, at_us, explanation));
        }
        let voters = raft.membership().incoming();
        let is_wrong = |node: &NodeId| {
            self.wrong_us
                .get(node)
                .is_some_and(|wrong_us| at_us - wrong_us < TIME_REPORT_LIFETIME_US)
        };
        let wrong = voters.iter().filter(|voter| is_wrong(voter)).count();
        let is_excused = wrong > voters.len().saturating_sub(1) / 2 || is_wrong(&node);
        // Skip the check if the membership changed in this turn: the node's time estimate still comes from the voters
        // that it had at the start of the turn.
        let membership = raft.membership_index();
        let is_new = self.memberships.get(&node) != Some(&membership);
        if is_new {
            self.memberships.insert(node, membership);
        }
        if let Some(time) = replica.cluster_time(now).filter(|_| !is_excused && !is_new) {
            let [earliest, latest] = [
                time.claim.earliest - TURN_DURATION_TOLERANCE,
                time.claim.latest + TURN_DURATION_TOLERANCE,
            ];
            if !(earliest..=latest).contains(&truth) {
                let explanation = format!(
                    "node {node} believes that it is {:?}, and it is {truth}; {wrong} of {} voters were wrong",
                    time.claim,
                    voters.len()
                );
                return Err(Violation::new(Rule::LogTime, at_us, explanation));
            }
            self.clocks.claims.add(time.claim.error().0);
        }
        if raft.is_leader() { self.check_appended(moment, replica, is_excused) } else { Ok(()) }
    }

    /// Checks, after a run, that nothing in `model` expired because of a large jump of log time.
    pub(crate) fn check_expiries(
        &self,
        at_us: u64,
        log: &CommittedLog,
        model: &Model,
    ) -> Result<(), Violation> {
        self.spans.check_expiries(at_us, log, model.queues.expiries())
    }

    /// Checks the entries that a leader has appended since its last turn against the time of this turn.
    fn check_appended<S: StateMachine>(
        &mut self,
        moment: &ClockSample,
        replica: &Replica<S>,
        is_excused: bool,
    ) -> Result<(), Violation> {
        let raft = replica.raft();
        let appended = self.appended.entry(raft.node()).or_default();
        if appended.term != raft.term() {
            let last = replica.applied_index().min(raft.last_index());
            *appended = LeaderProgress { term: raft.term(), last, ..LeaderProgress::default() };
        }
        let speaks_of_time = replica.agreement().level >= LEVEL_WITH_TIME_EXCHANGE;
        let spoke_of_time = core::mem::replace(&mut appended.speaks_of_time, speaks_of_time);
        let was_settled =
            core::mem::replace(&mut appended.is_settled, replica.is_log_time_settled());
        let ahead_millis = replica.timeline().ahead_millis();
        let new = (appended.last.0 + 1..=raft.last_index().0).map(LogIndex);
        let new = new.filter_map(|index| raft.cached(index));
        // Log time never goes back, so it is ahead by what true time has repeated since the latest stamp.
        let epoch_us = moment.truth.0 - moment.at_us;
        let repeated_us = self.epoch_us.saturating_sub(epoch_us);
        // A deposed leader may have stamped since, in a log that this one does not continue.
        let allowed_us =
            self.ahead_us.max(appended.ahead_us) + repeated_us + LOG_TIME_LEAD_TOLERANCE_US;
        let error_us = replica.cluster_time(moment.now).map_or(0, |time| time.claim.error().0);
        let own_lead_us = appended.ahead_us.saturating_sub(self.ahead_us);
        for record in new.filter(|record| record.term() == appended.term) {
            self.spans.check_stamped_entry(moment, replica, record, was_settled)?;
            self.ahead_us = (record.hlc().millis() * 1_000).saturating_sub(moment.truth.0);
            (self.epoch_us, appended.ahead_us) = (epoch_us, self.ahead_us);
            let is_further = self.ahead_us + own_lead_us > allowed_us + 2 * error_us;
            engine::probes::Probe("a leader's timestamp is further ahead than a deposed leader's")
                .hit_if(is_further && spoke_of_time && !is_excused && ahead_millis == 0);
            // Skip the check if `ahead_millis` is nonzero: log time is then deliberately ahead of true time.
            let is_checked = spoke_of_time && !is_excused && ahead_millis == 0;
            engine::probes::Probe(
                "a leap second between two timestamps explains the lead of log time",
            )
            .hit_if(is_checked && self.ahead_us + repeated_us > allowed_us + 2 * error_us);
            if is_checked && self.ahead_us > allowed_us + 2 * error_us {
                let explanation = format!(
                    "entry {} is stamped {} us ahead of true time, and an earlier one {allowed_us} us at most",
                    record.index(),
                    self.ahead_us
                );
                return Err(Violation::new(Rule::LogTime, moment.at_us, explanation));
            }
            let said = StampBound::read(record.kind(), record.index(), record.payload());
            appended.bound = said.ok().flatten().or(appended.bound);
            if record.kind() == EntryKind::Commands && spoke_of_time && !is_excused {
                let off_us = check_stamp(moment, record, ahead_millis, appended.bound)?;
                self.clocks.stamps.add(off_us);
            }
        }
        appended.last = raft.last_index();
        Ok(())
    }
}

/// Checks a stamp against the error bound recorded in the log, and returns its error in microseconds.
fn check_stamp(
    moment: &ClockSample,
    record: &Record,
    ahead_millis: u64,
    bound: Option<StampBound>,
) -> Result<u64, Violation> {
    let stamp: Hlc = record.hlc();
    let off_us = (stamp.millis().saturating_sub(ahead_millis) * 1_000).abs_diff(moment.truth.0);
    let within = bound.and_then(|bound| bound.within_millis);
    let is_right = match (bound, within) {
        (None, _) => false,
        (Some(_), None) => true,
        (Some(_), Some(millis)) => {
            off_us <= u64::from(millis) * 1_000 + STAMP_ROUNDING_TOLERANCE_US
        }
    };
    if is_right {
        return Ok(off_us);
    }
    let explanation = format!(
        "entry {} has the stamp {stamp}, {off_us} us off true time, and the log says {bound:?}",
        record.index()
    );
    Err(Violation::new(Rule::LogTime, moment.at_us, explanation))
}
