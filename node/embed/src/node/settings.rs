//! What a builder collects, and how it changes a node's configuration.

use super::error::StartError;
use crate::host::Bounds;
use client::NodeId;
use engine::time::Micros;
use server::security::Secret;
use server::{NodeConfig, RunOptions, memory};
use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

const ELECTION_TIMEOUTS: RangeInclusive<Duration> =
    Duration::from_millis(10)..=Duration::from_secs(60);
const STALL_TIMEOUTS: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(86_400);

/// How a node without a directory becomes a member.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "sim", allow(dead_code, reason = "a simulated host has its directory"))]
pub(super) enum FirstStart {
    Found { node: NodeId, founders: Vec<(NodeId, String)> },
    Join { address: String, members: Vec<String> },
    Restore { address: String, backup: PathBuf },
}

#[derive(Clone, Default, Debug)]
pub(super) struct Settings {
    #[cfg_attr(feature = "sim", allow(dead_code, reason = "a simulated host has its directory"))]
    pub(super) data: PathBuf,
    pub(super) first_start: Option<FirstStart>,
    pub(super) is_learner: bool,
    pub(super) fencing_epoch: Option<u16>,
    pub(super) secret: Option<Secret>,
    pub(super) is_insecure: bool,
    pub(super) address: Option<String>,
    pub(super) listen: Option<String>,
    pub(super) time_servers: Vec<String>,
    pub(super) election_timeout: Option<Duration>,
    pub(super) stall_timeout: Option<Duration>,
    pub(super) priority: Option<u8>,
    pub(super) read_lease_drift_ppm: Option<u32>,
    pub(super) snapshot_log_bytes: Option<u64>,
    pub(super) memory_bytes: Option<u64>,
    pub(super) threads: Option<usize>,
}

fn check_range<T: PartialOrd + Debug>(
    name: &'static str,
    value: Option<T>,
    range: RangeInclusive<T>,
) -> Result<(), StartError> {
    value.filter(|it| !range.contains(it)).map_or(Ok(()), |value| {
        let reason = format!(
            "{value:?} is out of range; it must be from {:?} to {:?}",
            range.start(),
            range.end()
        );
        Err(StartError::Setting { name, reason })
    })
}

fn micros(span: Duration) -> Micros {
    Micros(span.as_micros() as u64)
}

impl Settings {
    pub(super) fn check(&self) -> Result<(), StartError> {
        if let Some(timeout) = self.election_timeout.filter(|it| !ELECTION_TIMEOUTS.contains(it)) {
            return Err(StartError::ElectionTimeout(timeout));
        }
        let has_port = |it: &str| matches!(server::addresses::parse_host_port(it), Ok((_, 1..)));
        if let Some(address) = self.address.as_ref().filter(|it| !has_port(it)) {
            return Err(StartError::Setting {
                name: "address",
                reason: format!("`{address}` is not HOST:PORT"),
            });
        }
        check_range("stall_timeout", self.stall_timeout, STALL_TIMEOUTS)?;
        check_range("read_leases", self.read_lease_drift_ppm, 1..=100_000)?;
        check_range("snapshot_log_bytes", self.snapshot_log_bytes, 1 << 20..=1 << 40)?;
        check_range("memory_bytes", self.memory_bytes, 128 << 20..=1 << 50)?;
        check_range("threads", self.threads, 0..=RunOptions::THREADS_MAX)
    }

    pub(super) fn bounds(&self) -> Bounds {
        Bounds {
            stall_timeout: self.stall_timeout.map_or(Bounds::DEFAULT.stall_timeout, micros),
            ..Bounds::DEFAULT
        }
    }

    /// Overrides the host's defaults.
    pub(super) fn apply(&self, config: &mut NodeConfig, options: &mut RunOptions) {
        if let Some(timeout) = self.election_timeout.map(micros) {
            (config.election_timeout, config.heartbeat_interval) = (timeout, Micros(timeout.0 / 5));
        }
        config.priority = self.priority.unwrap_or(config.priority);
        config.lease_drift_ppm = self.read_lease_drift_ppm.or(config.lease_drift_ppm);
        config.limits.snapshot_log_bytes =
            self.snapshot_log_bytes.unwrap_or(config.limits.snapshot_log_bytes);
        options.is_insecure = self.is_insecure;
        options.threads = self.threads.unwrap_or(options.threads);
        options.memory_bytes = self.memory_bytes.or(options.memory_bytes);
        options
            .memory_bytes
            .into_iter()
            .for_each(|bytes| memory::shrink_buffers_to_fit(config, bytes));
    }
}
