//! Settings: the same keys as flags, environment variables and TOML, in this order of precedence.
//!
//! Defines the settings' names. `election_timeout = "150ms"` in the file is `--election-timeout 150ms` on the command
//! line and `POSTHASTE_ELECTION_TIMEOUT=150ms` in the environment. Next: `gathered` for the sources, `ranges` for the
//! valid values, and `config` for the result.

mod gathered;
mod http;
mod memory;
mod ranges;
mod security;
mod startup;
mod threads;
mod time;

pub use gathered::MergedSettings;
pub use http::HttpSettings;
pub use memory::MemorySettings;
pub use security::SecuritySettings;
#[doc(inline)]
pub use server::quantities::{self, Drift, Size, Span};
#[doc(hidden)]
pub use startup::StartupSettings;
pub use threads::ThreadSettings;
pub use time::TimeSettings;

use crate::NodeConfig;
use serde::{Deserialize, Deserializer};
use std::path::PathBuf;

/// Settings of a node, all optional. Each is a flag of `node start` and a key of its file.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Data directory of this node.
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Where to listen, HOST:PORT [default: the node's own member address].
    #[arg(long, value_name = "ADDR")]
    pub listen: Option<String>,
    /// How to write the log to standard error [default: human].
    #[arg(long, value_enum, value_name = "FORMAT")]
    pub log: Option<LogFormat>,
    /// Where to offer GET /metrics, in the text formats of Prometheus, and /healthz and /readyz, HOST:PORT
    /// [default: nowhere].
    #[arg(long, value_name = "ADDR")]
    pub metrics: Option<String>,
    /// Shortest election timeout; each is drawn from this to twice this [default: 150ms plus five round trips to the
    /// farthest voter].
    #[arg(long, value_name = "SPAN", help_heading = "Timing")]
    pub election_timeout: Option<Span>,
    /// How often a leader sends heartbeats; at most a quarter of the election timeout [default: a fifth of --election-timeout, or 30ms].
    #[arg(long, value_name = "SPAN", help_heading = "Timing")]
    pub heartbeat_interval: Option<Span>,
    /// Leadership goes to the healthy, up-to-date node with the highest priority, 0 to 255 [default: 0].
    #[arg(long, value_name = "N", help_heading = "Leadership")]
    #[serde(deserialize_with = "deserialize_number")]
    pub priority: Option<u8>,
    /// Let the leader answer reads from a lease, which trusts clocks: the maximum drift between any two nodes' clocks,
    /// like 500ppm; the same on every node [default: off, no clock is trusted].
    #[arg(long, value_name = "DRIFT", help_heading = "Leadership")]
    pub read_leases: Option<Drift>,
    /// How long a message id or a retried command is recognised. A changed value is applied to the whole cluster
    /// [default: 10m].
    #[arg(long, value_name = "SPAN", help_heading = "Limits")]
    pub dedup_window: Option<Span>,
    /// Largest body of a message, at most 16MiB [default: 1MiB].
    #[arg(long, value_name = "SIZE", help_heading = "Limits")]
    pub body_bytes_max: Option<Size>,
    /// A batch takes no further commands once it has this many bytes [default: 1MiB].
    #[arg(long, value_name = "SIZE", help_heading = "Limits")]
    pub batch_bytes_target: Option<Size>,
    /// Uncommitted bytes at which a leader refuses commands as full [default: 64MiB].
    #[arg(long, value_name = "SIZE", help_heading = "Limits")]
    pub uncommitted_bytes_max: Option<Size>,
    /// Entries in flight to one follower [default: 256].
    #[arg(long, value_name = "COUNT", help_heading = "Limits")]
    #[serde(deserialize_with = "deserialize_number")]
    pub inflight_entries_max: Option<u64>,
    /// Bytes in flight to one follower [default: 16MiB].
    #[arg(long, value_name = "SIZE", help_heading = "Limits")]
    pub inflight_bytes_max: Option<Size>,
    /// Memory for recent entries [default: 64MiB].
    #[arg(long, value_name = "SIZE", help_heading = "Limits")]
    pub log_cache_bytes_max: Option<Size>,
    /// Largest segment file [default: 64MiB].
    #[arg(long, value_name = "SIZE", help_heading = "Limits")]
    pub segment_bytes_max: Option<Size>,
    /// Maximum number of sessions; the least recently used one is evicted. A changed value is applied to the whole
    /// cluster [default: 100000].
    #[arg(long, value_name = "COUNT", help_heading = "Limits")]
    #[serde(deserialize_with = "deserialize_number")]
    pub sessions_max: Option<usize>,
    /// Requests that may wait on a leader [default: 65536].
    #[arg(long, value_name = "COUNT", help_heading = "Limits")]
    #[serde(deserialize_with = "deserialize_number")]
    pub waiting_requests_max: Option<usize>,
    /// Bytes of reads that may wait on a node [default: 64MiB].
    #[arg(long, value_name = "SIZE", help_heading = "Limits")]
    pub waiting_bytes_max: Option<Size>,
    /// Bytes of log after which a snapshot is taken and older log can be deleted; raised to the snapshot's size if that
    /// is larger. With the default, a busy node may wait for up to 256MiB [default: 64MiB].
    #[arg(long, value_name = "SIZE", help_heading = "Limits")]
    pub snapshot_log_bytes: Option<Size>,
    /// Bytes of a snapshot in one message to a node that lags [default: 1MiB].
    #[arg(long, value_name = "SIZE", help_heading = "Limits")]
    pub snapshot_chunk_bytes: Option<Size>,
    /// A node is short of space when it has less free than this plus twice its newest snapshot. Sends are refused when
    /// the remaining nodes are not a majority [default: 256MiB].
    #[arg(long, value_name = "SIZE", help_heading = "Limits")]
    pub reserve_bytes: Option<Size>,
    /// Size of the data directory at which its disk counts as full. At least twice the reserve [default: the whole
    /// disk].
    #[arg(long, value_name = "SIZE", help_heading = "Limits")]
    pub data_bytes_max: Option<Size>,
    /// Clients connected at a time [default: 10000].
    #[arg(long, value_name = "COUNT", help_heading = "Limits")]
    #[serde(deserialize_with = "deserialize_number")]
    pub client_connections_max: Option<usize>,
    /// Bytes that may wait for one slow reader before it is disconnected [default: 64MiB].
    #[arg(long, value_name = "SIZE", help_heading = "Limits")]
    pub connection_outbound_bytes_max: Option<Size>,
}

