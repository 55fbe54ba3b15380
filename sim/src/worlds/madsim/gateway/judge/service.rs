//! Checks availability: a graceful shutdown drops no request, a node that reports ready serves requests, and no caller
//! blocks another.
//!
//! These are timing guarantees, so they are checked only while the injected faults ([`FaultSummary`]) allow them to be
//! met.

use super::super::history::{
    Attempt, AttemptResult, Call, FaultSummary, GracefulShutdown, History, NEVER_US,
    ReadinessProbe, SECOND_US,
};
use crate::checkers::oracle::{Rule, Violation};

/// The time in which a healthy cluster answers, beyond the wait of a long poll.
const RESPONSE_US_MAX: u64 = SECOND_US;
/// Like [`RESPONSE_US_MAX`], but while another node, possibly the leader, shuts down.
const SHUTDOWN_RESPONSE_US_MAX: u64 = 3 * SECOND_US;
/// How long a node keeps accepting requests after it is asked to shut down, so that load balancers can notice.
const STOP_GRACE_US: u64 = 1_900_000;
/// Longest delay from the request to stop until the node begins to stop.
const SHUTDOWN_START_DELAY_US_MAX: u64 = 20_000;
/// A node that still reports ready this long after a request must have served that request.
const READY_RESPONSE_US_MAX: u64 = 4 * SECOND_US;

pub(super) fn check(history: &History, conditions: &FaultSummary) -> Result<(), Violation> {
    for call in &history.calls {
        for attempt in &call.attempts {
            check_served(conditions, &history.probes, call, attempt)?;
            check_ready(conditions, &history.probes, call, attempt)?;
        }
    }
    conditions.stops.iter().try_for_each(|stop| check_stop_announced(history, conditions, stop))
}

/// Whether an attempt was refused, lost its connection, or had no answer `limit_us` after it was written.
fn is_unserved(call: &Call, attempt: &Attempt, limit_us: u64) -> bool {
    let due_us = attempt.written_us.map_or(NEVER_US, |at_us| at_us + call.wait_us() + limit_us);
    attempt.ended_us > due_us
        || match attempt.end {
            AttemptResult::Answered { status, .. } => status >= 500 || matches!(status, 408 | 429),
            AttemptResult::Broken => true,
            AttemptResult::GaveUp => false,
        }
}

/// The extra time that slow links allow for an attempt. It starts again after each concurrent change of settings.
fn slowness_us(conditions: &FaultSummary, call: &Call, attempt: &Attempt) -> u64 {
    let concurrent = conditions.setting_changes_us.iter().filter(|(number, span_us)| {
        // A node may finish a change after its client has given up.
        let end_us = span_us.end.saturating_add(conditions.slowness_us);
        **number != call.number && span_us.start <= attempt.ended_us && attempt.began_us <= end_us
    });
    conditions.slowness_us * (1 + concurrent.count() as u64)
}

/// When a node first reported ready after its process started at `life_us`.
fn first_ready_us(probes: &[ReadinessProbe], node: u64, life_us: u64) -> u64 {
    let mut ready =
        probes.iter().filter(|it| it.node == node && it.is_ready && it.ended_us >= life_us);
    ready.next().map_or(NEVER_US, |probe| probe.ended_us)
}

