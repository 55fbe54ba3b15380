//! The valid range of each setting, and its field in the configuration.

use super::{Drift, Settings, SettingsError, Size, Span};
use crate::NodeConfig;
use engine::limits;
use engine::time::Micros;

const MIB: u64 = 1024 * 1024;
/// The largest clock drift that can be configured for read leases: a clock that drifts more than 10% is broken.
const READ_LEASE_DRIFT_MAX: Drift = Drift(100_000);

/// Applies the settings that have a value to `config`, and returns all range errors.
pub(super) fn apply(settings: &Settings, config: &mut NodeConfig) -> Vec<SettingsError> {
    let mut ranges = Ranges { errors: Vec::new() };
    ranges.apply_addresses(settings, config);
    ranges.apply_timing(settings, config);
    ranges.apply_leadership(settings, config);
    ranges.apply_size_settings(settings, config);
    ranges.apply_snapshots(settings, config);
    ranges.apply_disk_space_settings(settings, config);
    ranges.apply_count_settings(settings, config);
    ranges.errors
}

struct Ranges {
    errors: Vec<SettingsError>,
}

impl Ranges {
    fn apply_addresses(&mut self, settings: &Settings, config: &mut NodeConfig) {
        if let Some(listen) = &settings.listen {
            config.listen.clone_from(listen);
        }
        for (key, address) in [("listen", &settings.listen), ("metrics", &settings.metrics)] {
            let Some(address) = address else { continue };
            self.check(is_address(address), key, || {
                (format!("`{address}`"), "it must be HOST:PORT, like 0.0.0.0:7400".to_owned())
            });
        }
    }

    fn apply_timing(&mut self, settings: &Settings, config: &mut NodeConfig) {
        let mut is_known = true;
        if let Some(span) = settings.election_timeout {
            config.election_timeout = span.0;
            let (min, max) = (Micros::from_millis(10), Micros::from_secs(60));
            is_known = self.check_span("election_timeout", span, min, max);
        }
        if let Some(span) = settings.heartbeat_interval {
            config.heartbeat_interval = span.0;
        } else if let Some(span) = settings.election_timeout {
            // Keep the default ratio of heartbeat interval to election timeout, so that setting the timeout alone is
            // enough.
            config.heartbeat_interval = Micros(span.0.0 / 5);
        }
        if is_known {
            let longest = Micros(config.election_timeout.0 / 4);
            let heartbeat = Span(config.heartbeat_interval);
            self.check_span("heartbeat_interval", heartbeat, Micros::from_millis(1), longest);
        }
        if let Some(span) = settings.dedup_window {
            let (min, max) = (Micros::from_secs(1), Micros::from_secs(7 * 86_400));
            self.check_span("dedup_window", span, min, max);
            config.limits.dedup_window_millis = span.0.as_millis();
        }
    }

    fn apply_leadership(&mut self, settings: &Settings, config: &mut NodeConfig) {
        if let Some(priority) = settings.priority {
            config.priority = priority;
        }
        if let Some(drift) = settings.read_leases {
            let is_in_range = (Drift(1)..=READ_LEASE_DRIFT_MAX).contains(&drift);
            self.check(is_in_range, "read_leases", || {
                (drift.to_string(), format!("it must be from 1ppm to {READ_LEASE_DRIFT_MAX}"))
            });
            config.lease_drift_ppm = Some(drift.0);
        }
    }

    fn apply_size_settings(&mut self, settings: &Settings, config: &mut NodeConfig) {
        let limits = &mut config.limits;
        if let Some(size) = settings.body_bytes_max {
            let largest = limits::BODY_BYTES_MAX;
            self.check_size("body_bytes_max", size, 1, u64::from(largest));
            limits.body_bytes_max = u32::try_from(size.0).unwrap_or(largest);
        }
        if let Some(size) = settings.segment_bytes_max {
            let smallest = limits::RECORD_PAYLOAD_BYTES_MAX as u64 + MIB;
            self.check_size("segment_bytes_max", size, smallest, 4 * 1024 * MIB);
            limits.segment_bytes_max = size.0;
        }
        let batch_max = limits::BATCH_BYTES_TARGET as u64;
        let much = 64 * 1024 * MIB;
        #[rustfmt::skip] // A table: a setting a line.
        let sizes = [
            ("batch_bytes_target", settings.batch_bytes_target, 1, batch_max, &mut limits.batch_bytes_target),
            ("uncommitted_bytes_max", settings.uncommitted_bytes_max, MIB, much, &mut limits.uncommitted_bytes_max),
            ("inflight_bytes_max", settings.inflight_bytes_max, MIB, 1024 * MIB, &mut limits.inflight_bytes_max),
            ("log_cache_bytes_max", settings.log_cache_bytes_max, 2 * MIB, 1024 * 1024 * MIB, &mut limits.log_cache_bytes_max),
            ("waiting_bytes_max", settings.waiting_bytes_max, MIB, much, &mut limits.waiting_bytes_max),
            ("connection_outbound_bytes_max", settings.connection_outbound_bytes_max, MIB, much, &mut config.connection_outbound_bytes_max),
        ];
        for (key, size, min, max, field) in sizes {
            self.set_size(key, size, min, max, field);
        }
    }

