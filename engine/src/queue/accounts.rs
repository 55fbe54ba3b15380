//! The bytes of state of each queue and of all, and which queue is the largest.
//!
//! Owns only what is derived. Whoever changes a line's counters, settings or keys marks the line, and the marked lines
//! are weighed again at the end of the step. Counts what clients can see, not what is still to be freed, so the figures
//! are the same on every member. Next: `crate::usage` for the weights, `admit` for the bounds.

use super::admit::keys_per_queue_max;
use super::garbage::Garbage;
use super::line::Line;
use super::machine::Queues;
use super::order::strip_room;
use super::protocol::operation::QueueSettings;
use crate::usage::{Pool, PoolUse, QueueUse, weight};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The crowded queues that a report lists.
const CROWDED_LISTED_MAX: usize = 16;

/// A line as it was last weighed.
#[derive(Clone, Default, Debug)]
struct Account {
    name: Option<Arc<str>>,
    /// Without the keys, which the total counts until they are freed.
    bytes: u64,
    keys: u64,
    /// The settings whose labels weigh `labels`; they can be thousands.
    settings: Option<Arc<QueueSettings>>,
    labels: u64,
    is_crowded: bool,
}

impl Account {
    fn all_bytes(&self) -> u64 {
        self.bytes + self.keys * weight::KEY
    }
}

/// The accounts of all lines.
#[derive(Default, Debug)]
pub(super) struct Accounts {
    by_line: Vec<Account>,
    marked: Vec<u32>,
    /// The sum of [`Account::bytes`].
    bytes: u64,
    /// The queues by [`size_class`] and name.
    by_size: BTreeMap<(u64, Arc<str>), u32>,
    /// The queues that are near a bound of their own.
    crowded: BTreeMap<Arc<str>, u32>,
    /// The bytes of the engine's sessions when this entry began.
    pub(super) sessions_bytes: u64,
}

impl Accounts {
    pub(super) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.by_line);
        garbage.add(self.by_size);
        garbage.add(self.crowded);
    }

    /// Notes that a line has to be weighed again.
    #[inline]
    pub(super) fn mark(&mut self, line: u32) {
        if self.marked.last() != Some(&line) {
            self.marked.push(line);
        }
    }

    /// For a restore, which weighs each line when it is complete.
    pub(super) fn unmark_all(&mut self) {
        self.marked = Vec::new();
    }
}

/// Keeps the highest four bits, so that a queue seldom changes its place among the others.
fn size_class(bytes: u64) -> u64 {
    let dropped = (u64::BITS - bytes.leading_zeros()).saturating_sub(4);
    bytes >> dropped << dropped
}

pub(super) fn labels_bytes(settings: &QueueSettings) -> u64 {
    let labels = settings.attributes.iter().chain(&settings.tags);
    labels.map(|(name, value)| weight::LABEL + (name.len() + value.len()) as u64).sum()
}

/// The bytes of a line without its labels and keys.
fn line_bytes(line: &Line) -> u64 {
    if line.life.is_deleted {
        return 0;
    }
    let each = weight::MESSAGE + if line.life.is_grouped() { weight::GROUPED } else { 0 };
    let held = line.leased + line.delayed + line.history.returned;
    weight::QUEUE + line.name.len() as u64 + line.len() * each + held * weight::HOLD
}

impl Queues {
    /// The bytes of state, beside those of sessions.
    #[inline]
    pub(super) fn own_bytes(&self) -> u64 {
        let calls = self.calls.done.weight() + self.calls.receives.weight();
        self.accounts.bytes
            + self.gone() * weight::ID
            + self.send_keys.weight() * weight::KEY
            + calls * weight::CALL
    }

    /// The bytes of a queue and its waiting room.
    pub(super) fn queue_use(&self, line: u32) -> QueueUse {
        QueueUse::new(strip_room(&self.lines[line as usize].name), self.queue_bytes(line))
    }

    pub(super) fn queue_bytes(&self, line: u32) -> u64 {
        let both = [line].into_iter().chain(self.lines[line as usize].room);
        both.filter_map(|line| self.accounts.by_line.get(line as usize))
            .map(Account::all_bytes)
            .sum()
    }

    /// A queue's bytes of state and its share, if the queue exists.
    #[must_use]
    pub fn state_bytes_of(&self, queue: &str) -> Option<(u64, Option<u64>)> {
        let line = self.find_queue(queue)?;
        Some((self.queue_bytes(line), self.lines[line as usize].history.share_bytes))
    }