/// How the log is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Lines for people.
    #[default]
    Human,
    /// One JSON object a line.
    Json,
}

/// Why settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The file is not TOML, or a value has the wrong type.
    #[error("{file}: {reason}")]
    Toml {
        /// The source of the value: a file and line, or an environment variable.
        file: String,
        /// The parser's error message.
        reason: String,
    },
    /// The file has an unknown key.
    #[error("{file}, line {line}: unknown key `{key}`; {}", suggestion(.nearest.as_deref()))]
    UnknownKey {
        /// The path of the file.
        file: String,
        /// The line number, from 1.
        line: usize,
        /// The key as written.
        key: String,
        /// The most similar known key, if one is close.
        nearest: Option<String>,
    },
    /// A value outside its range.
    #[error("{key} is {value}, but {rule}")]
    OutOfRange {
        /// The name of the setting.
        key: &'static str,
        /// The value given.
        value: String,
        /// The valid range, in words.
        rule: String,
    },
}

fn suggestion(nearest: Option<&str>) -> String {
    match nearest {
        Some(nearest) => format!("did you mean `{nearest}`?"),
        None => {
            format!("known keys are {}", MergedSettings::file_keys().collect::<Vec<_>>().join(", "))
        }
    }
}

/// Reads a bare or quoted number; the error states the valid range.
fn deserialize_number<'de, D, N>(deserializer: D) -> Result<Option<N>, D::Error>
where
    D: Deserializer<'de>,
    N: TryFrom<u64>,
{
    let bits = 8 * u32::try_from(size_of::<N>()).expect("a few bytes");
    let expected = match u64::MAX >> (64 - bits) {
        u64::MAX => "a whole number".to_owned(),
        largest => format!("a number from 0 to {largest}"),
    };
    let written = quantities::deserialize_string_or_number(deserializer, &expected)?;
    let number = written.parse::<u64>().ok().and_then(|number| N::try_from(number).ok());
    let wrong = || serde::de::Error::custom(format!("`{written}` is not {expected}"));
    number.map(Some).ok_or_else(wrong)
}

/// Passes the names of all settings to a macro, so that they are listed only once.
macro_rules! with_all_settings {
    ($callback:ident) => {
        $callback! {
            data, listen, log, metrics, election_timeout, heartbeat_interval, priority, read_leases, dedup_window,
            body_bytes_max, batch_bytes_target, uncommitted_bytes_max, inflight_entries_max, inflight_bytes_max,
            log_cache_bytes_max, segment_bytes_max, sessions_max, waiting_requests_max, waiting_bytes_max,
            snapshot_log_bytes, snapshot_chunk_bytes, reserve_bytes, data_bytes_max, client_connections_max,
            connection_outbound_bytes_max
        }
    };
}

