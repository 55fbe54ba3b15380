//! Completes commands, and the queue or topic that follows one. Runs on the editor's thread.

use super::command::{self, split_first_word};
use client::Client;
use node::cli::escape::needs_escaping;
use node::cli::quoted;
use rustyline::completion::{Completer, Pair};
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};
use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::runtime::Handle;

/// How long the Tab key waits for names from the cluster, during which nothing can be typed.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
const RECENT_SENDERS_MAX: usize = 256;

/// Those who wrote last. Their queues do not exist before somebody answers them.
#[derive(Clone, Default)]
pub(super) struct RecentSenders(Arc<Mutex<VecDeque<String>>>);

impl RecentSenders {
    pub(super) fn insert(&self, name: &str) {
        let mut names = self.lock();
        names.retain(|known| known != name);
        names.truncate(RECENT_SENDERS_MAX - 1);
        names.push_front(name.to_owned());
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<String>> {
        self.0.lock().expect("changing the list does not panic")
    }
}

pub(super) struct Completion {
    client: Client,
    runtime: Handle,
    senders: RecentSenders,
}

impl Completion {
    pub(super) fn new(client: &Client, senders: RecentSenders) -> Self {
        Self { client: client.clone(), runtime: Handle::current(), senders }
    }

    /// The names that may follow a command.
    fn arguments_of(&self, command: &str) -> Vec<String> {
        let queues = || self.look_up(self.client.list()).into_iter().map(|it| it.name);
        match command {
            "send" => queues().chain(self.senders.lock().clone()).collect(),
            "receive" | "browse" => queues().collect(),
            "publish" => self.look_up(self.client.topics()).into_iter().map(|it| it.name).collect(),
            "help" => command::names(),
            _ => Vec::new(),
        }
    }

    /// The result of a call, or nothing if it fails or takes too long.
    fn look_up<T, E>(&self, call: impl Future<Output = Result<Vec<T>, E>>) -> Vec<T> {
        let answer = async { tokio::time::timeout(LOOKUP_TIMEOUT, call).await.ok()?.ok() };
        self.runtime.block_on(answer).unwrap_or_default()
    }
}

impl Completer for Completion {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        cursor: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        let typed = line[..cursor].trim_start();
        let (word, names) = match split_first_word(typed) {
            (command, _) if command == typed => (command, command::names()),
            (command, rest) if split_first_word(rest).0 == rest => {
                (rest, self.arguments_of(command))
            }
            _ => ("", Vec::new()),
        };
        Ok((cursor - word.len(), candidates(word, names)))
    }
}

/// The names that begin with `word`, sorted and quoted. Leaves out those that could command the terminal.
fn candidates(word: &str, names: Vec<String>) -> Vec<Pair> {
    let printable = names.into_iter().filter(|it| !it.is_empty() && !it.contains(needs_escaping));
    let fitting = printable.filter(|it| it.starts_with(word) || quoted(it).starts_with(word));
    let pair = |name: String| Pair { replacement: quoted(&name) + " ", display: name };
    BTreeSet::from_iter(fitting).into_iter().map(pair).collect()
}

impl Hinter for Completion {
    type Hint = String;
}

impl Highlighter for Completion {}

impl Validator for Completion {}

impl Helper for Completion {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_are_quoted_and_cannot_command_a_terminal() {
        let names = ["old orders", "orders", "orders", "o\u{1b}[2J", "", "bob"].map(str::to_owned);
        let found = |word| {
            Vec::from_iter(candidates(word, names.to_vec()).into_iter().map(|it| it.replacement))
        };
        assert_eq!(found("o"), ["'old orders' ", "orders "]);
        assert_eq!(found("'old o"), ["'old orders' "]);
    }
}