    pub(super) fn largest(&self) -> Option<QueueUse> {
        self.accounts.by_size.last_key_value().map(|(_, line)| self.queue_use(*line))
    }

    /// A queue's share, if it has one, and its keys.
    pub(super) fn pools_of(&self, line: u32) -> [Option<PoolUse>; 2] {
        let Line { history, life, .. } = &*self.lines[line as usize];
        let share = |max| PoolUse::new(Pool::Share, self.queue_bytes(line), max);
        let keys = || {
            let used = self.key_owners.count(life.key_scope);
            PoolUse::new(Pool::QueueKeys, used, keys_per_queue_max())
        };
        [history.share_bytes.map(share), (life.key_scope != 0).then(keys)]
    }

    pub(super) fn crowded(&self) -> Vec<(QueueUse, PoolUse)> {
        let near = self.accounts.crowded.values().flat_map(|line| {
            let pools = self.pools_of(*line).into_iter().flatten();
            pools.filter(PoolUse::is_nearly_full).map(|pool| (self.queue_use(*line), pool))
        });
        near.take(CROWDED_LISTED_MAX).collect()
    }

    /// Weighs the marked lines. Called after each step.
    #[inline]
    pub(super) fn weigh_marked(&mut self) {
        while let Some(line) = self.accounts.marked.pop() {
            self.weigh(line);
        }
    }

    pub(super) fn weigh(&mut self, number: u32) {
        let at = number as usize;
        let Some(line) = self.lines.get(at) else { return };
        // Returned messages are first in line, so receives count them off. This covers the other ways to leave.
        if line.history.returned > line.available {
            self.lines[at].history.returned = line.available;
        }
        let (line, accounts) = (&self.lines[at], &mut self.accounts);
        if at >= accounts.by_line.len() {
            accounts.by_line.resize_with(at + 1, Account::default);
        }
        let account = &mut accounts.by_line[at];
        let class_before = size_class(account.all_bytes());
        let settings = &line.life.settings;
        if account.settings.as_ref().map(Arc::as_ptr) != settings.as_ref().map(Arc::as_ptr) {
            account.labels = settings.as_deref().map_or(0, labels_bytes);
            account.settings.clone_from(settings);
        }
        accounts.bytes -= account.bytes;
        account.bytes = line_bytes(line) + account.labels;
        accounts.bytes += account.bytes;
        account.keys = self.key_owners.count(line.life.key_scope);
        let class = size_class(account.all_bytes());
        let may_be_crowded = line.history.share_bytes.is_some() || account.keys > 0;
        if class != class_before || account.is_crowded || may_be_crowded {
            self.rank(number, class_before, class);
        }
    }

    /// Moves a line that was just weighed to its place among the others.
    fn rank(&mut self, number: u32, class_before: u64, class: u64) {
        let is_crowded = self.pools_of(number).iter().flatten().any(PoolUse::is_nearly_full);
        let Accounts { by_line, by_size, crowded, .. } = &mut self.accounts;
        let account = &mut by_line[number as usize];
        if (class, is_crowded) == (class_before, account.is_crowded) {
            return;
        }
        if let Some(name) = account.name.take() {
            crowded.remove(&name);
            by_size.remove(&(class_before, name));
        }
        account.is_crowded = is_crowded;
        if class > 0 {
            let name = &self.lines[number as usize].name;
            by_size.insert((class, name.clone()), number);
            crowded.extend(is_crowded.then(|| (name.clone(), number)));
            account.name = Some(name.clone());
        }
        if by_size.is_empty() {
            *by_line = Vec::new();
        }
    }

    /// Checks that no change of a line has gone unmarked.
    pub(super) fn check_accounts(&self) {
        let (mut sum, mut queues) = (0, 0);
        for number in self.lines_by_name.values() {
            let line = &self.lines[*number as usize];
            let bytes = line_bytes(line) + line.life.settings.as_deref().map_or(0, labels_bytes);
            let keys = self.key_owners.count(line.life.key_scope);
            let account = self.accounts.by_line.get(*number as usize).cloned().unwrap_or_default();
            assert!((account.bytes, account.keys) == (bytes, keys), "state_is_counted");
            let place = (size_class(account.all_bytes()), line.name.clone());
            let is_ranked = self.accounts.by_size.get(&place) == Some(number);
            assert!(is_ranked != line.life.is_deleted, "the_largest_queue_is_known");
            sum += bytes;
            queues += usize::from(is_ranked);
        }
        assert!(sum == self.accounts.bytes, "state_is_counted");
        assert!(queues == self.accounts.by_size.len(), "the_largest_queue_is_known");
    }
}
