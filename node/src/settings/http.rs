//! Settings of the HTTP listener. See docs/sqs.md.

use super::SettingsError;
use super::ranges::is_address;
use serde::Deserialize;

/// Settings of the HTTP listener, all optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HttpSettings {
    /// Where to serve the SQS API, plain HTTP and the console, HOST:PORT; the customary port is 9324 [default: nowhere].
    #[arg(long, visible_alias = "http", value_name = "ADDR")]
    #[serde(alias = "http")]
    pub sqs: Option<String>,
}

impl HttpSettings {
    /// Two spellings of one setting.
    pub(super) const KEYS: [&'static str; 2] = ["sqs", "http"];

    pub(super) fn or(self, lower: Self) -> Self {
        Self { sqs: self.sqs.or(lower.sqs) }
    }

    /// The range error, if any, under the spelling `key`.
    pub(super) fn check(&self, key: &'static str) -> Option<SettingsError> {
        let address = self.sqs.as_ref().filter(|address| !is_address(address))?;
        let rule = "it must be HOST:PORT, like 0.0.0.0:9324".to_owned();
        Some(SettingsError::OutOfRange { key, value: format!("`{address}`"), rule })
    }
}
