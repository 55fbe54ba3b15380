//! The table of queues, and the view of one queue's first messages.

use super::view::View;
use super::words::{age, count, escape_for_terminal, format_time_of_day, peak, rate, sparkline};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use node::cli::console::{QueueStats, SORTS};
use ratatui::Frame;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Rect};
use ratatui::style::Stylize;
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Row, Table, Wrap};
use serde_json::Value;

const TITLES: [&str; SORTS.len()] =
    ["QUEUE", "AVAILABLE", "LEASED", "DELAYED", "OLDEST", "DEAD", "IN/s", "OUT/s"];

pub(super) fn draw_queue_list(frame: &mut Frame<'_>, view: &mut View, area: Rect) {
    view.request_page_at_cursor(area.height.saturating_sub(2).into());
    let page = &view.state.queues;
    let all = page.sampled_millis.map_or("counting".to_owned(), |_| format!("all {}", page.total));
    let mut rows = vec![row(all, &page.sum, view, area).bold()];
    for (at, queue) in page.rows.iter().enumerate() {
        let is_selected = view.cursor_row_in_page() == Some(at);
        let row = row(
            format!("{}{}", if is_selected { '>' } else { ' ' }, queue_label(queue)),
            queue,
            view,
            area,
        );
        rows.push(if is_selected { row.cyan().bold() } else { row });
    }
    frame.render_widget(table(rows, view, area), area);
}

pub(super) fn draw_queue_details(frame: &mut Frame<'_>, view: &mut View, area: Rect) {
    let [top, rest] = Layout::vertical([Length(2), Fill(1)]).areas(area);
    let rows =
        view.state.selected.iter().map(|queue| row(queue_label(queue), queue, view, area).bold());
    frame.render_widget(table(rows.collect(), view, area), top);
    let mut lines = match &view.messages {
        None => Vec::new(),
        Some(Err(why)) => vec![escape_for_terminal(why).red().into()],
        Some(Ok(page)) => {
            let end = if page["next"].is_null() {
                "no more messages"
            } else {
                "`posthaste browse` shows the rest"
            };
            json_array_items(&page["messages"])
                .iter()
                .flat_map(message_lines)
                .chain([end.dim().into()])
                .collect()
        }
    };
    view.scroll = view.scroll.min(lines.len().saturating_sub(1));
    frame.render_widget(
        Paragraph::new(lines.split_off(view.scroll)).wrap(Wrap { trim: false }),
        rest,
    );
}

fn queue_label(queue: &QueueStats) -> String {
    format!("{}{}", if queue.paused { "(paused) " } else { "" }, escape_for_terminal(&queue.queue))
}

fn sparkline_width(area: Rect) -> u16 {
    (area.width.saturating_sub(70) / 4).clamp(3, 30)
}

fn right_aligned_row(cells: impl Iterator<Item = String>) -> Row<'static> {
    let lines = cells.map(Line::from).enumerate();
    Row::new(lines.map(|(at, line)| if at == 0 { line } else { line.right_aligned() }))
}

fn table(rows: Vec<Row<'static>>, View { wanted, .. }: &View, area: Rect) -> Table<'static> {
    let mut titles = TITLES.map(str::to_owned);
    titles[wanted.sort].push(if (wanted.sort == 0) == wanted.reverse { '↓' } else { '↑' });
    let flow = sparkline_width(area) + 6;
    let widths = [Fill(1)].into_iter().chain([10, 7, 8, 7, 5, flow, flow].map(Length));
    Table::new(rows, widths).header(right_aligned_row(titles.into_iter()).reversed())
}

fn row(name: String, it: &QueueStats, view: &View, area: Rect) -> Row<'static> {
    let (top, width) = (peak(&it.curve_in).max(peak(&it.curve_out)), sparkline_width(area).into());
    // The sum of all queues has no name.
    let has_dead_letter_queue = it.dead_letter.is_some() || it.queue.is_empty();
    let cells = [
        name,
        count(it.available),
        count(it.leased),
        count(it.delayed),
        it.oldest_millis.map_or("-".to_owned(), |oldest| age(view.state.now_millis, oldest)),
        if has_dead_letter_queue { count(it.dead_letters) } else { "-".to_owned() },
        format!("{}{:>6}", sparkline(&it.curve_in, top, width), rate(it.rate_in)),
        format!("{}{:>6}", sparkline(&it.curve_out, top, width), rate(it.rate_out)),
    ];
    right_aligned_row(cells.into_iter())
}

fn json_array_items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn message_lines(it: &Value) -> Vec<Line<'static>> {
    let text = |value: &Value| escape_for_terminal(value.as_str().unwrap_or_default());
    let mut state = text(&it["state"]);
    if let Some(holder) = it.get("holder") {
        let user = escape_for_terminal(holder["user"].as_str().unwrap_or("the client"));
        state += &format!(" by {user} at {}", text(&holder["address"]));
    }
    state.extend(
        it["until_millis"].as_u64().map(|until| format!(" until {}", format_time_of_day(until))),
    );
    let facts =
        format!("  {}, {} bytes, attempts {}", text(&it["id"]), it["body_bytes"], it["attempts"]);
    let mut lines = vec![Line::from(vec![state.cyan(), facts.dim()])];
    for header in json_array_items(&it["headers"]) {
        lines.push(format!("  {}: {}", text(&header[0]), text(&header[1])).dim().into());
    }
    let body = match it["body_base64"].as_str().and_then(|body| STANDARD.decode(body).ok()) {
        Some(bytes) => Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).join(" "),
        None => text(&it["body"]),
    };
    lines.push(format!("  {body}").into());
    lines
}
