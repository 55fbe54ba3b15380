//! Collects settings and their errors from all sources.
//!
//! Owns the reading of the settings file and the environment. Remembers the source of each value, for error messages.
//! Never stops at the first error, so that a file can be fixed in one pass.

use super::{
    HttpSettings, MemorySettings, SecuritySettings, Settings, SettingsError, StartupSettings,
    ThreadSettings, TimeSettings,
};
use crate::NodeConfig;
use crate::definitions::decode_text;
use engine::ids::{ClusterId, GroupId, NodeId};
use engine::storage::Identity;
use std::collections::BTreeMap;
use std::ffi::OsString;
use toml::de::{DeTable, Error as TomlError};

/// The prefix of environment variables; the setting's name follows in capitals.
const VARIABLE_PREFIX: &str = "POSTHASTE_";

/// Settings with their sources and parse errors.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct MergedSettings {
    /// The general settings.
    pub settings: Settings,
    /// The settings of timekeeping.
    pub time: TimeSettings,
    /// The security settings.
    pub security: SecuritySettings,
    /// The settings of the HTTP listener.
    pub http: HttpSettings,
    /// The settings of memory.
    pub memory: MemorySettings,
    /// The settings of threads.
    pub threads: ThreadSettings,
    /// The settings that only the command line reads.
    #[doc(hidden)]
    pub startup: StartupSettings,
    /// Parse errors, in source order.
    pub errors: Vec<SettingsError>,
    /// The source of each key: a flag, a variable, or a file and line.
    places: BTreeMap<&'static str, String>,
}

impl MergedSettings {
    /// Takes the settings of a command line.
    #[must_use]
    pub fn from_flags(settings: Settings) -> Self {
        let mut gathered = Self::default();
        gathered.record_flags_as_source(settings.keys_set());
        Self { settings, ..gathered }
    }

    fn record_flags_as_source(&mut self, keys: impl Iterator<Item = &'static str>) {
        self.places.extend(keys.map(|key| (key, format!("--{}", key.replace('_', "-")))));
    }

    /// Adds the command line's time settings.
    #[must_use]
    pub fn with_time_flags(mut self, time: TimeSettings) -> Self {
        self.record_flags_as_source(time.keys_set());
        self.time = time;
        self
    }

    /// Adds the command line's security settings.
    #[must_use]
    pub fn with_security_flags(mut self, security: SecuritySettings) -> Self {
        self.record_flags_as_source(security.keys_set());
        self.security = security;
        self
    }

    /// Adds the command line's settings of the HTTP listener.
    #[must_use]
    pub fn with_http_flags(mut self, http: HttpSettings) -> Self {
        self.record_flags_as_source(http.configured_keys());
        self.http = http;
        self
    }

    /// Adds the command line's settings of memory.
    #[must_use]
    pub fn with_memory_flags(mut self, memory: MemorySettings) -> Self {
        self.record_flags_as_source(memory.configured_keys());
        self.memory = memory;
        self
    }

    /// Adds the command line's settings of threads.
    #[must_use]
    pub fn with_thread_flags(mut self, threads: ThreadSettings) -> Self {
        self.record_flags_as_source(threads.configured_keys());
        self.threads = threads;
        self
    }

