//! Draws the table of nodes, each with a timeline of its last hour, and the latest events.

use super::words::{age, count, escape_for_terminal, format_time_of_day};
use engine::time::Micros;
use indicatif::HumanBytes;
use node::cli::console::{Node, Phase, State};
use node::cli::describe_span;
use ratatui::Frame;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Rect};
use ratatui::style::Stylize;
use ratatui::text::{Line, Text};
use ratatui::widgets::{Row, Table};

const COLUMNS: [(&str, u16); 6] =
    [("NODE", 4), ("ROLE", 13), ("LAG", 5), ("DISK FREE", 10), ("CLOCK", 18), ("BUILD", 6)];

pub(super) fn height(state: &State, screen: Rect) -> u16 {
    (1 + state.nodes.len() + state.events.len().min(usize::from(screen.height / 12))) as u16
}

pub(super) fn draw(frame: &mut Frame<'_>, state: &State, area: Rect) {
    let [table, events] =
        Layout::vertical([Length(1 + state.nodes.len() as u16), Fill(1)]).areas(area);
    let width = area.width.saturating_sub(COLUMNS.iter().map(|(_, width)| width + 1).sum());
    let last = format!("LAST {}", age(state.now_millis, state.history_since_millis));
    let (titles, widths): (Vec<_>, Vec<_>) = COLUMNS.into_iter().chain([(&*last, width)]).unzip();
    let rows = state.nodes.iter().map(|node| row(node, state, width));
    frame.render_widget(Table::new(rows, widths).header(Row::new(titles).reversed()), table);
    let lines = state.events.iter().rev().map(|it| {
        format!("{} {}", format_time_of_day(it.at_millis), escape_for_terminal(&it.text))
    });
    frame.render_widget(Text::from_iter(lines).dim(), events);
}

fn row(node: &Node, state: &State, strip_width: u16) -> Row<'static> {
    let (status, clock) = (node.status.as_ref(), node.clock.as_ref());
    let cell = |text: Option<String>| Line::from(text.unwrap_or_else(|| "-".to_owned()));
    let alarm = |line: Line<'static>, is_on| if is_on { line.red() } else { line };
    let least = if state.is_leader_since_exact { "" } else { ">" };
    let role = match node.role.as_str() {
        "leader" => {
            Line::from(format!("leads {least}{}", age(state.now_millis, state.leader_since_millis)))
                .bold()
        }
        role => alarm(escape_for_terminal(role).into(), role == "unreachable"),
    };
    let free = status.and_then(|it| it.free_bytes).map(|bytes| HumanBytes(bytes).to_string());
    let offset = clock.map(|it| {
        let [ahead, within] =
            [it.ahead_micros.unsigned_abs(), it.within_micros].map(Micros).map(describe_span);
        format!("{}{ahead} ±{within}", if it.ahead_micros < 0 { '-' } else { '+' })
    });
    Row::new([
        node.node.to_string().into(),
        role,
        cell(status.and_then(|it| it.lag).map(count)),
        alarm(cell(free), status.is_some_and(|it| it.is_short)),
        alarm(cell(offset), clock.is_some_and(|it| it.is_wrong)),
        cell(status.map(|it| escape_for_terminal(&it.version))),
        timeline_strip(node, state, strip_width.into()),
    ])
}

/// A node's timeline: each character shows the node's most noteworthy state during one time interval.
fn timeline_strip(node: &Node, state: &State, width: u64) -> Line<'static> {
    let start = state.history_since_millis;
    let edge = |at| start + state.now_millis.saturating_sub(start) * at / width;
    Line::from_iter((0..width).map(|at| {
        let within = node
            .phases
            .iter()
            .filter(|it| it.from_millis < edge(at + 1) && edge(at) < it.until_millis);
        match within.map(|it| it.phase).max() {
            None => " ".into(),
            Some(Phase::Follows) => "─".dim(),
            Some(Phase::Leads) => "■".cyan(),
            Some(Phase::Leaderless) => "?".yellow(),
            Some(Phase::Unreachable) => "x".red(),
        }
    }))
}
