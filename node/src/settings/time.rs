//! Settings of timekeeping. See docs/guide/time.md.

use super::quantities::deserialize_string_list;
use super::{SettingsError, Span};
use crate::RunOptions;
use engine::time::Micros;
use serde::Deserialize;
use server::addresses::flatten_lists;
use server::time_servers;

/// The maximum number of time servers; more would bring no benefit.
const SERVERS_MAX: usize = 8;
const CLOCK_ERROR_RANGE: (Span, Span) =
    (Span(Micros::from_millis(1)), Span(Micros::from_secs(3_600)));

/// Settings about the time, all optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TimeSettings {
    /// Time servers, HOST or HOST:PORT, up to 8; four tolerate one that fails and one that lies. On a machine that runs
    /// chronyd or ntpd, give 127.0.0.1 [default: none; the nodes' wall clocks vote].
    #[arg(long, value_name = "ADDR", value_delimiter = ',', help_heading = "Timing")]
    #[serde(deserialize_with = "deserialize_string_list")]
    pub time_servers: Option<Vec<String>>,
    /// Maximum error of this machine's wall clock, unless a time server gives a better bound [default: 250ms].
    #[arg(long, value_name = "SPAN", help_heading = "Timing")]
    pub clock_error: Option<Span>,
}

impl TimeSettings {
    pub(super) const KEYS: [&'static str; 2] = ["time_servers", "clock_error"];

    pub(super) fn keys_set(&self) -> impl Iterator<Item = &'static str> {
        let is_set = [self.time_servers.is_some(), self.clock_error.is_some()];
        Self::KEYS.into_iter().zip(is_set).filter_map(|(key, is_set)| is_set.then_some(key))
    }

    pub(super) fn with_fallback(self, lower: Self) -> Self {
        Self {
            time_servers: self.time_servers.as_deref().map(flatten_lists).or(lower.time_servers),
            clock_error: self.clock_error.or(lower.clock_error),
        }
    }

    /// Returns all range errors.
    pub(super) fn check(&self) -> Vec<SettingsError> {
        let mut errors = Vec::new();
        let mut refuse = |key, value: String, rule: String| {
            errors.push(SettingsError::OutOfRange { key, value, rule });
        };
        let servers = self.time_servers.as_deref().unwrap_or_default();
        if servers.len() > SERVERS_MAX {
            let rule = format!("at most {SERVERS_MAX} time servers are allowed");
            refuse("time_servers", format!("{} servers", servers.len()), rule);
        }
        for name in servers.iter().filter(|name| !time_servers::is_valid_server_address(name)) {
            let rule = "each must be HOST or HOST:PORT, like 127.0.0.1".to_owned();
            refuse("time_servers", format!("`{name}`"), rule);
        }
        let (least, most) = CLOCK_ERROR_RANGE;
        if let Some(error) = self.clock_error.filter(|error| !(least..=most).contains(error)) {
            refuse("clock_error", error.to_string(), format!("it must be from {least} to {most}"));
        }
        errors
    }

    /// The run options for these settings.
    #[must_use]
    pub fn options(&self) -> RunOptions {
        let mut options = RunOptions::default();
        options.time_servers = self.time_servers.clone().unwrap_or_default();
        options.clock_error = self.clock_error.map(|span| span.0);
        options
    }
}
