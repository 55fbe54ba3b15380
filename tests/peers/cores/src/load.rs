//! What all cores have in common: the commands, the state machine, the timing and the final check.

use anyhow::{Result, ensure};
use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, Instant};

pub const COMMAND_BYTES: usize = 256;
/// A `Replica` takes no more commands of one session.
pub const WINDOW_MAX: u64 = engine::limits::SESSION_WINDOW as u64;

#[derive(Clone, Copy)]
pub struct Load {
    /// Commands that are proposed, and not yet applied on the leader.
    pub window: u64,
    /// How long to measure, after a warm-up of half as long.
    pub duration: Duration,
    /// Commands between two compactions of a log.
    pub compact_every: u64,
}

/// Whether a core gets each command by itself, or all that fit the window at once.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Calls {
    Single,
    Batch,
}

/// Reads both ends of each command. Its state depends on their order.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Machine {
    pub applied: u64,
    sum: u64,
}

impl Machine {
    pub fn apply(&mut self, command: &[u8]) {
        let ends = command.first_chunk().zip(command.last_chunk()).expect("a whole command");
        let value = u64::from_le_bytes(*ends.0) ^ u64::from_le_bytes(*ends.1);
        self.sum = self.sum.wrapping_mul(31).wrapping_add(value).wrapping_add(command.len() as u64);
        self.applied += 1;
    }

    pub fn snapshot(self) -> Vec<u8> {
        [self.applied, self.sum].map(u64::to_le_bytes).concat()
    }
}

/// Numbered commands in a buffer that is reused, like a socket's. So each core copies a command at least once.
pub struct Commands {
    buffer: [u8; COMMAND_BYTES],
    pub count: u64,
}

impl Commands {
    pub fn new() -> Self {
        Self { buffer: std::array::from_fn(|at| at as u8), count: 0 }
    }

    pub fn next(&mut self) -> &[u8] {
        self.count += 1;
        self.buffer[..8].copy_from_slice(&self.count.to_le_bytes());
        // Or the compiler would store constants instead of copying.
        std::hint::black_box(&self.buffer)
    }

    /// How many more fit the window.
    pub fn room(&self, load: Load, leader: Machine) -> u64 {
        load.window - (self.count - leader.applied)
    }

    /// Checks that each replica has applied every command once, in order.
    pub fn check(&self, replicas: impl IntoIterator<Item = Machine>) -> Result<()> {
        let (mut commands, mut expected) = (Self::new(), Machine::default());
        (0..self.count).for_each(|_| expected.apply(commands.next()));
        let states = Vec::from_iter(replicas);
        ensure!(states == [expected; 3], "the replicas have {states:?}, not {expected:?}");
        Ok(())
    }
}

/// Times the steps of one pass. Rates are by CPU time, so that they omit the time given to other processes.
pub struct Stopwatch {
    duration: Duration,
    start: Instant,
    /// The commands applied and the CPU time at the end of the warm-up.
    warm: Option<(u64, Duration)>,
    step_count: u64,
}

impl Stopwatch {
    pub fn start(load: Load) -> Self {
        Self { duration: load.duration, start: Instant::now(), warm: None, step_count: 0 }
    }

    /// Counts a step. Returns the commands a second when the pass is over.
    pub fn lap(&mut self, leader: Machine) -> Option<f64> {
        self.step_count += 1;
        // Reading the clock would be a tenth of the fastest steps.
        if !self.step_count.is_multiple_of(32) {
            return None;
        }
        let elapsed = self.start.elapsed();
        if self.warm.is_none() && elapsed >= self.duration / 2 {
            (self.start, self.warm) = (Instant::now(), Some((leader.applied, cpu_time())));
            return None;
        }
        let (count, since) = self.warm.filter(|_| elapsed >= self.duration)?;
        Some((leader.applied - count) as f64 / (cpu_time() - since).as_secs_f64())
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().expect("CPU time is not negative")
}

/// Repeats `step`, which returns the leader's state, for one pass. Returns the commands a second.
pub fn measure(load: Load, mut step: impl FnMut() -> Result<Machine>) -> Result<f64> {
    let mut stopwatch = Stopwatch::start(load);
    loop {
        if let Some(rate) = stopwatch.lap(step()?) {
            ensure!(rate > 0.0, "nothing was applied");
            return Ok(rate);
        }
    }
}
