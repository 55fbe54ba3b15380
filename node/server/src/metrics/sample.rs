//! The values of one scrape, and the names and help texts of the node's own metrics.
//!
//! Next: `queues` for the metrics of queues and topics, `engine::api` for what is counted.

use super::commits::{CAUSES, CommitTimes, LoopTime};
use super::encoding::{Metric, describe, write_value};
use super::histogram::Histogram;
use super::queues::QueuesSample;
use super::recorder::Recorder;
use crate::security::{Security, SecurityCountsSnapshot};
use engine::api::DamageStats;
use engine::engine::{RoleName, Status};
use engine::limits::usage::{Pool, PoolUse, Usage};
use engine::raft::TimeoutStatus;
use engine::replica::Replica;
use engine::state_machine::StateMachine;
use engine::state_machine::divergence::StateChecks;
use engine::time::{Micros, Now};
use engine::timekeeping::ClusterTime;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use queues::Queues;
use std::fmt;

/// The name and help text of the metric of refused connections.
#[rustfmt::skip] // As the tables below.
const REFUSED_CONNECTIONS: (&str, &str) = ("posthaste_refused_connections_total", "connections that were denied access");
#[rustfmt::skip] // As the tables below.
const SLOW_COMMITS: (&str, &str) = ("posthaste_slow_commit_duration_seconds", "batches that took over 10 ms to commit, or on a follower to become durable, by the cause that took the most time");
#[rustfmt::skip] // As the tables below.
const BUILD_INFO: (&str, &str) = ("posthaste_build_info", "always 1; its label is the version of the node's program");

/// The values of one scrape.
#[derive(Debug)]
pub struct Sample {
    status: Status,
    wear: DamageStats,
    checks: StateChecks,
    losses: u64,
    segments: u64,
    log_bytes: u64,
    flushes: u64,
    fsyncs: Histogram,
    commits: CommitTimes,
    loop_time: LoopTime,
    uptime: Micros,
    level: u16,
    /// For a custom typed machine: its agreed version, and whether an earlier one is still needed.
    migration: Option<(u8, bool)>,
    timeout: TimeoutStatus,
    clocks: [ClockMetric; 10],
    /// `None` for another state machine.
    queues: Option<QueuesSample>,
    usage: Usage,
    /// The resident memory of the process; read outside the node's thread.
    resident_bytes: Option<u64>,
    /// The counts of refused connections and denied calls; `None` in an unsecured cluster.
    turned_away: Option<SecurityCountsSnapshot>,
    /// Seconds until the operator-supplied certificate expires.
    certificate_seconds: Option<u64>,
}

/// A metric's name, its help text, and its value if the node knows it.
type ClockMetric = (&'static str, &'static str, Option<i64>);

impl Sample {
    /// The metrics that a node of any state machine has.
    #[must_use]
    pub fn of(
        now: Now,
        replica: &Replica<impl StateMachine>,
        recorder: &Recorder,
        security: Option<&Security>,
    ) -> Self {
        let (segments, log_bytes) = replica.store_size();
        Self {
            status: replica.status(),
            losses: recorder.condition.losses.len() as u64,
            wear: replica.wear(),
            checks: replica.state_checks(),
            segments,
            log_bytes,
            flushes: recorder.flushes,
            fsyncs: recorder.fsyncs,
            commits: recorder.commits.times,
            loop_time: recorder.loop_time,
            uptime: now.monotonic,
            level: replica.agreement().level,
            migration: replica.is_migrating().map(|it| (replica.agreement().machine_version, it)),
            timeout: replica.raft().timeout_status(),
            clocks: clock_metrics(now, replica),
            queues: None,
            usage: replica.usage(),
            resident_bytes: None,
            turned_away: security.map(|security| security.counters().read()),
            certificate_seconds: security
                .and_then(Security::certificate_ends_at)
                .map(|end| end.saturating_sub(now.wall.as_millis() / 1_000)),
        }
    }

