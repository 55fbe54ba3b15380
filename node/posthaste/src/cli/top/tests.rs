//! The screen and the keys, on ratatui's test backend. tests/console/ runs the program in a real terminal.
#![allow(clippy::unwrap_used, reason = "a test may fail")]

use super::draw::draw;
use super::view::View;
use node::cli::console::{Node, Period, Phase, QueueStats};
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::KeyCode::{self, Char, End, Enter, Esc};
use serde_json::json;

fn view() -> View {
    let mut view = View::default();
    let state = &mut view.state;
    (state.now_millis, state.leader_since_millis) = (60_000, 30_000);
    let phases = [(Phase::Unreachable, 0, 30_000), (Phase::Leads, 30_000, 60_000)]
        .map(|(phase, from_millis, until_millis)| Period { phase, from_millis, until_millis });
    state.nodes.push(Node {
        node: 1,
        role: "leader".into(),
        phases: phases.into(),
        ..Node::default()
    });
    state.queues.matching = 100;
    state.queues.rows.push(QueueStats {
        queue: "a\x1b[2J".into(),
        available: 250_000,
        oldest_millis: Some(15_000),
        rate_in: 8.0,
        curve_in: vec![1.0, 4.0, 8.0],
        ..QueueStats::default()
    });
    view
}

fn screen(view: &mut View, width: u16, height: u16) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw(frame, view)).unwrap();
    let text = String::from_iter(terminal.backend().buffer().content.iter().map(|it| it.symbol()));
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[track_caller]
fn assert_shows(view: &mut View, keys: &[KeyCode], parts: &[&str]) {
    keys.iter().for_each(|key| assert!(view.on_key((*key).into()).is_continue()));
    let screen = screen(view, 80, 24);
    assert!(parts.iter().all(|part| screen.contains(part)) && !screen.contains('\x1b'), "{screen}");
}

#[test]
fn nodes_and_queues_fit_eighty_columns_and_no_size_is_too_small() {
    let row = r">a\u{1b}[2J 250k 0 0 45s - ▁▄█ 8.0 0";
    assert_shows(&mut view(), &[], &["1 leads >30s", "xxxxxxxxx■■■■■■■■■", row]);
    for (width, height) in [(0, 0), (1, 1), (30, 5), (300, 2)] {
        screen(&mut view(), width, height);
    }
}

#[test]
fn keys_search_sort_and_turn_pages() {
    let view = &mut view();
    assert_shows(
        view,
        &[Char('/'), Char('q'), Enter, Char('s'), End],
        &["/q 100 of", "AVAILABLE↓"],
    );
    let (offset, max) = (view.wanted.offset, view.wanted.max.unwrap());
    assert!((offset..offset + max).contains(&99));
    assert_shows(view, &[Esc, Char('r')], &["AVAILABLE↑"]);
    assert_eq!((&*view.wanted.search, view.wanted.offset), ("", 0));
    assert!(view.on_key(Char('q').into()).is_break());
}

#[test]
fn messages_are_escaped_and_stay_on_screen_when_no_node_answers() {
    let view = &mut view();
    assert_shows(view, &[Enter], &["Esc back"]);
    view.messages = Some(Ok(json!({"messages": [
        {"state": "leased", "holder": {"user": "shop", "address": "a:1"}, "until_millis": 0, "body_base64": "/wA="},
        {"headers": [["\x1b", "\u{9b}"]], "body": "\x07"},
    ]})));
    view.apply_fetch_result(Err("no node serves".into()));
    let held = "leased by shop at a:1 until 00:00:00Z";
    assert_shows(view, &[], &["no node serves", held, "ff 00", r"\u{1b}: \u{9b}", r"\u{7}"]);
}
