//! What is on the screen, and how keys change it.

use super::source::{FetchedState, StateQuery};
use node::cli::console::{SORTS, State};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use serde_json::Value;
use std::ops::ControlFlow;

#[derive(Default)]
pub(super) struct View {
    pub(super) wanted: StateQuery,
    pub(super) state: State,
    pub(super) messages: Option<Result<Value, String>>,
    /// The error of the last refresh, if it failed and `state` is stale.
    pub(super) trouble: Option<String>,
    /// The index of the selected queue among all that match the search.
    pub(super) cursor: usize,
    /// The scroll offset of the message list, in lines.
    pub(super) scroll: usize,
    pub(super) is_searching: bool,
}

impl View {
    pub(super) fn apply_fetch_result(&mut self, read: Result<FetchedState, String>) {
        self.trouble = read.map(|reading| (self.state, self.messages) = reading).err();
    }

    /// Sets the query to fetch the page of `rows` rows that contains the cursor.
    pub(super) fn request_page_at_cursor(&mut self, rows: usize) {
        let rows = rows.clamp(1, 500);
        self.cursor = self.cursor.min(self.state.queues.matching.saturating_sub(1));
        (self.wanted.offset, self.wanted.max) = (self.cursor / rows * rows, Some(rows));
    }

    /// The cursor's row index within the most recently fetched page.
    pub(super) fn cursor_row_in_page(&self) -> Option<usize> {
        let page = &self.state.queues;
        self.cursor.checked_sub(page.offset).filter(|row| *row < page.rows.len())
    }

    pub(super) fn on_key(&mut self, key: KeyEvent) -> ControlFlow<()> {
        let page = self.wanted.max.unwrap_or(1).cast_signed();
        match key.code {
            KeyCode::Char('c') if key.modifiers == KeyModifiers::CONTROL => {
                return ControlFlow::Break(());
            }
            KeyCode::Char(letter) if self.is_searching => self.edit_query().search.push(letter),
            KeyCode::Backspace if self.is_searching => _ = self.edit_query().search.pop(),
            KeyCode::Enter if self.is_searching => self.is_searching = false,
            KeyCode::Char('q') => return ControlFlow::Break(()),
            KeyCode::Char('/') => (self.is_searching, self.wanted.queue) = (true, None),
            KeyCode::Char('s') => self.edit_query().sort = (self.wanted.sort + 1) % SORTS.len(),
            KeyCode::Char('r') => self.edit_query().reverse ^= true,
            KeyCode::Up | KeyCode::Char('k') => self.move_cursor_or_scroll(-1),
            KeyCode::Down | KeyCode::Char('j') => self.move_cursor_or_scroll(1),
            KeyCode::PageUp => self.move_cursor_or_scroll(-page),
            KeyCode::PageDown => self.move_cursor_or_scroll(page),
            KeyCode::Home => self.move_cursor_or_scroll(isize::MIN),
            KeyCode::End => self.move_cursor_or_scroll(isize::MAX),
            KeyCode::Enter | KeyCode::Esc if self.wanted.queue.is_some() => {
                self.wanted.queue = None
            }
            KeyCode::Enter => {
                self.state.selected =
                    self.cursor_row_in_page().map(|row| self.state.queues.rows[row].clone());
                self.wanted.queue = self.state.selected.as_ref().map(|it| it.queue.clone());
                (self.messages, self.scroll) = (None, 0);
            }
            KeyCode::Esc => (self.edit_query().search, self.is_searching) = (String::new(), false),
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn edit_query(&mut self) -> &mut StateQuery {
        self.cursor = 0;
        &mut self.wanted
    }

    fn move_cursor_or_scroll(&mut self, rows: isize) {
        let at = if self.wanted.queue.is_some() { &mut self.scroll } else { &mut self.cursor };
        *at = at.saturating_add_signed(rows);
    }
}