    /// The names of the settings that have a [`variable`](Self::variable), as written in a file.
    pub fn keys() -> impl Iterator<Item = &'static str> {
        let others = TimeSettings::KEYS.into_iter().chain(SecuritySettings::KEYS);
        Settings::keys()
            .iter()
            .copied()
            .chain(others)
            .chain(HttpSettings::KEYS)
            .chain(MemorySettings::KEYS)
            .chain(ThreadSettings::KEYS)
            .chain(StartupSettings::KEYS)
    }

    /// All keys that a file may have.
    pub(super) fn file_keys() -> impl Iterator<Item = &'static str> {
        Self::keys().chain(StartupSettings::FILE_KEYS)
    }

    /// Where a key was set: a flag, a variable, or a file and line.
    #[doc(hidden)]
    #[must_use]
    pub fn place_of(&self, key: &str) -> Option<&str> {
        self.places.get(key).map(String::as_str)
    }

    /// Reads a TOML file; `file` is its name for errors.
    #[must_use]
    pub fn from_file(file: &str, bytes: &[u8]) -> Self {
        let mut gathered = Self::default();
        let text = match decode_text(bytes) {
            Ok(text) => text,
            Err((line, reason)) => {
                gathered.add_parse_error(format_location(file, line), reason);
                return gathered;
            }
        };
        let line_at = |at: usize| line_number_after(&text.as_bytes()[..at.min(text.len())]);
        let (table, errors) = DeTable::parse_recoverable(text);
        for error in &errors {
            let line = error.span().map_or(1, |span| line_at(span.start));
            gathered.add_parse_error(format_location(file, line), error.message().to_owned());
        }
        // After a syntax error the surrounding values cannot be trusted.
        let Ok(values) = text.parse::<toml::Table>() else { return gathered };
        let keys = table.get_ref().keys();
        let mut keys: Vec<_> = keys.map(|key| (key.span().start, key.get_ref().as_ref())).collect();
        keys.sort_unstable();
        for (at, key) in keys {
            let line = line_at(at);
            match Self::file_keys().find(|known| *known == key) {
                Some(key) => gathered.set(key, format_location(file, line), values[key].clone()),
                None => gathered.errors.push(SettingsError::UnknownKey {
                    file: file.to_owned(),
                    line,
                    key: key.to_owned(),
                    nearest: most_similar_key(key, Self::file_keys()).map(str::to_owned),
                }),
            }
        }
        gathered
    }

    /// Reads the environment: `POSTHASTE_LISTEN` is `listen`, and so on. Ignores empty variables, and unknown ones such
    /// as the client's `POSTHASTE_NODES` or those that Kubernetes creates for a service `posthaste`; see
    /// [`misspelt_variables`](Self::misspelt_variables).
    #[must_use]
    pub fn from_environment(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let variables: BTreeMap<OsString, OsString> = variables.into_iter().collect();
        let mut gathered = Self::default();
        for key in Self::keys() {
            let name = Self::variable(key);
            let Some(value) = variables.get(&OsString::from(&name)) else { continue };
            if value.is_empty() {
                continue;
            }
            if key == "data" {
                // A path need not be valid UTF-8.
                gathered.settings.data = Some(value.into());
                gathered.places.insert(key, name);
                continue;
            }
            match value.to_str() {
                Some(text) => gathered.set(key, name, text.into()),
                None => gathered.add_parse_error(name, "it is not UTF-8".to_owned()),
            }
        }
        gathered
    }

    /// The environment variable for a setting.
    #[must_use]
    pub fn variable(key: &str) -> String {
        format!("{VARIABLE_PREFIX}{}", key.to_uppercase())
    }

    /// Unknown variables that look like typos, each with the name that was probably meant.
    pub fn misspelt_variables(
        variables: impl IntoIterator<Item = OsString>,
    ) -> impl Iterator<Item = (String, String)> {
        variables.into_iter().filter_map(|name| {
            let name = name.into_string().ok()?;
            let key = name.strip_prefix(VARIABLE_PREFIX)?.to_lowercase();
            let meant = most_similar_key(&key, Self::keys())?;
            // Allow only a letter or two of difference, so that names like `PORT` do not match.
            let distance = strsim::damerau_levenshtein(&key, meant);
            ((1..=2).contains(&distance) && key.len() > 5).then(|| (name, Self::variable(meant)))
        })
    }

    /// Fills unset settings from `lower`, and keeps the errors of both.
    #[must_use]
    pub fn or(mut self, lower: Self) -> Self {
        self.settings = self.settings.or(lower.settings);
        self.time = self.time.with_fallback(lower.time);
        self.security = self.security.or(lower.security);
        self.http = self.http.with_fallback(lower.http);
        self.memory = self.memory.or(lower.memory);
        self.threads = self.threads.or(lower.threads);
        self.startup = self.startup.or(lower.startup);
        self.errors.extend(lower.errors);
        for (key, place) in lower.places {
            self.places.entry(key).or_insert(place);
        }
        self
    }

    /// All parse errors and range errors, each with its source.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut config = dummy_config();
        let mut out_of_range = super::ranges::apply(&self.settings, &mut config);
        out_of_range.extend(self.time.check());
        out_of_range.extend(self.memory.check());
        out_of_range.extend(self.threads.check());
        let spelling = if self.places.contains_key("sqs") { "sqs" } else { "http" };
        out_of_range.extend(self.http.check(spelling));
        let read = self.errors.iter().map(ToString::to_string);
        let told = out_of_range.iter().map(|error| match error {
            SettingsError::OutOfRange { key, .. } => match self.places.get(key) {
                Some(place) => format!("{place}: {error}"),
                None => error.to_string(),
            },
            SettingsError::Toml { .. } | SettingsError::UnknownKey { .. } => error.to_string(),
        });
        let mut all: Vec<_> = read.chain(told).collect();
        // Remove repeats: one stray carriage return in the file can produce the same parse error seven times.
        all.dedup();
        all
    }

    fn set(&mut self, key: &'static str, place: String, value: toml::Value) {
        if matches!(key, "http" | "sqs")
            && self.http.sqs.as_deref().is_some_and(|it| Some(it) != value.as_str())
        {
            let reason = "`http` and `sqs` are one setting, and have different values; remove one";
            return self.add_parse_error(place, reason.to_owned());
        }
        let table = toml::Table::from_iter([(key.to_owned(), value)]);
        let read = if TimeSettings::KEYS.contains(&key) {
            table
                .try_into()
                .map(|set| self.time = std::mem::take(&mut self.time).with_fallback(set))
        } else if SecuritySettings::KEYS.contains(&key) {
            table.try_into().map(|set| self.security = std::mem::take(&mut self.security).or(set))
        } else if MemorySettings::KEYS.contains(&key) {
            table.try_into().map(|set| self.memory = std::mem::take(&mut self.memory).or(set))
        } else if ThreadSettings::KEYS.contains(&key) {
            table.try_into().map(|set| self.threads = std::mem::take(&mut self.threads).or(set))
        } else if StartupSettings::KEYS.contains(&key) || StartupSettings::FILE_KEYS.contains(&key)
        {
            table.try_into().map(|set| self.startup = std::mem::take(&mut self.startup).or(set))
        } else if HttpSettings::KEYS.contains(&key) {
            table
                .try_into()
                .map(|set| self.http = std::mem::take(&mut self.http).with_fallback(set))
        } else {
            table.try_into().map(|set| self.settings = std::mem::take(&mut self.settings).or(set))
        };
        match read {
            Ok(()) => _ = self.places.insert(key, place),
            Err(error) => self.add_parse_error(place, format!("{key}: {}", reason(&error))),
        }
    }

    fn add_parse_error(&mut self, place: String, reason: String) {
        self.errors.push(SettingsError::Toml { file: place, reason });
    }
}