impl Settings {
    /// The names of all settings, as written in a file.
    #[must_use]
    pub fn keys() -> &'static [&'static str] {
        macro_rules! names {
            ($($key:ident),*) => { &[$(stringify!($key)),*] };
        }
        with_all_settings!(names)
    }

    /// The names of the settings that have a value.
    pub fn keys_set(&self) -> impl Iterator<Item = &'static str> {
        macro_rules! set {
            ($($key:ident),*) => { [$((stringify!($key), self.$key.is_some())),*] };
        }
        with_all_settings!(set).into_iter().filter_map(|(key, is_set)| is_set.then_some(key))
    }

    /// Parses a settings file; `file` is its name for errors. [`MergedSettings::from_file`] reports all errors.
    ///
    /// # Errors
    /// It is not TOML, has an unknown key, or a value that cannot be read.
    pub fn from_toml(file: &str, text: &str) -> Result<Self, SettingsError> {
        let MergedSettings { settings, errors, .. } =
            MergedSettings::from_file(file, text.as_bytes());
        errors.into_iter().next().map_or(Ok(settings), Err)
    }

    /// Fills unset settings from `lower`, a source of lower precedence.
    #[must_use]
    pub fn or(self, lower: Self) -> Self {
        macro_rules! first_of {
            ($($key:ident),*) => { Self { $($key: self.$key.or(lower.$key)),* } };
        }
        with_all_settings!(first_of)
    }

    /// Applies the settings that have a value to `config`. [`MergedSettings::check`] reports all errors.
    ///
    /// # Errors
    /// A value is outside its range.
    pub fn apply(&self, config: &mut NodeConfig) -> Result<(), SettingsError> {
        ranges::apply(self, config).into_iter().next().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use engine::ids::{ClusterId, GroupId, NodeId};
    use engine::storage::Identity;
    use engine::time::Micros;

    fn config() -> NodeConfig {
        let members = vec![(NodeId(1), "10.0.0.1:7100".to_owned())];
        let cluster = ClusterId([1; 16]);
        NodeConfig::new(Identity::founder(cluster, GroupId(0), NodeId(1), members))
    }

    #[test]
    fn an_unknown_key_is_an_error_that_names_the_nearest_known_one() {
        let text = "listen = \"0.0.0.0:7100\"\n\nelectoin_timeout = \"1s\"\n";
        let error = Settings::from_toml("node.toml", text).unwrap_err().to_string();
        assert_eq!(
            error,
            "node.toml, line 3: unknown key `electoin_timeout`; did you mean `election_timeout`?"
        );
        let error = Settings::from_toml("node.toml", "colour = 1").unwrap_err().to_string();
        assert!(error.contains("known keys are data, listen, log,"), "{error}");
    }

    #[test]
    fn flags_win_over_the_file_and_the_file_over_the_defaults() {
        let file = Settings::from_toml(
            "node.toml",
            "election_timeout = \"1s\"\nbody_bytes_max = \"2MiB\"\nlog = \"json\"",
        )
        .unwrap();
        let flags =
            Settings { election_timeout: Some("2s".parse().unwrap()), ..Settings::default() };
        let settings = flags.or(file);
        let mut config = config();
        settings.apply(&mut config).unwrap();
        assert_eq!(config.election_timeout, Micros::from_secs(2));
        assert_eq!(config.heartbeat_interval, Micros::from_millis(400));
        assert_eq!(config.limits.body_bytes_max, 2 * 1024 * 1024);
        assert_eq!(settings.log, Some(LogFormat::Json));
        assert_eq!(config.listen, "10.0.0.1:7100");
    }

    #[test]
    fn every_flag_is_a_key() {
        let command = <Settings as clap::Args>::augment_args(clap::Command::new("node"));
        let flags: Vec<_> = command.get_arguments().map(|flag| flag.get_id().as_str()).collect();
        assert_eq!(flags, Settings::keys());
    }

    #[test]
    fn every_key_can_be_set_in_a_file() {
        for key in Settings::keys() {
            let text = match *key {
                "data" | "listen" | "metrics" => format!("{key} = \"x:1\""),
                "log" => format!("{key} = \"human\""),
                "election_timeout" | "heartbeat_interval" | "dedup_window" => {
                    format!("{key} = \"30s\"")
                }
                "read_leases" => format!("{key} = \"500ppm\""),
                bytes if bytes.contains("_bytes") => format!("{key} = \"32MiB\""),
                _ => format!("{key} = 5"),
            };
            let settings = Settings::from_toml("node.toml", &text).unwrap();
            assert_eq!(settings.keys_set().collect::<Vec<_>>(), [*key]);
            assert_eq!(settings.clone().or(Settings::default()), settings, "{key}");
            assert_eq!(Settings::default().or(settings.clone()), settings, "{key}");
        }
    }

    #[test]
    fn values_out_of_range_are_refused_with_the_range() {
        for (text, expected) in [
            (
                "body_bytes_max = \"17MiB\"",
                "body_bytes_max is 17MiB, but it must be from 1B to 16MiB",
            ),
            (
                "heartbeat_interval = \"100ms\"",
                "heartbeat_interval is 100ms, but it must be from 1ms to 37500us",
            ),
            (
                "read_leases = \"200000ppm\"",
                "read_leases is 200000ppm, but it must be from 1ppm to 100000ppm",
            ),
            (
                "snapshot_chunk_bytes = \"2MiB\"",
                "snapshot_chunk_bytes is 2MiB, but it must be from 1KiB to 1MiB",
            ),
            ("reserve_bytes = \"1KiB\"", "reserve_bytes is 1KiB, but it must be from 1MiB to 1TiB"),
            ("sessions_max = 0", "sessions_max is 0, but it must be from 1 to 100000"),
            ("waiting_requests_max = 0", "waiting_requests_max is 0, but it must be at least 1"),
        ] {
            let settings = Settings::from_toml("node.toml", text).unwrap();
            assert_eq!(settings.apply(&mut config()).unwrap_err().to_string(), expected);
        }
    }
}
