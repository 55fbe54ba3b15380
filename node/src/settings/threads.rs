//! The setting for the threads that serve connections. See docs/guide/sizing.md.

use super::{SettingsError, deserialize_number};
use crate::RunOptions;
use serde::Deserialize;

/// Settings about threads, all optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ThreadSettings {
    /// I/O threads for native clients, and as many for HTTP. With 0 the event loop does its own I/O, and HTTP has one
    /// thread [default: 0 below 4 cores; else half of the cores less one, up to 8].
    #[arg(long, value_name = "N", help_heading = "Limits")]
    #[serde(deserialize_with = "deserialize_number")]
    pub threads: Option<usize>,
}

impl ThreadSettings {
    pub(super) const KEYS: [&'static str; 1] = ["threads"];

    pub(super) fn configured_keys(&self) -> impl Iterator<Item = &'static str> {
        self.threads.map(|_| Self::KEYS[0]).into_iter()
    }

    pub(super) fn or(self, lower: Self) -> Self {
        Self { threads: self.threads.or(lower.threads) }
    }

    /// Returns the range error, if any.
    pub(super) fn check(&self) -> Option<SettingsError> {
        let value = self.threads.filter(|count| *count > RunOptions::THREADS_MAX)?.to_string();
        let rule = format!("it must be at most {}", RunOptions::THREADS_MAX);
        Some(SettingsError::OutOfRange { key: Self::KEYS[0], value, rule })
    }

    /// The number of threads on a machine, or in a container, with so many `cores`.
    #[must_use]
    pub fn for_cores(&self, cores: usize) -> usize {
        self.threads.unwrap_or(RunOptions::default_threads(cores))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_follows_the_cores_and_a_setting_does_not() {
        let default = ThreadSettings::default();
        assert_eq!([1, 3, 4, 8, 16, 128].map(|it| default.for_cores(it)), [0, 0, 1, 3, 7, 8]);
        assert_eq!(ThreadSettings { threads: Some(0) }.for_cores(16), 0);
        assert!(ThreadSettings { threads: Some(64) }.check().is_none());
        assert!(ThreadSettings { threads: Some(65) }.check().is_some());
    }
}