    /// Adds the metrics of the queues and topics.
    #[must_use]
    pub fn with_queues(self, now: Now, replica: &Replica<Queues>, recorder: &Recorder) -> Self {
        Self { queues: Some(QueuesSample::of(now, replica, &recorder.watches)), ..self }
    }

    #[cfg(not(feature = "sim"))]
    pub(super) fn with_resident_bytes(self) -> Self {
        let resident_bytes = crate::memory::resident_memory_bytes(&crate::memory::SystemMemory);
        Self { resident_bytes, ..self }
    }

    #[rustfmt::skip] // A table: a metric a line.
    fn node_metrics(&self) -> Vec<Metric> {
        let Self { status, wear, .. } = self;
        let (room, queues) = (&status.room, self.queues.as_ref());
        let memory = self.usage.memory.iter().find(|(node, _)| *node == status.node).map(|(_, bytes)| *bytes);
        vec![
            ("posthaste_uptime_seconds", "time since the process started", Some(self.uptime.as_millis() / 1_000)),
            ("posthaste_is_leader", "1 if the node is the leader", Some((status.role == RoleName::Leader).into())),
            ("posthaste_has_leader", "1 if the node knows the leader", Some(status.leader.is_some().into())),
            ("posthaste_is_fit", "1 if the node is healthy and its log is complete, so that it may become the leader", Some(status.is_fit.into())),
            ("posthaste_is_removed", "1 if the node was removed from the cluster", Some(status.is_removed.into())),
            ("posthaste_level", "the cluster's feature level", Some(self.level.into())),
            ("posthaste_machine_version", "the version of a custom state machine that the members agree on", self.migration.map(|it| it.0.into())),
            ("posthaste_is_migrating", "1 while the node needs the code of an earlier version of its state machine", self.migration.map(|it| it.1.into())),
            ("posthaste_term", "the node's Raft term, which rises with every election", Some(status.term.0)),
            ("posthaste_elections_total", "elections that the node has observed, which equals its term", Some(status.term.0)),
            ("posthaste_election_timeout_microseconds", "the shortest election timeout in force", Some(self.timeout.election_timeout.0)),
            ("posthaste_round_trip_microseconds", "the round trip to the farthest voter", self.timeout.farthest().map(|(_, round_trip)| round_trip.0)),
            ("posthaste_flushes_total", "disk flushes; with group commit, one flush covers many messages", Some(self.flushes)),
            ("posthaste_loop_busy_microseconds_total", "time that the event loop has spent in turns", Some(self.loop_time.busy.0)),
            ("posthaste_loop_descheduled_microseconds_total", "time that the event loop has waited for a processor; measured only on Linux", Some(self.loop_time.descheduled.0)),
            ("posthaste_last_index", "last entry in the log", Some(status.last_index.0)),
            ("posthaste_durable_index", "last entry that is durable on the node", Some(status.durable_index.0)),
            ("posthaste_commit_index", "last entry that the node knows to be committed", Some(status.commit_index.0)),
            ("posthaste_applied_index", "last entry that the node has applied", Some(status.applied_index.0)),
            ("posthaste_snapshot_index", "last entry in the newest snapshot", Some(status.snapshot_index.0)),
            ("posthaste_confirmed_index", "last entry at which the node's state matched the majority's; 0 before the first comparison", Some(self.checks.confirmed_at.0)),
            ("posthaste_diverged_members", "members whose state differs from that of a majority", Some(self.checks.diverged.len() as u64)),
            ("posthaste_proven_losses", "proofs that the cluster lacks acknowledged data, until `posthaste doctor --dismiss-losses`", Some(self.losses)),
            ("posthaste_is_state_disputed", "1 if the states of the voters differ, and no majority agrees", Some(self.checks.disputed_at.is_some().into())),
            ("posthaste_messages", "messages that wait or are leased, over all queues, and those that topics retain", queues.map(|it| it.message_count)),
            ("posthaste_queues", "number of queues", queues.map(|it| it.queue_count)),
            ("posthaste_topics", "number of topics", queues.map(|it| it.topic_count)),
            ("posthaste_has_unapplied_definitions", "1 if a node could not apply all of its definitions file", queues.map(|it| it.has_unapplied_definitions.into())),
            ("posthaste_blocked_schedules", "schedules whose next tick is overdue and cannot be sent", queues.map(|it| it.blocked_schedules)),
            ("posthaste_sessions", "open sessions of clients", Some(status.sessions as u64)),
            ("posthaste_waiting_requests", "pending requests", Some(status.waiting_requests as u64)),
            ("posthaste_segments", "segment files", Some(self.segments)),
            ("posthaste_log_bytes", "bytes in the segment files", Some(self.log_bytes)),
            ("posthaste_damaged_total", "corrupt locations found during and since startup", Some(wear.damaged_at_start + wear.damaged_since)),
            ("posthaste_repaired_entries_total", "log entries that the node has recovered from other nodes, after corruption or a snapshot", Some(wear.repaired)),
            ("posthaste_torn_bytes_total", "bytes of an incomplete last write that recovery removed", Some(wear.torn_bytes)),
            ("posthaste_missing_entries", "log entries that the node still has to fetch from other nodes", Some(status.missing)),
            ("posthaste_lost_entries", "log entries that contain messages and are missing on all nodes", Some(status.lost)),
            ("posthaste_free_bytes", "free disk space", room.free_bytes),
            ("posthaste_reserve_bytes", "the threshold below which the node is low on disk space", Some(room.reserve_bytes)),
            ("posthaste_is_short_of_space", "1 if the node is low on disk space", Some(room.is_short.into())),
            ("posthaste_memory_bytes", "memory that the node may use", memory),
            ("posthaste_resident_bytes", "resident memory of the node's process", self.resident_bytes),
            ("posthaste_is_full", "1 if the cluster rejects sends because its state has reached the size limit", self.usage.pool(Pool::State).map(|it| it.is_full().into())),
            ("posthaste_is_open", "1 if the node gives unauthenticated clients full access", Some(self.turned_away.is_none().into())),
            ("posthaste_certificate_seconds_left", "time until the certificate in tls_certificate expires", self.certificate_seconds),
            ("posthaste_denied_calls_total", "requests that were denied for lack of a permission", self.turned_away.as_ref().map(|it| it.denied)),
            ("posthaste_unidentified_clients", "connected clients without credentials; they are disconnected when authentication becomes required", self.turned_away.as_ref().map(|it| it.strangers)),
            ("posthaste_is_refusing_sends", "1 if the cluster rejects sends because disk space is low", Some(room.shortage.is_some().into())),
        ]
    }

