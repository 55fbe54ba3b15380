//! A sample of every queue's counters, copied from the node's replica in slices, one per iteration of the node's loop.
//!
//! Searching and sorting use the copy, so they never run on the node's loop. It exists only while the console is used.

use crate::view::NodeView;
use engine::timekeeping::Timeline;
use queues::Summary;
use std::num::NonZeroU64;
use std::ops::Range;

/// Queues copied per iteration of the node's loop; this many take a fraction of a millisecond.
const QUEUES_PER_TURN: usize = 4_096;

/// One queue's counters. Message counts fit in 32 bits, because the engine's slot numbers do.
#[derive(Default)]
pub(super) struct Row {
    /// The offset of the queue's name in [`QueueStatsSample::names`]. The name of its dead-letter queue follows.
    start: usize,
    name_len: u16,
    dead_letter_len: u16,
    pub(super) available: u32,
    pub(super) leased: u32,
    pub(super) delayed: u32,
    /// The low 32 bits of the total of sent messages, which are enough to compute rates.
    pub(super) sent: u32,
    pub(super) oldest_millis: Option<NonZeroU64>,
    pub(super) paused: bool,
    pub(super) grouped: bool,
    pub(super) takes_dead_letters: bool,
    /// The number of its messages that are in its dead-letter queue.
    pub(super) dead_letters: u32,
    /// The inflow and the outflow, in messages per second.
    pub(super) rates: [f32; 2],
}

impl Row {
    pub(super) fn message_count(&self) -> u32 {
        self.available + self.leased + self.delayed
    }

    fn name_range(&self) -> Range<usize> {
        self.start..self.start + usize::from(self.name_len)
    }
}

/// The counters of all queues, sorted by name.
#[derive(Default)]
pub(super) struct QueueStatsSample {
    names: String,
    pub(super) rows: Vec<Row>,
}

impl QueueStatsSample {
    /// Samples all queues again, reusing the buffers. `None` if the node has stopped.
    pub(super) async fn refresh(mut self, node: &NodeView) -> Option<Self> {
        self.names.clear();
        self.rows.clear();
        loop {
            let (before, after) =
                (self.rows.len(), self.rows.last().map(|it| self.name(it).to_owned()));
            // Allocate here, so that the node's thread does not have to.
            self.rows.reserve(QUEUES_PER_TURN);
            self.names.reserve(QUEUES_PER_TURN * 32);
            let copied = node.inspect(move |_, replica| {
                let slice = replica.machine().summaries(after.as_deref()).take(QUEUES_PER_TURN);
                slice.for_each(|queue| self.push_summary(&queue, replica.timeline()));
                self
            });
            self = copied.await?;
            if self.rows.len() < before + QUEUES_PER_TURN {
                return Some(self);
            }
        }
    }

    fn push_summary(&mut self, queue: &Summary<'_>, timeline: &Timeline) {
        let row = self.push(queue.name, queue.retention.dead_letter.as_deref().unwrap_or_default());
        row.available = queue.available as u32;
        row.leased = queue.leased as u32;
        row.delayed = queue.delayed as u32;
        row.sent = queue.sent_total as u32;
        row.dead_letters = queue.dead_letters as u32;
        row.oldest_millis =
            queue.oldest.and_then(|oldest| NonZeroU64::new(timeline.utc(oldest).millis()));
        (row.paused, row.grouped) = (queue.paused, queue.grouped);
    }

    pub(super) fn push(&mut self, name: &str, dead_letter: &str) -> &mut Row {
        let (name_len, dead_letter_len) = (name.len() as u16, dead_letter.len() as u16);
        self.rows.push(Row {
            start: self.names.len(),
            name_len,
            dead_letter_len,
            ..Row::default()
        });
        self.names.extend([name, dead_letter]);
        self.rows.last_mut().expect("pushed above")
    }

    pub(super) fn name(&self, row: &Row) -> &str {
        &self.names[row.name_range()]
    }

    pub(super) fn dead_letter_queue_name(&self, row: &Row) -> Option<&str> {
        let len = usize::from(row.dead_letter_len);
        (len > 0).then(|| &self.names[row.name_range().end..][..len])
    }

    pub(super) fn find(&self, name: &str) -> Option<usize> {
        self.rows.binary_search_by(|row| self.name(row).cmp(name)).ok()
    }

    /// Marks the rows that are dead-letter queues.
    pub(super) fn link_dead_letters(&mut self) {
        let mut last = 0;
        for at in 0..self.rows.len() {
            let Some(name) = self.dead_letter_queue_name(&self.rows[at]) else { continue };
            // Try nearby rows before searching: most dead-letter queues are shared, or named after their source.
            let is_it = |at: &usize| self.rows.get(*at).is_some_and(|row| self.name(row) == name);
            let guessed = [last, at + 1, last + 1].into_iter().find(is_it);
            let Some(found) = guessed.or_else(|| self.find(name)) else { continue };
            self.rows[found].takes_dead_letters = true;
            last = found;
        }
    }
}