fn reason(error: &TomlError) -> &str {
    error.message().trim_end()
}

fn format_location(file: &str, line: usize) -> String {
    format!("{file}, line {line}")
}

/// The line number, from 1, of the byte after `before`.
fn line_number_after(before: &[u8]) -> usize {
    1 + before.iter().filter(|byte| **byte == b'\n').count()
}

fn most_similar_key(key: &str, known: impl Iterator<Item = &'static str>) -> Option<&'static str> {
    let distance = |candidate: &&str| strsim::damerau_levenshtein(key, candidate);
    let best = known.min_by_key(distance)?;
    // A key with more than half of its letters wrong is not a typo of the known one.
    (distance(&best) * 2 <= key.len().max(2)).then_some(best)
}

/// A dummy configuration for validating settings.
fn dummy_config() -> NodeConfig {
    let members = vec![(NodeId(1), String::new())];
    NodeConfig::new(Identity::founder(ClusterId::default(), GroupId(0), NodeId(1), members))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    fn wrong(text: &str) -> Vec<String> {
        MergedSettings::from_file("node.toml", text.as_bytes()).check()
    }

    #[test]
    fn everything_that_is_wrong_is_told_at_once_with_its_line() {
        let text = "priority = 300\nlisten = 7400\n\nelectoin_timeout = \"1s\"\nbody_bytes_max = \"17MiB\"\n\
                    metrics = \"7401\"\ndedup_window = 600\nlog = \"xml\"\nreserve_bytes = 1.5\n";
        let expected = [
            "node.toml, line 1: priority: `300` is not a number from 0 to 255",
            "node.toml, line 2: listen: invalid type: integer `7400`, expected a string",
            "node.toml, line 4: unknown key `electoin_timeout`; did you mean `election_timeout`?",
            "node.toml, line 7: dedup_window: `600` is not a duration; write a number and its unit, like \
             150ms, 2s, 10m, 36h or 7d",
            "node.toml, line 8: log: unknown variant `xml`, expected `human` or `json`",
            "node.toml, line 9: reserve_bytes: invalid type: floating point `1.5`, expected a size, like 65536 or \
             \"4MiB\"",
            "node.toml, line 6: metrics is `7401`, but it must be HOST:PORT, like 0.0.0.0:7400",
            "node.toml, line 5: body_bytes_max is 17MiB, but it must be from 1B to 16MiB",
        ];
        assert_eq!(wrong(text), expected);
        assert_eq!(
            wrong("listen = \"a:1\"\nlisten = \"b:1\"")[0],
            "node.toml, line 2: duplicate key"
        );
    }

    #[test]
    fn numbers_and_sizes_may_be_written_with_and_without_quotes() {
        let bare =
            "body_bytes_max = 4194304\npriority = 7\nsessions_max = 5\ninflight_entries_max = 9";
        let quoted = "body_bytes_max = \"4M\"\npriority = \"7\"\nsessions_max = \"5\"\ninflight_entries_max = \"9\"";
        assert_eq!(wrong(bare), [""; 0]);
        assert_eq!(
            Settings::from_toml("a", bare).unwrap(),
            Settings::from_toml("b", quoted).unwrap()
        );
    }

    #[test]
    fn a_file_in_another_encoding_is_refused_with_the_line_and_what_to_do() {
        let text = "listen = \"a:1\"\n# Grüße\n";
        let marked = [b"\xef\xbb\xbf", text.as_bytes()].concat();
        assert_eq!(MergedSettings::from_file("f", &marked).check(), [""; 0]);
        assert_eq!(MergedSettings::from_file("f", &marked).settings.listen.unwrap(), "a:1");

        let latin: Vec<u8> = text.chars().map(|c| u8::try_from(u32::from(c)).unwrap()).collect();
        let told = MergedSettings::from_file("f", &latin).check();
        let expected = "f, line 2: the byte 0xfc is not UTF-8 text; save it as UTF-8";
        assert_eq!(told, [expected]);

        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (bytes, byte) in
            [(utf16.clone(), "0x00"), ([&[0xff, 0xfe][..], &utf16].concat(), "0xff")]
        {
            let told = MergedSettings::from_file("f", &bytes).check();
            assert_eq!(
                told,
                [format!("f, line 1: the byte {byte} is not UTF-8 text; save it as UTF-8")]
            );
        }
    }

    #[test]
    fn every_setting_can_come_from_the_environment_below_the_flags_and_above_the_file() {
        let variables = |list: &[(&str, &str)]| -> Vec<(OsString, OsString)> {
            list.iter().map(|(name, value)| (name.into(), value.into())).collect()
        };
        let environment = MergedSettings::from_environment(variables(&[
            ("POSTHASTE_DATA", "/environment"),
            ("POSTHASTE_LISTEN", "environment:1"),
            ("POSTHASTE_METRICS", ""),
            ("POSTHASTE_ELECTION_TIMEOUT", "1h"),
            ("POSTHASTE_PRIORITY", "high"),
            ("POSTHASTE_NODES", "somebody:1"),
        ]));
        let flags = Settings { data: Some("/flag".into()), ..Settings::default() };
        let text = "data = \"/file\"\nlisten = \"file:1\"\nmetrics = \"file:2\"";
        let all = MergedSettings::from_flags(flags)
            .or(environment)
            .or(MergedSettings::from_file("node.toml", text.as_bytes()));
        let Settings { data, listen, metrics, .. } = &all.settings;
        assert_eq!(data.as_ref().unwrap().to_str(), Some("/flag"));
        assert_eq!(listen.as_deref(), Some("environment:1"));
        assert_eq!(metrics.as_deref(), Some("file:2"));
        let expected = [
            "POSTHASTE_PRIORITY: priority: `high` is not a number from 0 to 255",
            "POSTHASTE_ELECTION_TIMEOUT: election_timeout is 1h, but it must be from 10ms to 1m",
        ];
        assert_eq!(all.check(), expected);
    }

    #[test]
    fn the_http_listener_has_two_spellings() {
        for key in ["sqs", "http"] {
            let variable = (MergedSettings::variable(key).into(), "a:1".into());
            assert_eq!(MergedSettings::from_environment([variable]).http.sqs.unwrap(), "a:1");
            let rule = "but it must be HOST:PORT, like 0.0.0.0:9324";
            let told = format!("node.toml, line 1: {key} is `9324`, {rule}");
            assert_eq!(wrong(&format!("{key} = '9324'")), [told]);
        }
    }

    #[test]
    fn the_settings_for_proxies_are_checked() {
        let right = "public_url = 'https://a/mq'\ntrusted_proxies = '10.0.0.0/8, ::1'\nhttp_stop_delay = '0s'";
        assert_eq!(wrong(right), [""; 0]);
        let text = "public_url = 'a:1'\ntrusted_proxies = ['nginx']\nhttp_idle_timeout = '0s'\nhttp_stop_delay = '1h'";
        let beginnings = [
            "line 1: public_url is `a:1`, but it must be an http://",
            "line 2: trusted_proxies is `nginx`, but each must be an IP address",
            "line 3: http_idle_timeout is 0",
            "line 4: http_stop_delay is 1h, but it must be from 0",
        ];
        let told = wrong(text);
        assert_eq!(told.len(), beginnings.len());
        assert!(told.iter().zip(beginnings).all(|(told, it)| told.contains(it)), "{told:?}");
    }

    #[test]
    fn time_servers_are_a_list_or_a_text_with_commas() {
        let servers = |text: &str| {
            let gathered = MergedSettings::from_file("node.toml", text.as_bytes());
            assert_eq!(gathered.check(), [""; 0]);
            gathered.time.time_servers.unwrap_or_default()
        };
        assert_eq!(servers("time_servers = [\"127.0.0.1\", \"b:1123\"]"), ["127.0.0.1", "b:1123"]);
        assert_eq!(servers("time_servers = \"127.0.0.1, b:1123\""), ["127.0.0.1", "b:1123"]);
        let text = "time_servers = [\"ntp://a\"]\nclock_error = \"2h\"\nclock_eror = \"1s\"";
        let expected = [
            "node.toml, line 3: unknown key `clock_eror`; did you mean `clock_error`?",
            "node.toml, line 1: time_servers is `ntp://a`, but each must be HOST or HOST:PORT, like 127.0.0.1",
            "node.toml, line 2: clock_error is 2h, but it must be from 1ms to 1h",
        ];
        assert_eq!(wrong(text), expected);
        assert_eq!(
            wrong("time_servers = 5"),
            ["node.toml, line 1: time_servers: expected a string or a list of strings"]
        );
    }

    #[test]
    fn a_truth_value_may_be_written_with_and_without_quotes() {
        let insecure = |text: &str| {
            let gathered = MergedSettings::from_file("node.toml", text.as_bytes());
            (gathered.security.insecure, gathered.check())
        };
        assert_eq!(insecure("insecure = true"), (Some(true), Vec::new()));
        assert_eq!(insecure("insecure = \"false\""), (Some(false), Vec::new()));
        let told = "node.toml, line 1: insecure: expected true or false";
        assert_eq!(insecure("insecure = \"perhaps\""), (None, vec![told.to_owned()]));
        assert_eq!(insecure("insecure = 1"), (None, vec![told.to_owned()]));
    }

    #[test]
    fn a_misspelt_variable_is_noticed_and_those_of_others_are_not() {
        let names = [
            "POSTHASTE_ELECTOIN_TIMEOUT",
            "POSTHASTE_ELECTION_TIMEOUT",
            "POSTHASTE_NODES",
            "POSTHASTE_SEED",
            "POSTHASTE_PORT",
            "POSTHASTE_SERVICE_HOST",
            "POSTHASTE_PORT_7400_TCP_ADDR",
            "HOME",
        ];
        let found: Vec<_> = MergedSettings::misspelt_variables(names.map(OsString::from)).collect();
        let expected = ("POSTHASTE_ELECTOIN_TIMEOUT", "POSTHASTE_ELECTION_TIMEOUT");
        assert_eq!(found, [(expected.0.to_owned(), expected.1.to_owned())]);
    }
}
