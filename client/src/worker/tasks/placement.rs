//! The processes of a pool, and which of them takes the next call.
//!
//! A process runs one *exclusive* call, or many async ones that *share* it. If the app has exclusive calls, sharing
//! begins with half of the processes, so that a few long async calls do not occupy them all. A *spare*
//! process makes up for the first that they take, once that is missed. It raises the limit of neither kind of call.

use super::app::PoolOptions;
use crate::worker::admission::needs_reserve;
use std::collections::BTreeSet;
use std::time::Duration;

/// An event loop that is silent for this long is blocked, and gets no further call.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// The phase of the spare process until it is needed.
pub(super) const DORMANT: Phase = Phase::Absent(Duration::MAX);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// It is started at this time.
    Absent(Duration),
    /// Each of the others has the time at which it began.
    Starting(Duration),
    Ready,
    Stopping(Duration),
    Killed(KillCause),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum KillCause {
    /// This call has exceeded its time limit.
    Overdue(u64),
    /// None of its calls is to blame.
    Blameless,
    SlowStart,
}

#[derive(Debug)]
pub(super) struct Process {
    pub(super) phase: Phase,
    pub(super) calls: BTreeSet<u64>,
    pub(super) is_shared: bool,
    pub(super) heard_at: Duration,
    pub(super) started_calls: u64,
    /// It takes no further call, and ends after its last one or at this time.
    pub(super) retires_by: Option<Duration>,
    /// How many processes in a row have failed to start in this slot.
    pub(super) failed_starts: u32,
}

impl Process {
    pub(super) fn new(starts_at: Duration, failed_starts: u32) -> Self {
        Self {
            phase: Phase::Absent(starts_at),
            calls: BTreeSet::new(),
            is_shared: false,
            heard_at: starts_at,
            started_calls: 0,
            retires_by: None,
            failed_starts,
        }
    }

    fn takes_calls(&self) -> bool {
        self.phase == Phase::Ready && self.retires_by.is_none()
    }

    fn is_idle(&self) -> bool {
        self.takes_calls() && self.calls.is_empty()
    }

    fn is_sharing(&self) -> bool {
        self.is_shared && !self.calls.is_empty() && self.retires_by.is_none()
    }
}

/// A view of the processes at one instant.
pub(super) struct Placement<'a> {
    pub(super) processes: &'a [Process],
    pub(super) options: &'a PoolOptions,
    pub(super) now: Duration,
    /// Whether the app has tasks that cannot share a process.
    pub(super) has_exclusive: bool,
    /// Whether exclusive calls have recently found no process.
    pub(super) is_contended: bool,
}

impl Placement<'_> {
    pub(super) fn idle_count(&self) -> usize {
        self.count(Process::is_idle).min(self.exclusive_room())
    }

    /// Whether async calls keep a process from calls that have no other.
    pub(super) fn misses_spare(&self) -> bool {
        let is_missed = |it: &Process| {
            it.is_shared && !it.calls.is_empty() && (self.has_exclusive || it.retires_by.is_some())
        };
        self.count(Process::is_idle) == 0 && self.processes.iter().any(is_missed)
    }

    /// How many async calls could start.
    pub(super) fn shared_room(&self) -> usize {
        let in_use: usize = self.open_to_sharing().map(|(_, it)| self.room_in(it)).sum();
        let unused = self.options.processes.saturating_sub(self.count(Process::is_sharing));
        in_use + self.idle_count().min(unused) * self.options.concurrency
    }

    pub(super) fn choose(&self, shares: bool) -> Option<usize> {
        let idle =
            self.processes.iter().position(Process::is_idle).filter(|_| self.exclusive_room() > 0);
        if !shares {
            return idle;
        }
        let emptiest = self.open_to_sharing().min_by_key(|(_, it)| it.calls.len()).map(|it| it.0);
        let sharing = self.count(Process::is_sharing);
        let idle = idle.filter(|_| sharing < self.options.processes);
        let is_last = self.has_exclusive && self.idle_count() <= 1;
        if sharing < self.sharing_target() && !is_last {
            idle.or(emptiest)
        } else {
            emptiest.or(idle)
        }
    }

    pub(super) fn needs_reserve(&self, shares: bool) -> bool {
        if shares {
            let sharing = self.processes.iter().filter(|it| it.is_shared);
            let slots = self.sharing_target() * self.options.concurrency;
            return needs_reserve(sharing.map(|it| it.calls.len()).sum(), slots);
        }
        let free = self.count(|it| it.calls.is_empty() && it.phase != DORMANT);
        let slots = self.options.processes;
        needs_reserve(slots - free.min(self.exclusive_room()), slots)
    }

    fn count(&self, is_counted: impl Fn(&Process) -> bool) -> usize {
        self.processes.iter().filter(|it| is_counted(it)).count()
    }

    fn exclusive_room(&self) -> usize {
        self.options.processes - self.count(|it| !it.is_shared && !it.calls.is_empty())
    }

    fn sharing_target(&self) -> usize {
        let count = self.options.processes;
        if self.has_exclusive || self.is_contended { (count / 2).max(1) } else { count }
    }

    /// While exclusive calls find no process, those beyond the target get no more calls, and so become idle.
    fn open_to_sharing(&self) -> impl Iterator<Item = (usize, &Process)> {
        let sharing = self.processes.iter().enumerate().filter(|(_, it)| it.is_sharing());
        let awake =
            sharing.filter(|(_, it)| it.takes_calls() && self.now < it.heard_at + SILENCE_MAX);
        let count = if self.is_contended { self.sharing_target() } else { usize::MAX };
        awake.take(count).filter(|(_, it)| self.room_in(it) > 0)
    }

    fn room_in(&self, process: &Process) -> usize {
        let left =
            self.options.calls_per_process_max.map(|it| it.saturating_sub(process.started_calls));
        let room = self.options.concurrency - process.calls.len();
        // A process that is due for recycling goes on while another one is being recycled.
        left.filter(|it| *it > 0).map_or(room, |left| room.min(left as usize))
    }
}
