//! How things are printed: tables and colours for people, one JSON object a line for programs.

use super::values::{base64, escape, millis};
use anstream::{AutoStream, ColorChoice};
use anstyle::{AnsiColor, Style};
use comfy_table::{ColumnConstraint, ContentArrangement, Row, Table, Width, presets};
use engine::hlc::Hlc;
use engine::ids::Position;
use engine::timekeeping::Timeline;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use node::cli::escape::needs_escaping;
use queues::{Message, is_copy};
use serde::Serialize;
use serde_json::{Value, json};
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant, UNIX_EPOCH};

const ERROR: Style = AnsiColor::Red.on_default().bold();
const DIM: Style = Style::new().dimmed();

/// The items of a list, each as a JSON object and as table cells.
pub(super) trait Rows: IntoIterator<Item = (Value, Vec<String>)> {}

impl<T: IntoIterator<Item = (Value, Vec<String>)>> Rows for T {}

/// Prints a command's results, as text or as JSON.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Printer {
    json: bool,
    timeline: Timeline,
}

impl Printer {
    pub(super) fn new(json: bool) -> Self {
        Self { json, timeline: Timeline::default() }
    }

    pub(super) fn with_timeline(self, timeline: Timeline) -> Self {
        Self { timeline, ..self }
    }

    /// Converts a timestamp or deadline from the replicated log's clock to UTC.
    pub(super) fn utc(self, stamp: Hlc) -> Hlc {
        self.timeline.utc(stamp)
    }

    pub(super) fn is_json(self) -> bool {
        self.json
    }

    /// Refuses `--raw` with `--json`. The parser misses that conflict if `--json` precedes the command.
    pub(super) fn check_raw(self, is_raw: bool) -> super::Outcome {
        match is_raw && self.is_json() {
            true => Err(super::Failure::Usage("--raw cannot be used with --json".to_owned())),
            false => Ok(()),
        }
    }

    /// Prints one result, as a JSON object or as lines of text. The caller escapes line breaks in what users wrote.
    pub(super) fn print_result(self, value: &Value, text: &str) -> io::Result<()> {
        let text = if self.json { terminal_safe_json(value) } else { escape_each_line(text) };
        self.write_raw(format!("{text}\n").as_bytes())
    }

    /// Prints a list, as one JSON object per line or as a table. Only the last column is broken into lines where
    /// the terminal is narrow, so that names and ids can be copied.
    pub(super) fn table(self, header: &[&str], rows: impl Rows) -> io::Result<()> {
        self.print_rows(header, rows, LastColumnOverflow::Wraps)
    }

    /// As [`table`](Self::table), with the last column cut off where the terminal ends.
    pub(super) fn table_truncated(self, header: &[&str], rows: impl Rows) -> io::Result<()> {
        self.print_rows(header, rows, LastColumnOverflow::IsCut)
    }

    /// As [`table`](Self::table), with cells of several lines. The caller escapes line breaks in what users wrote.
    pub(super) fn table_multiline(self, header: &[&str], rows: impl Rows) -> io::Result<()> {
        self.print_rows(header, rows, LastColumnOverflow::HasLines)
    }

    fn print_rows(
        self,
        header: &[&str],
        rows: impl Rows,
        last: LastColumnOverflow,
    ) -> io::Result<()> {
        let mut out = io::stdout().lock();
        let mut cells = Vec::new();
        for (value, row) in rows {
            if self.json {
                writeln!(out, "{}", terminal_safe_json(&value))?;
            } else if matches!(last, LastColumnOverflow::HasLines) {
                cells.push(row.iter().map(|cell| escape_each_line(cell)).collect());
            } else {
                cells.push(row.iter().map(|cell| escape(cell.as_bytes())).collect());
            }
        }
        if !cells.is_empty() {
            writeln!(out, "{}", layout_table(header, cells, last, Table::new().width()))?;
        }
        out.flush()
    }