    fn apply_snapshots(&mut self, settings: &Settings, config: &mut NodeConfig) {
        let limits = &mut config.limits;
        if let Some(size) = settings.snapshot_log_bytes {
            self.check_size("snapshot_log_bytes", size, MIB, 1024 * 1024 * MIB);
            limits.snapshot_log_bytes = size.0;
        }
        let chunk_max = limits::SNAPSHOT_CHUNK_BYTES_MAX as u64;
        let chunk = &mut limits.snapshot_chunk_bytes_max;
        self.set_size(
            "snapshot_chunk_bytes",
            settings.snapshot_chunk_bytes,
            1024,
            chunk_max,
            chunk,
        );
    }

    fn apply_disk_space_settings(&mut self, settings: &Settings, config: &mut NodeConfig) {
        let limits = &mut config.limits;
        if let Some(size) = settings.reserve_bytes {
            self.check_size("reserve_bytes", size, MIB, 1024 * 1024 * MIB);
            limits.reserve_bytes = size.0;
        }
        if let Some(size) = settings.data_bytes_max {
            // With a size limit below twice the reserve, the node would be short of space from the start.
            let smallest = limits.reserve_bytes.saturating_mul(2);
            self.check_size("data_bytes_max", size, smallest, u64::MAX);
            limits.data_bytes_max = size.0;
        }
    }

    fn apply_count_settings(&mut self, settings: &Settings, config: &mut NodeConfig) {
        let limits = &mut config.limits;
        let inflight = &mut limits.inflight_entries_max;
        self.set_nonzero_count("inflight_entries_max", settings.inflight_entries_max, inflight);
        if let Some(count) = settings.sessions_max {
            self.check((1..=limits::SESSIONS_MAX).contains(&count), "sessions_max", || {
                (count.to_string(), format!("it must be from 1 to {}", limits::SESSIONS_MAX))
            });
            limits.sessions_max = count;
        }
        let waiting = &mut limits.waiting_requests_max;
        self.set_nonzero_count("waiting_requests_max", settings.waiting_requests_max, waiting);
        let connections = &mut config.client_connections_max;
        self.set_nonzero_count(
            "client_connections_max",
            settings.client_connections_max,
            connections,
        );
    }

    /// Records a range error unless `is_right`. The closure returns the invalid value and the valid range, as text.
    fn check(
        &mut self,
        is_right: bool,
        key: &'static str,
        told: impl FnOnce() -> (String, String),
    ) -> bool {
        if !is_right {
            let (value, rule) = told();
            self.errors.push(SettingsError::OutOfRange { key, value, rule });
        }
        is_right
    }

    fn check_span(&mut self, key: &'static str, span: Span, min: Micros, max: Micros) -> bool {
        self.check((min..=max).contains(&span.0), key, || {
            (span.to_string(), format!("it must be from {} to {}", Span(min), Span(max)))
        })
    }

    fn check_size(&mut self, key: &'static str, size: Size, min: u64, max: u64) -> bool {
        self.check((min..=max).contains(&size.0), key, || {
            let rule = match max {
                u64::MAX => format!("it must be at least {}", Size(min)),
                _ => format!("it must be from {} to {}", Size(min), Size(max)),
            };
            (size.to_string(), rule)
        })
    }

    fn set_size(
        &mut self,
        key: &'static str,
        size: Option<Size>,
        min: u64,
        max: u64,
        field: &mut usize,
    ) {
        let Some(size) = size else { return };
        self.check_size(key, size, min, max);
        *field = usize::try_from(size.0).unwrap_or(usize::MAX);
    }

    fn set_nonzero_count<N: Copy + PartialEq + From<u8>>(
        &mut self,
        key: &'static str,
        count: Option<N>,
        field: &mut N,
    ) {
        let Some(count) = count else { return };
        self.check(count != N::from(0), key, || {
            ("0".to_owned(), "it must be at least 1".to_owned())
        });
        *field = count;
    }
}

/// Whether the text has the form HOST:PORT.
pub(super) fn is_address(text: &str) -> bool {
    server::addresses::parse_host_port(text).is_ok()
}
