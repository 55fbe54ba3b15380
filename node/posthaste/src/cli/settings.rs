//! `posthaste settings`: shows and changes the cluster-wide settings.
//!
//! Owns the settings' names and the syntax of their values. Next: `engine::agreement` for the settings.

use super::output::Printer;
use super::{Failure, Outcome};
use clap::{Args, Subcommand};
use client::admin::Usage;
use client::{Client, OperateError, Pool, QueueError};
use engine::agreement::{ReplicatedSettings, SettingsChange};
use engine::time::Micros;
use node::settings::{Size, Span};
use serde_json::json;
use std::str::FromStr;

#[derive(Args, Debug)]
pub(super) struct SettingsArgs {
    #[command(subcommand)]
    command: Option<SettingsCommand>,
    /// With --json, list state_bytes_max and keep_dropped too
    #[arg(long)]
    all: bool,
}

#[derive(Subcommand, Debug)]
enum SettingsCommand {
    /// Change settings for all nodes, as in `set dedup_window=1h` or `set state_bytes_max=auto`
    Set {
        /// Settings and their new values
        #[arg(required = true, value_name = "SETTING=VALUE")]
        changes: Vec<Assignment>,
    },
}

/// One setting with its new value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Assignment {
    DedupWindow(Span),
    SessionsMax(u64),
    RememberedIdsMax(u64),
    /// The size limit of the replicated state; with `None` it is derived from the members' memory.
    StateBytesMax(Option<Size>),
    KeepDropped(Span),
}

impl FromStr for Assignment {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let form = || "expected NAME=VALUE, like dedup_window=1h".to_owned();
        let (setting, value) = text.split_once('=').ok_or_else(form)?;
        let count = || value.parse().map_err(|_| format!("`{value}` is not a whole number"));
        match setting.replace('-', "_").as_str() {
            "dedup_window" => value.parse().map(Self::DedupWindow),
            "keep_dropped" => value.parse().map(Self::KeepDropped),
            "sessions_max" => count().map(Self::SessionsMax),
            "remembered_ids_max" => count().map(Self::RememberedIdsMax),
            "state_bytes_max" if value == "auto" => Ok(Self::StateBytesMax(None)),
            "state_bytes_max" => value.parse().map(Some).map(Self::StateBytesMax),
            _ => Err(format!(
                "`{setting}` is not a cluster-wide setting; those are dedup_window, sessions_max, remembered_ids_max, \
                 state_bytes_max and keep_dropped, and all others are set per node"
            )),
        }
    }
}

pub(super) async fn settings(client: &Client, args: SettingsArgs, printer: Printer) -> Outcome {
    // By default JSON omits the newer settings: scripts written for earlier releases expect exactly three lines.
    let mut lists_state = args.all || !printer.is_json();
    let mut lists_dropped = lists_state;
    if let Some(SettingsCommand::Set { changes }) = args.command {
        let (change, state_bytes_max, keep_dropped) = split_assignments(&changes);
        if let Some(size) = state_bytes_max {
            client.admin().set_state_bytes_max(size.map(|size| size.0)).await?;
            lists_state = true;
        }
        if change != SettingsChange::default() {
            client.admin().change_settings(change).await?;
        }
        // Last, because it can destroy messages.
        if let Some(span) = keep_dropped {
            let has_effect = state_bytes_max.is_some() || change != SettingsChange::default();
            client
                .set_keep_dropped(span.into())
                .await
                .map_err(|it| Failure::of_step(it, has_effect))?;
            lists_dropped = true;
        }
    }
    let agreement = client.admin().agreement().await?.agreement;
    let state = match client.admin().usage().await {
        Ok(usage) => state_size_limit_row(&usage).filter(|_| lists_state),
        // Only users with the right to observe see it.
        Err(OperateError::Refused(_)) => None,
        Err(error) => return Err(error.into()),
    };
    let has_dropped = client.custom_machine().is_none();
    let dropped = if lists_dropped && has_dropped { keep_dropped_row(client).await? } else { None };
    let rows =
        rows(&agreement.settings).chain(state).chain(dropped).map(|(setting, value, what)| {
            let object = json!({"setting": setting, "value": value});
            (object, vec![setting.to_owned(), value, what.to_owned()])
        });
    printer.table(&["setting", "value", "description"], rows)?;
    Ok(())
}

/// Splits the assignments into a settings change, and `state_bytes_max` and `keep_dropped`, which take separate calls.
fn split_assignments(
    changes: &[Assignment],
) -> (SettingsChange, Option<Option<Size>>, Option<Span>) {
    let (mut change, mut state_bytes_max, mut keep_dropped) =
        (SettingsChange::default(), None, None);
    for assignment in changes {
        match assignment {
            Assignment::DedupWindow(span) => change.dedup_window_millis = Some(span.0.as_millis()),
            Assignment::SessionsMax(count) => change.sessions_max = Some(*count),
            Assignment::RememberedIdsMax(count) => change.remembered_ids_max = Some(*count),
            Assignment::StateBytesMax(size) => state_bytes_max = Some(*size),
            Assignment::KeepDropped(span) => keep_dropped = Some(*span),
        }
    }
    (change, state_bytes_max, keep_dropped)
}

/// `None` for a user who may not observe.
async fn keep_dropped_row(
    client: &Client,
) -> Result<Option<(&'static str, String, &'static str)>, QueueError> {
    let span = match client.dropped_status().await {
        Err(QueueError::Call(error)) if error.denied().is_some() => return Ok(None),
        status => Span(Micros::from_millis(status?.keep_millis)),
    };
    let what = "how long dropped messages can be restored, unless their queue sets it";
    Ok(Some(("keep_dropped", span.to_string(), what)))
}

fn state_size_limit_row(usage: &Usage) -> Option<(&'static str, String, &'static str)> {
    let what = match usage.is_bound_set {
        true => "bytes of state at which sends are refused",
        false => "bytes of state at which sends are refused; follows the smallest node's memory",
    };
    Some(("state_bytes_max", Size(usage.pool(Pool::State)?.max).to_string(), what))
}

fn rows(
    settings: &ReplicatedSettings,
) -> impl Iterator<Item = (&'static str, String, &'static str)> {
    let window = Span(Micros::from_millis(settings.dedup_window_millis)).to_string();
    [
        ("dedup_window", window, "how long a message id or a retried call is recognised"),
        (
            "sessions_max",
            settings.sessions_max.to_string(),
            "maximum client sessions; the least recently used is evicted",
        ),
        (
            "remembered_ids_max",
            settings.remembered_ids_max.to_string(),
            "maximum ids of removed messages that are kept for deduplication",
        ),
    ]
    .into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_written_as_in_the_settings_file() {
        let parse = |text: &str| text.parse::<Assignment>();
        assert_eq!(
            parse("dedup_window=1h"),
            Ok(Assignment::DedupWindow(Span(Micros::from_secs(3_600))))
        );
        assert_eq!(
            parse("dedup-window=90s"),
            Ok(Assignment::DedupWindow(Span(Micros::from_secs(90))))
        );
        assert_eq!(parse("sessions_max=5"), Ok(Assignment::SessionsMax(5)));
        for (text, expected) in [
            ("dedup_window", "expected NAME=VALUE, like dedup_window=1h"),
            ("sessions_max=many", "`many` is not a whole number"),
            ("priority=3", "`priority` is not a cluster-wide setting"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