    /// Writes bytes verbatim.
    pub(super) fn write_raw(self, bytes: &[u8]) -> io::Result<()> {
        let mut out = io::stdout().lock();
        out.write_all(bytes)?;
        out.flush()
    }

    /// Prints a record, keeping the order of its fields: as a JSON object, or as a table of one row.
    pub(super) fn record(
        self,
        record: &impl Serialize,
        header: &[&str],
        cells: Vec<String>,
    ) -> io::Result<()> {
        if !self.json {
            return self.table(header, [(Value::Null, cells)]);
        }
        // Serialise directly to a string: an intermediate map would sort the fields.
        self.write_raw(
            format!("{}\n", terminal_safe_json(&serde_json::to_string(record)?)).as_bytes(),
        )
    }

    /// The width of the terminal, if a person reads standard output.
    pub(super) fn terminal_width(self) -> Option<u16> {
        const UNKNOWN_WIDTH: u16 = 80;
        let is_for_person = !self.json && io::stdout().is_terminal();
        is_for_person.then(|| Table::new().width().filter(|it| *it > 0).unwrap_or(UNKNOWN_WIDTH))
    }

    /// A delivery on one line, as it is to be written to standard output. Only a terminal gets sender and time, as
    /// scripts rely on the columns.
    pub(super) fn format_delivery(self, value: &Value, handle: &str, message: &Message) -> Vec<u8> {
        if self.json {
            return (terminal_safe_json(value) + "\n").into();
        }
        let (id, body) = (message.id, escape(&message.body));
        let is_plain = AutoStream::choice(&io::stdout()) == ColorChoice::Never;
        let dim = if is_plain { Style::new() } else { DIM };
        if io::stdout().is_terminal() {
            return format!("{dim}{handle}  {id}{dim:#}  {}\n", format_message(message)).into();
        }
        format!("{dim}{handle}\t{id}{dim:#}\t{body}\n").into()
    }

    /// Prints a note on standard error.
    pub(super) fn print_note(self, value: &Value, text: &str) {
        self.print_to_stderr(value, &format!("{DIM}{}{DIM:#}", escape_each_line(text)));
    }

    /// Prints warnings on standard error.
    pub(super) fn print_warnings(self, warnings: impl IntoIterator<Item = String>) {
        for warning in warnings {
            self.print_note(
                &serde_json::json!({"event": "warning", "warning": warning}),
                &format!("warning: {warning}"),
            );
        }
    }

    /// Starts a progress display for a long-running operation.
    pub(super) fn wait_progress(self) -> WaitProgress {
        WaitProgress {
            printer: self,
            bar: self.progress_bar(Some(WAIT_PROGRESS_STEPS)),
            told: None,
        }
    }

    /// Prints an error on standard error.
    pub(super) fn print_error(self, value: &Value, text: &str) {
        self.print_to_stderr(value, &format!("{ERROR}error:{ERROR:#} {}", escape_each_line(text)));
    }

    fn print_to_stderr(self, value: &Value, styled: &str) {
        let text = if self.json { &terminal_safe_json(value) } else { styled };
        // A failure to write to standard error cannot be reported.
        let _written = writeln!(anstream::stderr(), "{text}");
    }

    fn shows_progress_bars(self) -> bool {
        !self.json && io::stderr().is_terminal()
    }

    /// A progress bar on standard error; invisible unless that is a terminal.
    pub(super) fn progress_bar(self, total: Option<u64>) -> ProgressBar {
        let bar = total.map_or_else(ProgressBar::no_length, ProgressBar::new);
        if !self.shows_progress_bars() {
            bar.set_draw_target(ProgressDrawTarget::hidden());
        }
        bar
    }

    /// A progress bar for `total` messages, or a plain counter if the total is unknown.
    pub(super) fn progress(self, total: Option<u64>) -> ProgressBar {
        let template = match total {
            Some(_) => "{bar:40} {human_pos}/{human_len} messages, {per_sec}, {eta} left",
            None => "{spinner} {human_pos} messages, {per_sec}",
        };
        self.progress_bar(total)
            .with_style(ProgressStyle::with_template(template).expect("a valid template"))
    }
}

