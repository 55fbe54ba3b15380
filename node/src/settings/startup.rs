//! The settings that only the command line reads: a node's definitions, its place in its cluster, and its secret's file.

use super::quantities::{deserialize_string_list, deserialize_string_or_number};

use serde::{Deserialize, Deserializer};
use std::path::PathBuf;

/// What a node is started with, all optional. The command line checks the values, as it does those of its flags.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StartupSettings {
    /// As `--definitions`.
    pub definitions: Option<PathBuf>,
    /// As `--hold-feature-level`.
    #[serde(deserialize_with = "deserialize_level")]
    pub hold_feature_level: Option<u16>,
    /// As `--restore-backup`.
    pub restore_backup: Option<PathBuf>,
    /// As `--restore-volumes`.
    pub restore_volumes: Option<String>,
    /// As `--cluster`.
    pub cluster: Option<String>,
    /// As `--member`.
    #[serde(deserialize_with = "deserialize_string_list")]
    pub member: Option<Vec<String>>,
    /// As `--node`.
    #[serde(deserialize_with = "deserialize_node")]
    pub node: Option<String>,
    /// As `--address`.
    pub address: Option<String>,
    /// As `--secret-file`.
    pub secret_file: Option<PathBuf>,
}

impl StartupSettings {
    pub(super) const KEYS: [&'static str; 5] =
        ["definitions", "hold_feature_level", "restore_backup", "restore_volumes", "secret_file"];
    /// The keys whose environment variables are not named after them, and are read by the command line.
    pub(super) const FILE_KEYS: [&'static str; 4] = ["cluster", "member", "node", "address"];

    pub(super) fn or(self, lower: Self) -> Self {
        Self {
            definitions: self.definitions.or(lower.definitions),
            hold_feature_level: self.hold_feature_level.or(lower.hold_feature_level),
            restore_backup: self.restore_backup.or(lower.restore_backup),
            restore_volumes: self.restore_volumes.or(lower.restore_volumes),
            cluster: self.cluster.or(lower.cluster),
            member: self.member.or(lower.member),
            node: self.node.or(lower.node),
            address: self.address.or(lower.address),
            secret_file: self.secret_file.or(lower.secret_file),
        }
    }
}

fn deserialize_node<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    deserialize_string_or_number(from, "a node id, like 1").map(Some)
}

fn deserialize_level<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u16>, D::Error> {
    let text = deserialize_string_or_number(from, "a feature level, like 9")?;
    match text.trim().parse() {
        Ok(level @ 1..) => Ok(Some(level)),
        _ => Err(serde::de::Error::custom(format!("`{text}` is not a feature level, like 9"))),
    }
}
