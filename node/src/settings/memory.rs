//! The setting that limits a node's memory. See docs/guide/memory.md.

use super::{SettingsError, Size};
use serde::Deserialize;

/// The smallest `memory_bytes`: with less, a node's buffers leave no memory for its state.
const MEMORY_MIN: Size = Size(64 << 20);

/// Settings about memory, all optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MemorySettings {
    /// Memory that this node may use. Its buffers are fitted to it, and the cluster's state to at most a quarter of the
    /// smallest node's [default: the least of the machine's memory, its container's limit and ulimit].
    #[arg(long, value_name = "SIZE", help_heading = "Limits")]
    pub memory_bytes: Option<Size>,
}

impl MemorySettings {
    pub(super) const KEYS: [&'static str; 1] = ["memory_bytes"];

    pub(super) fn configured_keys(&self) -> impl Iterator<Item = &'static str> {
        self.memory_bytes.map(|_| Self::KEYS[0]).into_iter()
    }

    pub(super) fn or(self, lower: Self) -> Self {
        Self { memory_bytes: self.memory_bytes.or(lower.memory_bytes) }
    }

    /// Returns the range error, if any.
    pub(super) fn check(&self) -> Option<SettingsError> {
        let value = self.memory_bytes.filter(|size| size.0 < MEMORY_MIN.0)?.to_string();
        let rule = format!("it must be at least {MEMORY_MIN}");
        Some(SettingsError::OutOfRange { key: Self::KEYS[0], value, rule })
    }

    /// Determines and logs this node's memory limit, in bytes.
    #[cfg(not(feature = "sim"))]
    pub(crate) fn bytes(&self) -> Option<u64> {
        let set = self.memory_bytes.map(|size| (size.0, "memory_bytes"));
        let limit =
            set.or_else(|| server::memory::effective_memory_limit(&server::memory::SystemMemory));
        match limit {
            Some((bytes, source)) => {
                tracing::info!("this node may use {} MiB of memory, by {source}", bytes >> 20);
            }
            None => {
                tracing::warn!("cannot determine the available memory; set memory_bytes")
            }
        }
        limit.map(|(bytes, _)| bytes)
    }
}
