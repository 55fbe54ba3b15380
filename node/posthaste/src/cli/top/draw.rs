//! Draws the screen: the health summary, the nodes, the queues, and the key bindings.

use super::view::View;
use super::words::{age, escape_for_terminal, format_time_of_day};
use super::{nodes, queues};
use node::cli::console::DatedFinding;
use node::cli::doctor::Urgency;
use ratatui::Frame;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::Layout;
use ratatui::style::{Color, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Wrap};

pub(super) fn draw(frame: &mut Frame<'_>, view: &mut View) {
    let (area, lines) = (frame.area(), health_summary_lines(view));
    // Word wrapping breaks lines a little before the edge, so estimate with a smaller width.
    let width = usize::from(area.width.saturating_sub(8).max(1));
    let height: usize = lines.iter().map(|line| line.width().div_ceil(width)).sum();
    let heights = [
        Length((height as u16).min(area.height / 4)),
        Length(nodes::height(&view.state, area)),
        Fill(1),
        Length(1),
    ];
    let [top, middle, rest, bottom] = Layout::vertical(heights).spacing(1).areas(area);
    frame.render_widget(Paragraph::new(lines).wrap(Wrap { trim: false }), top);
    nodes::draw(frame, &view.state, middle);
    match view.wanted.queue {
        Some(_) => queues::draw_queue_details(frame, view, rest),
        None => queues::draw_queue_list(frame, view, rest),
    }
    frame.render_widget(key_bindings_line(view), bottom);
}

fn health_summary_lines(View { state, trouble, .. }: &View) -> Vec<Line<'static>> {
    if let Some(trouble) = trouble {
        let old = format!(
            "Last known state from node {} at {}.",
            state.node,
            format_time_of_day(state.now_millis)
        );
        return vec![escape_for_terminal(trouble).red().bold().into(), old.into()];
    }
    let finding = |it: &DatedFinding| {
        let color = match it.urgency {
            Urgency::Now => Color::Red,
            Urgency::Soon => Color::Yellow,
            Urgency::Later => Color::Reset,
        };
        let least = if it.is_since_exact { "" } else { "at least " };
        let rest =
            format!(", for {least}{}: {}", age(state.now_millis, it.since_millis), it.remedy);
        Line::from(vec![
            escape_for_terminal(&it.finding).fg(color).bold(),
            escape_for_terminal(&rest).into(),
        ])
    };
    let is_well = state.findings.iter().all(|it| it.urgency == Urgency::Later);
    let well = is_well.then(|| escape_for_terminal(&state.sentence).green().bold().into());
    well.into_iter().chain(state.findings.iter().map(finding)).collect()
}

fn key_bindings_line(View { wanted, state, is_searching, .. }: &View) -> Line<'static> {
    let (search, page) = (escape_for_terminal(&wanted.search), &state.queues);
    let keys = match wanted.queue {
        _ if *is_searching => "Enter done  Esc clear",
        Some(_) => "↑↓ scroll  Esc back  q quit",
        None => "/ search  s sort  r reverse  Enter messages  q quit",
    };
    let place = if *is_searching || !search.is_empty() {
        format!("/{search}  {} of {}  ", page.matching, page.total)
    } else {
        format!("node {} at {}  ", state.node, format_time_of_day(state.now_millis))
    };
    Line::from(vec![place.into(), keys.dim()])
}