    #[rustfmt::skip] // As above.
    fn histograms(&self) -> [(&'static str, &'static str, &Histogram); 2] {
        [
            ("posthaste_commit_duration_seconds", "on the leader: time from appending a batch of commands until a majority has it on disk", &self.commits.all),
            ("posthaste_fsync_duration_seconds", "time from submitting a batch of disk writes until it is durable", &self.fsyncs),
        ]
    }
}

#[rustfmt::skip] // As above.
fn clock_metrics(now: Now, replica: &Replica<impl StateMachine>) -> [ClockMetric; 10] {
    let (cluster, report) = (replica.cluster_time(now), replica.time_report(now));
    let micros = |time: Micros| time.0.cast_signed();
    let offset = |time: ClusterTime| micros(report.wall.middle()) - micros(time.claim.middle());
    let stamps = replica.time_status(now).stamps.within_millis;
    let log = replica.timeline_status(now);
    let held_millis = log.timeline.hold().map_or(0, |leap| leap.millis());
    let faulty = log.server_faults.iter().flatten().count();
    [
        ("posthaste_is_holding_back_drops", "1 while the expiry of messages and unused queues is suspended after a clock jump", Some(log.timeline.hold().is_some().into())),
        ("posthaste_held_leap_seconds", "size of the clock jump for which expiry is suspended", Some((held_millis / 1_000).cast_signed())),
        ("posthaste_log_time_ahead_microseconds", "on the leader: how far timestamps are ahead of the cluster's time, behind if negative; 0 within a second", log.log_ahead_micros),
        ("posthaste_is_time_disputed", "1 if the clocks of all nodes contradict the only time server", Some(log.lone_server_ahead_micros.is_some().into())),
        ("posthaste_time_servers_faulty", "time servers that deny access, are not synchronised or serve a wrong clock of their own", i64::try_from(faulty).ok()),
        ("posthaste_clock_offset_microseconds", "how far the node's wall clock is ahead of the cluster's time; behind if negative", cluster.map(offset)),
        ("posthaste_clock_error_microseconds", "error bound of the cluster's time", cluster.map(|time| micros(time.claim.error()))),
        ("posthaste_clock_drift_ppm", "drift of the node's clock; positive if it runs slow", report.drift_ppb.map(|ppb| i64::from(ppb / 1_000))),
        ("posthaste_time_servers_answering", "time servers that answer the node", Some(report.servers_answering.into())),
        ("posthaste_stamp_error_microseconds", "error bound of the latest message timestamps", stamps.map(|millis| i64::from(millis) * 1_000)),
    ]
}