fn escape_each_line(text: &str) -> String {
    text.split('\n').map(|line| escape(line.as_bytes())).collect::<Vec<_>>().join("\n")
}

/// Equivalent JSON with all terminal control characters escaped: `serde_json` escapes neither DEL nor anything above
/// it.
fn terminal_safe_json(json: &impl ToString) -> String {
    let text = json.to_string();
    if !text.contains(needs_escaping) {
        return text;
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if needs_escaping(c) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// How a table displays text that does not fit on one line of its last column.
#[derive(Clone, Copy, Debug)]
enum LastColumnOverflow {
    Wraps,
    HasLines,
    IsCut,
}

/// Minimum width of the last column, in characters.
const LAST_COLUMN_WIDTH_MIN: u16 = 12;

/// Lays a table out for a terminal of this width, or at its natural width if `None`.
fn layout_table(
    header: &[&str],
    rows: Vec<Vec<String>>,
    last: LastColumnOverflow,
    width: Option<u16>,
) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(header.to_vec());
    for cells in rows {
        let mut row = Row::from(cells);
        if matches!(last, LastColumnOverflow::IsCut) {
            row.max_height(1);
        }
        table.add_row(row);
    }
    let mut constraints = vec![ColumnConstraint::ContentWidth; header.len() - 1];
    constraints.push(ColumnConstraint::LowerBoundary(Width::Fixed(LAST_COLUMN_WIDTH_MIN)));
    table.set_constraints(constraints);
    if let Some(width) = width {
        table.set_width(width);
    }
    table.trim_fmt()
}

/// The resolution of the progress bar that is shown while a command waits.
const WAIT_PROGRESS_STEPS: u64 = 1_000;
/// Minimum interval between progress lines when there is no terminal.
const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Shows what a command is waiting for: as a progress bar on a terminal, otherwise as occasional lines.
#[derive(Debug)]
pub(super) struct WaitProgress {
    printer: Printer,
    bar: ProgressBar,
    told: Option<(Instant, String)>,
}

impl WaitProgress {
    /// Shows the progress (0 to 1), if known, and the reason for waiting.
    pub(super) fn update(&mut self, share: Option<f64>, why: &str) {
        if self.printer.shows_progress_bars() {
            let template = if share.is_some() { "{bar:30} {msg}" } else { "{spinner} {msg}" };
            let style = ProgressStyle::with_template(template).expect("a valid template");
            self.bar.set_style(style);
            self.bar.set_message(why.to_owned());
            self.bar.set_position((share.unwrap_or(0.0) * WAIT_PROGRESS_STEPS as f64) as u64);
            self.bar.tick();
            return;
        }
        let is_news = self
            .told
            .as_ref()
            .is_none_or(|(at, last)| last != why && at.elapsed() >= PROGRESS_LINE_INTERVAL);
        if is_news {
            self.printer.print_note(&json!({"waiting": why}), &format!("waiting: {why}"));
            self.told = Some((Instant::now(), why.to_owned()));
        }
    }
}

impl Drop for WaitProgress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// A message as JSON; a body that is not UTF-8 is in `body_base64` instead of `body`. `queue` is where it was found.
pub(super) fn message_json(message: &Message, position: Position, queue: Option<&str>) -> Value {
    let mut value = json!({
        "id": message.id.to_string(),
        "queue": message.to,
        "from": message.from,
        "sent_at": format_timestamp(message.sent_at),
        "sent_at_millis": message.sent_at.millis(),
        "headers": message.headers,
    });
    if let Some(subject) = message.subject() {
        value["subject"] = subject.into();
    }
    if let Some(tenant) = message.tenant() {
        value["tenant"] = tenant.into();
    }
    if is_copy(position) {
        (value["topic"], value["queue"]) = (json!(message.to), json!(queue));
    }
    match std::str::from_utf8(&message.body) {
        Ok(text) => value["body"] = json!(text),
        Err(_) => value["body_base64"] = json!(base64(&message.body)),
    }
    value
}

/// A message on one line, for people: when it was sent, by whom, and its body.
pub(super) fn format_message(message: &Message) -> String {
    let Message { sent_at, body, .. } = message;
    format!("{}  {}: {}", format_brief_time(*sent_at), format_sender(message), escape(body))
}

pub(super) fn format_sender(message: &Message) -> String {
    if message.from.is_empty() { "(anonymous)".to_owned() } else { escape(message.from.as_bytes()) }
}

/// Formats a timestamp as UTC to the second, and without its date if that is today.
pub(super) fn format_brief_time(stamp: Hlc) -> String {
    let now = Hlc::from_millis(millis(UNIX_EPOCH.elapsed().unwrap_or_default()));
    format_brief_time_at(stamp, now)
}

fn format_brief_time_at(stamp: Hlc, now: Hlc) -> String {
    let (text, now) = (format_timestamp(stamp), format_timestamp(now));
    let seconds = text.split('.').next().unwrap_or(&text);
    let today = now.split_inclusive('T').next().unwrap_or_default();
    format!("{}Z", seconds.strip_prefix(today).unwrap_or(seconds))
}

/// Formats a timestamp as UTC with millisecond precision (RFC 3339).
pub(super) fn format_timestamp(stamp: Hlc) -> String {
    stamp.to_rfc3339()
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::ids::MessageId;

    #[test]
    fn times_are_those_of_the_calendar() {
        let known = [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_123, "2000-02-29T00:00:00.123Z"),
            (1_700_000_000_000, "2023-11-14T22:13:20.000Z"),
        ];
        for (millis, text) in known {
            assert_eq!(format_timestamp(Hlc::from_millis(millis)), text);
        }
    }

    #[test]
    fn a_brief_time_has_its_date_unless_that_is_today() {
        let [stamp, soon, next_day] =
            [0, 1, 2].map(|hours| Hlc::from_millis(1_700_000_000_000 + hours * 3_600_000));
        assert_eq!(format_brief_time_at(stamp, soon), "22:13:20Z");
        assert_eq!(format_brief_time_at(stamp, next_day), "2023-11-14T22:13:20Z");
    }

    #[test]
    fn ids_are_whole_at_any_width_and_bodies_are_cut() {
        let id = "8590d130-3b5b-4025-9360-d9fcb5734fc5";
        let row = [id, "0", "until 05:44:23Z", &"one pair of boots ".repeat(9)];
        let header = ["id", "attempts", "state", "body"];
        for width in [None, Some(20), Some(60), Some(80), Some(100), Some(300)] {
            let rows = vec![row.map(str::to_owned).to_vec(); 2];
            let text = layout_table(&header, rows, LastColumnOverflow::IsCut, width);
            assert_eq!(text.matches(id).count(), 2, "{text}");
            assert_eq!(text.lines().count(), 3, "{text}");
            let is_wide = width.is_some_and(|width| width >= 80);
            let fits = |line: &str| width.is_none_or(|width| line.len() <= usize::from(width));
            assert!(!is_wide || text.lines().all(fits), "{text}");
        }
    }

    #[test]
    fn bodies_in_json_lose_nothing() {
        let message = |body: &[u8]| Message {
            id: MessageId::default(),
            from: String::new(),
            to: "q".into(),
            sent_at: Hlc::ZERO,
            headers: Vec::new(),
            body: body.to_vec(),
        };
        assert_eq!(
            message_json(&message("grüße\n".as_bytes()), Position::default(), None)["body"],
            "grüße\n"
        );
        let binary = message_json(&message(b"\xff\x00"), Position::default(), None);
        assert_eq!(binary["body_base64"], "/wA=");
        assert_eq!(binary.get("body"), None);
    }
}
