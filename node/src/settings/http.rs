//! Settings of the HTTP listener. See docs/guide/http.md.

use super::quantities::deserialize_string_list;
use super::ranges::is_address;
use super::{SettingsError, Span};
use engine::time::Micros;
use gateway::{Network, PublicUrl};
use serde::Deserialize;
use server::addresses::flatten_lists;

const IDLE_TIMEOUT_RANGE: [Span; 2] = [Span(Micros::from_secs(1)), Span(Micros::from_secs(86_400))];
const STOP_DELAY_RANGE: [Span; 2] = [Span(Micros::from_secs(0)), Span(Micros::from_secs(600))];

/// Settings of the HTTP listener, all optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HttpSettings {
    /// Where to serve the SQS API, plain HTTP and the console, HOST:PORT; the customary port is 9324 [default:
    /// nowhere].
    #[arg(long, visible_alias = "http", value_name = "ADDR")]
    #[serde(alias = "http")]
    pub sqs: Option<String>,
    /// The URL under which callers reach that listener through a proxy or a published port, perhaps with a path. Queue
    /// URLs begin with it [default: taken from each request].
    #[arg(long, value_name = "URL", help_heading = "HTTP")]
    pub public_url: Option<String>,
    /// Addresses or networks of the proxies whose Forwarded and X-Forwarded-* headers are trusted; they may terminate
    /// TLS [default: none].
    #[arg(long, value_name = "CIDR", value_delimiter = ',', help_heading = "HTTP")]
    #[serde(deserialize_with = "deserialize_string_list")]
    pub trusted_proxies: Option<Vec<String>>,
    /// How long an idle HTTP connection stays open; keep it above the load balancer's [default: 620s].
    #[arg(long, value_name = "SPAN", help_heading = "HTTP")]
    pub http_idle_timeout: Option<Span>,
    /// How long a stopping node says "not ready" and still accepts, so that load balancers notice [default: 2s].
    #[arg(long, value_name = "SPAN", help_heading = "HTTP")]
    pub http_stop_delay: Option<Span>,
    /// Further host names under which callers reach the HTTP and metrics ports, which refuse unknown names; the
    /// certificate includes them [default: none].
    #[arg(long, value_name = "NAME", value_delimiter = ',', help_heading = "HTTP")]
    #[serde(deserialize_with = "deserialize_string_list")]
    pub http_names: Option<Vec<String>>,
}

impl HttpSettings {
    /// The names of these settings; `http` and `sqs` are aliases for the listener's address.
    pub(super) const KEYS: [&'static str; 7] = [
        "http",
        "sqs",
        "public_url",
        "trusted_proxies",
        "http_idle_timeout",
        "http_stop_delay",
        "http_names",
    ];

    pub(super) fn configured_keys(&self) -> impl Iterator<Item = &'static str> {
        let is_set = [
            self.sqs.is_some(),
            self.public_url.is_some(),
            self.trusted_proxies.is_some(),
            self.http_idle_timeout.is_some(),
            self.http_stop_delay.is_some(),
            self.http_names.is_some(),
        ];
        Self::KEYS.into_iter().skip(1).zip(is_set).filter_map(|(key, is_set)| is_set.then_some(key))
    }

    pub(super) fn with_fallback(self, lower: Self) -> Self {
        Self {
            sqs: self.sqs.or(lower.sqs),
            public_url: self.public_url.or(lower.public_url),
            trusted_proxies: self
                .trusted_proxies
                .as_deref()
                .map(flatten_lists)
                .or(lower.trusted_proxies),
            http_idle_timeout: self.http_idle_timeout.or(lower.http_idle_timeout),
            http_stop_delay: self.http_stop_delay.or(lower.http_stop_delay),
            http_names: self.http_names.as_deref().map(flatten_lists).or(lower.http_names),
        }
    }

    /// Returns all range errors. An error in the listener's address names the setting `address_key`.
    pub(super) fn check(&self, address_key: &'static str) -> Vec<SettingsError> {
        let mut errors = Vec::new();
        let mut refuse = |key, value: String, rule: &str| {
            errors.push(SettingsError::OutOfRange { key, value, rule: rule.to_owned() });
        };
        if let Some(address) = self.sqs.as_ref().filter(|address| !is_address(address)) {
            refuse(address_key, format!("`{address}`"), "it must be HOST:PORT, like 0.0.0.0:9324");
        }
        if let Some(url) = &self.public_url
            && let Err(rule) = url.parse::<PublicUrl>()
        {
            refuse("public_url", format!("`{url}`"), rule);
        }
        for network in self.trusted_proxies.iter().flatten() {
            if let Err(rule) = network.parse::<Network>() {
                refuse("trusted_proxies", format!("`{network}`"), rule);
            }
        }
        for name in self.http_names.iter().flatten() {
            if !format!("http://{name}")
                .parse::<PublicUrl>()
                .is_ok_and(|url| url.host().eq_ignore_ascii_case(name))
            {
                refuse(
                    "http_names",
                    format!("`{name}`"),
                    "it must be a host name, without scheme, port or path",
                );
            }
        }
        for (key, span, [least, most]) in [
            ("http_idle_timeout", self.http_idle_timeout, IDLE_TIMEOUT_RANGE),
            ("http_stop_delay", self.http_stop_delay, STOP_DELAY_RANGE),
        ] {
            if let Some(span) = span.filter(|span| !(least..=most).contains(span)) {
                refuse(key, span.to_string(), &format!("it must be from {least} to {most}"));
            }
        }
        errors
    }

    /// The parsed public URL. The settings must have passed `check`.
    #[cfg(not(feature = "sim"))]
    pub(crate) fn parsed_public_url(&self) -> Option<PublicUrl> {
        self.public_url.as_ref()?.parse().ok()
    }

    /// The names under which callers reach the node, besides its own.
    #[cfg(not(feature = "sim"))]
    pub(crate) fn certificate_names(&self) -> Vec<String> {
        let public = self.parsed_public_url().map(|url| url.host().to_owned());
        public.into_iter().chain(self.http_names.iter().flatten().cloned()).collect()
    }

    /// The URL that the node at `address` advertises to `posthaste top` and the other nodes' consoles. With TLS it is
    /// never the public URL: `top` trusts only the cluster's authority, and a proxy's certificate may come from a
    /// different one.
    #[cfg(not(feature = "sim"))]
    pub(crate) fn advertised_url(&self, address: &str, is_secured: bool) -> Option<String> {
        let own = gateway::url(self.sqs.as_ref()?, address, is_secured);
        let public = self.parsed_public_url().map(|url| url.to_string());
        Some(public.filter(|url| !is_secured && url.starts_with("http:")).unwrap_or(own))
    }

    /// Applies settings that have passed their check.
    #[cfg(not(feature = "sim"))]
    pub(crate) fn apply(&self, config: &mut gateway::Config) {
        config.public_url = self.parsed_public_url();
        let networks = self.trusted_proxies.iter().flatten();
        config.trusted_proxies = networks.filter_map(|network| network.parse().ok()).collect();
        config.idle_timeout = self.http_idle_timeout.map_or(config.idle_timeout, Into::into);
        config.stop_delay = self.http_stop_delay.map_or(config.stop_delay, Into::into);
    }
}
