//! Security settings other than the secret. See docs/guide/security.md.

use super::quantities::deserialize_bool_or_string;
use crate::security::OwnFiles;
use serde::Deserialize;
use std::path::PathBuf;

/// Security settings, all optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SecuritySettings {
    /// PEM file with your own certificate, for browsers and scrapers; nodes and clients need none. Reloaded within a
    /// second of a change.
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    pub tls_certificate: Option<PathBuf>,
    /// PEM file with that certificate's private key.
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    pub tls_key: Option<PathBuf>,
    /// PEM file with your own authorities for clients. Their certificate for NAME authenticates USER after `posthaste
    /// user set USER --certificate NAME`.
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    pub tls_clients_authority: Option<PathBuf>,
    /// Listen beyond loopback without a secret, so that anyone who can connect has full access; for trusted networks.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_name = "true|false", help_heading = "Security")]
    #[serde(deserialize_with = "deserialize_bool_or_string")]
    pub insecure: Option<bool>,
    /// Declare that the disks of all nodes are encrypted, so that SQS and SNS may promise encryption at rest. Posthaste
    /// itself encrypts no files.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_name = "true|false", help_heading = "Security")]
    #[serde(deserialize_with = "deserialize_bool_or_string")]
    pub encrypted_disks: Option<bool>,
}

impl SecuritySettings {
    pub(super) const KEYS: [&'static str; 5] =
        ["tls_certificate", "tls_key", "tls_clients_authority", "insecure", "encrypted_disks"];

    pub(super) fn keys_set(&self) -> impl Iterator<Item = &'static str> {
        let files = [&self.tls_certificate, &self.tls_key, &self.tls_clients_authority];
        let switches = [self.insecure, self.encrypted_disks].map(|switch| switch.is_some());
        let is_set = files.map(Option::is_some).into_iter().chain(switches);
        Self::KEYS.into_iter().zip(is_set).filter_map(|(key, is_set)| is_set.then_some(key))
    }

    pub(super) fn or(self, lower: Self) -> Self {
        Self {
            tls_certificate: self.tls_certificate.or(lower.tls_certificate),
            tls_key: self.tls_key.or(lower.tls_key),
            tls_clients_authority: self.tls_clients_authority.or(lower.tls_clients_authority),
            insecure: self.insecure.or(lower.insecure),
            encrypted_disks: self.encrypted_disks.or(lower.encrypted_disks),
        }
    }

    /// The paths of the operator's certificates and key.
    #[must_use]
    pub fn own_files(&self) -> OwnFiles {
        let mut files = OwnFiles::default();
        files.certificate.clone_from(&self.tls_certificate);
        files.key.clone_from(&self.tls_key);
        files.clients_authority.clone_from(&self.tls_clients_authority);
        files
    }
}
