//! Logging to standard error, and the handling of panics.
//!
//! A full disk, a rotated file or a dead or hanging logger must not stop a node, let alone all nodes at once: a line that cannot
//! be written is dropped. A panic, however, ends the process. If it ended only its task, the node would look healthy
//! and do half its work; a crash is safe, and a supervisor sees it.

mod backlog;

use crate::settings::LogFormat;
use backlog::Backlog;
use server::escape::Escaped;
use std::fmt;
use std::io::IsTerminal;
use std::str::FromStr;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::prelude::*;

/// Holds the log filter, such as `info,node=debug`.
const FILTER_VARIABLE: &str = "RUST_LOG";
/// Log targets that a filter may name without a level.
const LOG_TARGETS: [&str; 2] = ["node", "client"];
/// The code with which Rust programs end after a panic.
const PANIC_CODE: i32 = 101;

static BACKLOG: Backlog = Backlog::new();

/// Installs the logger and the panic hook.
pub(super) fn start_log(format: LogFormat) {
    let wanted = std::env::var_os(FILTER_VARIABLE).map(|text| text.to_string_lossy().into_owned());
    let filter = parse_filter(wanted.as_deref().unwrap_or_default());
    let (filter, trouble) = match filter {
        Ok(filter) => (filter, None),
        Err(trouble) => (default_filter(), Some(trouble)),
    };
    // Reporting a failed write would fail too, and panic.
    let lines = tracing_subscriber::fmt::layer().log_internal_errors(false);
    let lines = lines.with_writer(|| &BACKLOG);
    let log = tracing_subscriber::registry().with(filter);
    match format {
        LogFormat::Human => {
            let is_coloured = std::io::stderr().is_terminal();
            log.with(
                lines
                    .with_target(false)
                    .with_ansi(is_coloured)
                    .fmt_fields(SingleLineFieldFormatter),
            )
            .init();
        }
        LogFormat::Json => log.with(lines.json().flatten_event(true)).init(),
    }
    let write = || {
        loop {
            if let dropped @ 1.. = BACKLOG.write_to(&mut std::io::stderr()) {
                tracing::warn!(
                    "dropped {dropped} log lines, because standard error was not read in time"
                );
            }
        }
    };
    let writer = std::thread::Builder::new().name("log".to_owned()).stack_size(256 << 10);
    writer.spawn(write).expect("a node cannot run without threads");
    if let Some(trouble) = trouble {
        tracing::warn!("{trouble}; logging at level info");
    }
    exit_process_on_panic();
}

/// Waits briefly until all lines have been written.
pub(super) fn flush_log() {
    BACKLOG.wait_until_written();
}

/// Keeps each event on one line, by escaping control characters in its fields.
struct SingleLineFieldFormatter;

impl<'writer> FormatFields<'writer> for SingleLineFieldFormatter {
    fn format_fields<R: RecordFields>(&self, mut out: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        write!(out, "{}", Escaped(text))
    }
}

fn default_filter() -> Targets {
    Targets::new().with_default(LevelFilter::INFO)
}

fn parse_filter(text: &str) -> Result<Targets, String> {
    let words: Vec<&str> = text.split(',').map(str::trim).filter(|word| !word.is_empty()).collect();
    if words.is_empty() {
        return Ok(default_filter());
    }
    let cannot_read = |reason: String| {
        format!(
            "cannot read {FILTER_VARIABLE}={text}: {reason}; give a log level, optionally with levels for modules, \
             like info,node=debug"
        )
    };
    // The parser takes a misspelt level for a target, which disables all other logging.
    let is_part = |word: &str| LOG_TARGETS.iter().any(|part| word.starts_with(part));
    let is_known =
        |word: &&str| word.contains('=') || word.parse::<LevelFilter>().is_ok() || is_part(word);
    if let Some(word) = words.iter().find(|word| !is_known(word)) {
        return Err(cannot_read(format!("{word} is not a log level")));
    }
    Targets::from_str(&words.join(",")).map_err(|error| cannot_read(error.to_string()))
}

/// Makes a panic in any task or thread end the process, after printing it.
fn exit_process_on_panic() {
    let tell = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        flush_log();
        tell(panic);
        std::process::exit(PANIC_CODE);
    }));
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use std::process::Command;
    use tracing::Level;

    #[test]
    fn a_filter_is_a_level_and_others_for_parts_of_the_program() {
        for (text, node, other) in [
            ("", Level::INFO, Level::INFO),
            ("node, info,", Level::TRACE, Level::INFO),
            ("warn", Level::WARN, Level::WARN),
            ("info,node=debug", Level::DEBUG, Level::INFO),
            ("node=trace,WARN", Level::TRACE, Level::WARN),
        ] {
            let filter = parse_filter(text).unwrap();
            for (target, most) in [("node::driver", node), ("client", other)] {
                for level in [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG, Level::TRACE] {
                    assert_eq!(
                        filter.would_enable(target, &level),
                        level <= most,
                        "{text}: {target}"
                    );
                }
            }
        }
        assert!(!parse_filter("off").unwrap().would_enable("node", &Level::ERROR));
    }

    #[test]
    fn a_filter_that_cannot_be_read_is_told() {
        for text in ["node=dbug", "inof", "a=b=c", "info,debg"] {
            let trouble = parse_filter(text).unwrap_err();
            assert!(trouble.contains(text) && trouble.contains("info,node=debug"), "{trouble}");
        }
    }

    /// Runs itself as a child process, which must exit.
    #[test]
    fn a_panic_in_a_thread_ends_the_process() {
        const IS_CHILD: &str = "POSTHASTE_TEST_PANICS";
        if std::env::var_os(IS_CHILD).is_some() {
            exit_process_on_panic();
            let _ = std::thread::spawn(|| panic!("on purpose")).join();
            return;
        }
        let name = "cli::log::tests::a_panic_in_a_thread_ends_the_process";
        let mut child = Command::new(std::env::current_exe().unwrap());
        let output =
            child.args([name, "--exact", "--nocapture"]).env(IS_CHILD, "").output().unwrap();
        assert_eq!(output.status.code(), Some(PANIC_CODE));
        assert!(String::from_utf8_lossy(&output.stderr).contains("on purpose"), "{output:?}");
    }
}