impl Collector for Sample {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, meaning, value) in self.node_metrics() {
            let (mut metric, kind) = describe(&mut encoder, name, meaning)?;
            value.map_or(Ok(()), |value| write_value(&mut metric, kind, value))?;
        }
        for (name, meaning, value) in &self.clocks {
            let (mut metric, _) = describe(&mut encoder, name, meaning)?;
            value.map_or(Ok(()), |value| metric.encode_gauge(&value))?;
        }
        for (name, meaning, histogram) in self.histograms() {
            histogram.encode(&mut encoder.encode_descriptor(
                name,
                meaning,
                None,
                MetricType::Histogram,
            )?)?;
        }
        let (name, meaning) = SLOW_COMMITS;
        let mut metric = encoder.encode_descriptor(name, meaning, None, MetricType::Histogram)?;
        for (cause, histogram) in CAUSES.into_iter().zip(&self.commits.slow) {
            histogram.encode(&mut metric.encode_family(&[("cause", cause)])?)?;
        }
        let (name, meaning) = BUILD_INFO;
        let (mut metric, kind) = describe(&mut encoder, name, meaning)?;
        let version = [("version", env!("CARGO_PKG_VERSION"))];
        write_value(&mut metric.encode_family(&version)?, kind, 1)?;
        if let Some(SecurityCountsSnapshot { refused, .. }) = &self.turned_away {
            let (name, meaning) = REFUSED_CONNECTIONS;
            let (mut metric, kind) = describe(&mut encoder, name, meaning)?;
            for (reason, count) in refused {
                write_value(&mut metric.encode_family(&[("reason", *reason)])?, kind, *count)?;
            }
        }
        type PoolMetricGetter = fn(&PoolUse) -> u64;
        let of_pools: [(_, _, PoolMetricGetter); 2] = [
            ("posthaste_pool_used", "how much of a bounded pool is in use", |it| it.used),
            ("posthaste_pool_max", "the pool's limit, in the same unit", |it| it.max),
        ];
        for (name, meaning, value) in of_pools {
            let (mut metric, kind) = describe(&mut encoder, name, meaning)?;
            // Skip unlimited values: below protocol level 8, the size of the state has no limit.
            for pool in self.usage.pools.iter().filter(|it| value(it) != u64::MAX) {
                let label = [("pool", pool.pool.name())];
                write_value(&mut metric.encode_family(&label)?, kind, value(pool))?;
            }
        }
        self.queues.iter().try_for_each(|queues| queues.encode(&mut encoder))
    }
}
