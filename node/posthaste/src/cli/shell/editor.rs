//! The line editor and its history, on a thread of their own, as reading a terminal blocks.
//!
//! Next: `screen` for printing while a line is edited, `completion` for the Tab key.

use super::completion::{Completion, RecentSenders};
use super::screen::{Prompt, Screen};
use crate::cli::output::Printer;
use client::Client;
use node::cli::escape::Escaped;
use rustix::process::{Signal, getpid, kill_process};
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};
use serde_json::Value;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

const HISTORY_LINES_MAX: usize = 1_000;
/// How long the editor gets to restore the terminal's modes.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The text that was entered; `None` at the end of input.
type Entry = io::Result<Option<String>>;

/// A handle on the editor's thread.
pub(super) struct LineEditor {
    requests: mpsc::Sender<()>,
    entries: mpsc::Receiver<Entry>,
    /// Whether a line was requested and has not been returned; the terminal is then in raw mode.
    is_editing: bool,
    screen: Screen,
    senders: RecentSenders,
}

impl LineEditor {
    /// Starts the editor; `None` unless input and output are a terminal that can move its cursor.
    pub(super) fn start(client: &Client, name: &str, history: Option<PathBuf>) -> Option<Self> {
        let config = Config::builder()
            .max_history_size(HISTORY_LINES_MAX)
            .ok()?
            .history_ignore_space(true)
            .completion_type(CompletionType::List)
            .completion_show_all_if_ambiguous(true)
            .build();
        let mut editor = Editor::with_config(config).ok()?;
        let prompt = Arc::new(Prompt::new(format!("{}> ", Escaped(name))));
        let screen = Screen::start(editor.create_external_printer().ok()?, Arc::clone(&prompt));
        let senders = RecentSenders::default();
        editor.set_helper(Some(Completion::new(client, senders.clone())));
        let mut reader = LineReader { editor, prompt, history };
        reader.use_history(Editor::load_history);

        let ((requests, mut requested), (entered, entries)) = (mpsc::channel(1), mpsc::channel(1));
        std::thread::spawn(move || {
            while requested.blocking_recv().is_some() {
                let _is_awaited = entered.blocking_send(reader.read());
            }
        });
        Some(Self { requests, entries, is_editing: false, screen, senders })
    }

    /// Shows the prompt, and waits for what is entered. Cancel-safe: the line stays, for the next call.
    pub(super) async fn read(&mut self) -> Entry {
        if !std::mem::replace(&mut self.is_editing, true) {
            let _is_running = self.requests.try_send(());
        }
        let entry = self.entries.recv().await;
        self.is_editing = false;
        entry.unwrap_or(Ok(None))
    }

    /// Prints above the line; see [`Screen::print`].
    pub(super) fn print(&self, text: String) -> oneshot::Receiver<()> {
        self.screen.print(text)
    }

    pub(super) fn remember_sender(&self, name: &str) {
        self.senders.insert(name);
    }

    /// Ends the line that is being edited, so that the terminal does not stay in raw mode.
    pub(super) async fn stop(&mut self) {
        // SIGINT is the only way to make rustyline return.
        if self.is_editing && kill_process(getpid(), Signal::INT).is_ok() {
            let _entry = tokio::time::timeout(STOP_TIMEOUT, self.read()).await;
        }
    }
}

/// The history's file, by the XDG Base Directory Specification; `None` without a home directory.
pub(super) fn history_file() -> Option<PathBuf> {
    let folder = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let state = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")))?;
    Some(state.join("posthaste/history"))
}

type Rustyline = Editor<Completion, FileHistory>;

struct LineReader {
    editor: Rustyline,
    prompt: Arc<Prompt>,
    history: Option<PathBuf>,
}

impl LineReader {
    fn read(&mut self) -> Entry {
        let line = self.editor.readline(&*self.prompt);
        self.prompt.on_line_ended();
        match line {
            Ok(line) => {
                if self.editor.add_history_entry(&line).is_ok_and(|is_new| is_new) {
                    self.use_history(|editor, file| {
                        file.parent().map_or(Ok(()), std::fs::create_dir_all)?;
                        editor.append_history(file)
                    });
                }
                Ok(Some(line))
            }
            Err(ReadlineError::Interrupted) => Ok(Some(String::new())),
            Err(ReadlineError::Eof) => Ok(None),
            Err(ReadlineError::Io(error)) if error.kind() == io::ErrorKind::InvalidData => {
                Printer::default().print_error(&Value::Null, "the input is not UTF-8");
                Ok(Some(String::new()))
            }
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Reads or writes the history's file. If that fails, says so once and goes on without the file.
    fn use_history(&mut self, action: fn(&mut Rustyline, &Path) -> rustyline::Result<()>) {
        let Some(file) = &self.history else { return };
        match action(&mut self.editor, file) {
            Ok(()) => {}
            Err(ReadlineError::Io(error)) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                let note = format!("cannot save the history in {}: {error}", file.display());
                Printer::default().print_note(&Value::Null, &note);
                self.history = None;
            }
        }
    }
}