/// Checks that, without faults, a node that has reported ready serves every request in time, until it stops accepting.
/// Uses no event after the attempt, so it can be called during the run.
pub(in super::super) fn check_served(
    conditions: &FaultSummary,
    probes: &[ReadinessProbe],
    call: &Call,
    attempt: &Attempt,
) -> Result<(), Violation> {
    let Attempt { node, connected_us, began_us, ended_us, .. } = *attempt;
    let own = || conditions.stops.iter().filter(|stop| stop.node == node);
    let life_us =
        own().map(|stop| stop.restarted_us).rfind(|at_us| *at_us <= began_us).unwrap_or(0);
    let own_stop = own().find(|stop| stop.asked_us >= life_us && stop.asked_us <= ended_us);
    let is_accepting = own_stop
        .is_none_or(|stop| began_us + conditions.slowness_us <= stop.asked_us + STOP_GRACE_US);
    let is_out = |stop: &&GracefulShutdown| {
        stop.asked_us <= ended_us
            && began_us <= first_ready_us(probes, stop.node, stop.restarted_us)
    };
    let out = conditions.stops.iter().filter(is_out).count() as u64;
    let has_majority = 2 * out < conditions.nodes;
    let is_promised = ended_us < conditions.calm_until_us
        && connected_us >= life_us
        && began_us >= first_ready_us(probes, node, life_us)
        && is_accepting
        && (has_majority || attempt.end == AttemptResult::Broken);
    let slowness_us = slowness_us(conditions, call, attempt);
    let limit_us = slowness_us
        + conditions.time_known_us.saturating_sub(began_us)
        + if out > 0 { SHUTDOWN_RESPONSE_US_MAX } else { RESPONSE_US_MAX };
    let usual_us = limit_us - conditions.time_known_us.saturating_sub(began_us);
    engine::probes::Probe("a response is late while a leader may wait for a faulty time server")
        .hit_if(is_promised && usual_us < limit_us && is_unserved(call, attempt, usual_us));
    let undisturbed_us = limit_us - slowness_us + conditions.slowness_us;
    engine::probes::Probe("a concurrent change of settings delays a call over slow links").hit_if(
        is_promised && undisturbed_us < limit_us && is_unserved(call, attempt, undisturbed_us),
    );
    if !is_promised || !is_unserved(call, attempt, limit_us) {
        return Ok(());
    }
    let (rule, when) = match (out, conditions.has_greedy_caller) {
        (1.., _) => (Rule::OrderlyStop, "while a node stops in order"),
        (0, true) => (Rule::Isolation, "beside a greedy caller"),
        (0, false) => (Rule::ReadyServes, "while nothing is broken"),
    };
    Err(Violation::new(rule, ended_us, format!("{call} is not served {when}: {attempt:?}")))
}

/// Checks that, while links between nodes stay cut, a node either serves a request or stops reporting ready.
fn check_ready(
    conditions: &FaultSummary,
    probes: &[ReadinessProbe],
    call: &Call,
    attempt: &Attempt,
) -> Result<(), Violation> {
    let Some(written_us) = attempt.written_us else { return Ok(()) };
    let limit_us = READY_RESPONSE_US_MAX + slowness_us(conditions, call, attempt);
    let until_us = written_us + call.wait_us() + limit_us;
    let of_node = || probes.iter().filter(|probe| probe.node == attempt.node);
    let before = of_node().rfind(|probe| probe.ended_us <= attempt.began_us);
    let mut during =
        of_node().filter(|it| it.ended_us > attempt.began_us && it.began_us <= until_us);
    let is_ready = before.is_some_and(|probe| probe.is_ready) && during.all(|probe| probe.is_ready);
    if until_us < conditions.steady_until_us && is_unserved(call, attempt, limit_us) && is_ready {
        let what = format!(
            "{call} is not served by a node that says ready until {until_us} us: {attempt:?}"
        );
        return Err(Violation::new(Rule::ReadyServes, until_us, what));
    }
    Ok(())
}

/// Checks that a stopping node does not report ready, and that its answers have `Connection: close`.
fn check_stop_announced(
    history: &History,
    conditions: &FaultSummary,
    stop: &GracefulShutdown,
) -> Result<(), Violation> {
    let is_during = |node, began_us, ended_us: u64| {
        node == stop.node
            && began_us > stop.asked_us + SHUTDOWN_START_DELAY_US_MAX
            && ended_us < stop.restarted_us.min(conditions.calm_until_us)
    };
    let fail = |at_us, what: &str| {
        let what =
            format!("node {} was asked to stop at {} us, and {what}", stop.node, stop.asked_us);
        Err(Violation::new(Rule::OrderlyStop, at_us, what))
    };
    let mut probes = history.probes.iter();
    if let Some(probe) =
        probes.find(|it| it.is_ready && is_during(it.node, it.began_us, it.ended_us))
    {
        return fail(probe.ended_us, "says that it is ready");
    }
    let attempts = history.calls.iter().flat_map(|call| &call.attempts);
    let mut kept =
        attempts.filter(|it| matches!(it.end, AttemptResult::Answered { closes: false, .. }));
    match kept.find(|it| is_during(it.node, it.began_us, it.ended_us)) {
        Some(attempt) => fail(attempt.ended_us, "answers without `Connection: close`"),
        None => Ok(()),
    }
}
