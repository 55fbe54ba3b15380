//! Generates the entries of a new recorded log, as a leader with bad luck and wrong clocks would append them.
//! Next: `requests` for the commands and queries.

use super::replay::Follower;
use super::requests::Requests;
use crate::recordings::replay::{SEPARATOR, hex};
use engine::agreement::{
    LEVEL_DROPPED_MESSAGES, LEVEL_IDEMPOTENT_CALLS, LEVEL_MIN, LEVEL_TIMELINE, LEVEL_USER_ACCOUNTS,
};
use engine::limits::usage::weight;
use engine::state_machine::StateMachine;

pub(super) const MINUTE: u64 = 60_000;
pub(super) const HOUR: u64 = 60 * MINUTE;
/// On both sides of a dedup window, of the 15 minutes that make a clock jump, and of the days for which dropped
/// messages are kept.
const OUTAGES_MILLIS: [u64; 8] =
    [1_500, 9_000, 3 * MINUTE, 12 * MINUTE, 16 * MINUTE, HOUR, 2 * HOUR, 80 * HOUR];
const LARGE_STATE_BYTES: u64 = 1 << 30;

pub(crate) fn record(level: u16) -> String {
    let mut it = Recorder {
        follower: Follower::new(),
        requests: Requests::new(level.into()),
        text: String::new(),
        sessions: Vec::new(),
        blocks: Vec::new(),
    };
    it.step("elect 0".into());
    it.entries(10);
    if level > LEVEL_DROPPED_MESSAGES {
        it.agree(LEVEL_DROPPED_MESSAGES);
        it.entries(150);
    }
    it.agree(level);
    it.entries(match level {
        ..LEVEL_TIMELINE => 150,
        LEVEL_TIMELINE..LEVEL_DROPPED_MESSAGES => 350,
        _ => 1_200,
    });
    let hoarder = (level >= LEVEL_IDEMPOTENT_CALLS).then(|| it.cache_large_replies());
    it.agree(level.max(LEVEL_DROPPED_MESSAGES));
    if let Some(session) = hoarder {
        it.step(format!("close 1 {session}"));
    }
    it.entries(40);
    it.step("snapshot".into());
    it.text
}

struct Recorder {
    follower: Follower,
    requests: Requests,
    text: String,
    /// The sessions that are believed open, each with its next sequence number.
    sessions: Vec<(u64, u64)>,
    /// The blocks so far, as the words of a step after its time.
    blocks: Vec<String>,
}

impl Recorder {
    fn step(&mut self, step: String) {
        self.text += &format!("{step}{SEPARATOR}{}\n", self.follower.play(&step));
    }

    fn level(&self) -> u16 {
        self.follower.engine.agreement().level
    }

    fn agree(&mut self, level: u16) {
        let window_millis = self.requests.pick(&[4_000, MINUTE, 10 * MINUTE]);
        // The small limit leaves room for a few dropped messages only.
        let state_bytes = self.requests.pick(&[40_000, LARGE_STATE_BYTES, LARGE_STATE_BYTES]);
        if level > LEVEL_MIN {
            self.step(format!("agree 1 {level} {window_millis} {state_bytes}"));
        }
    }

    fn entries(&mut self, count: usize) {
        for _ in 0..count {
            let millis = self.requests.pick(&[0, 1, 1, 20, 100, 300, 300, 1_100, 2_500]);
            let is_held = self.follower.engine.timeline().hold().is_some();
            match self.requests.below(100) {
                0..5 => self.outage(),
                5..11 if is_held => {
                    let end = self.requests.pick(&["keep", "release"]);
                    self.step(format!("{end} {millis}"));
                }
                11..13 if self.level() >= LEVEL_TIMELINE => self.correct_clock(),
                13..17 => {
                    let millis = self.requests.pick(&[600, 5_000, MINUTE, 5 * MINUTE]);
                    self.step(format!("tick {millis}"));
                }
                17..19 => self.agree(self.level()),
                19 if self.level() >= LEVEL_USER_ACCOUNTS => self.step(format!("users {millis}")),
                20..22 => self.step("restart".into()),
                22..24 => self.retry(millis),
                24..34 => {
                    let query = self.requests.query(self.level());
                    self.step(format!("query {}", hex(&query)));
                }
                34..46 if self.leader_command(millis) => {}
                _ => self.commands(millis),
            }
        }
    }

    fn outage(&mut self) {
        let millis = self.requests.pick(&OUTAGES_MILLIS);
        let ahead_millis = self.follower.engine.timeline().ahead_millis();
        match self.requests.below(if self.level() < LEVEL_TIMELINE { 1 } else { 8 }) {
            0..2 => self.step(format!("elect {millis}")),
            2..4 => self.step(format!("stall {}", millis.min(16 * MINUTE))),
            4 => {
                self.step("elect 1".into());
                self.step(format!("restored {millis}"));
            }
            _ => {
                self.step("restart".into());
                self.step("elect 1".into());
                self.step(format!("step {millis} {ahead_millis}"));
            }
        }
        self.retry(1);
    }

    /// An operator's `time step`: back by an offset, or forward by giving the offset up.
    fn correct_clock(&mut self) {
        let ahead_millis = self.follower.engine.timeline().ahead_millis();
        let back_millis = self.requests.pick(&[0, 3_000, 10 * MINUTE, 2 * HOUR]);
        self.step(match back_millis {
            0 => "step 2000 0".into(),
            _ => format!("step 1 {}", ahead_millis + back_millis),
        });
    }

    /// Repeats a recent block, in its own session.
    fn retry(&mut self, millis: u64) {
        if let Some(block) = self.requests.recent(&self.blocks, 2) {
            self.step(format!("commands {millis} {block}"));
        }
    }

    /// Appends ticks or a disk budget, if the leader has reason to.
    fn leader_command(&mut self, millis: u64) -> bool {
        let machine = self.follower.engine.machine().leader_commands().expect("queues have them");
        let (now, mut command) = (self.follower.log_time.after_millis(millis), Vec::new());
        if machine.dispensable_bytes() > 0 && self.requests.below(8) == 0 {
            machine.write_trim_command(machine.dispensable_bytes() / 2, &mut command);
        } else if machine.next_command_due().is_some_and(|due| due <= now) {
            machine.write_command(now, &mut command);
        }
        if !command.is_empty() {
            self.step(format!("leader {millis} {}", hex(&command)));
        }
        !command.is_empty()
    }

    fn open_session(&mut self) -> u64 {
        self.step("open 0".into());
        self.follower.newest_session()
    }

    fn commands(&mut self, millis: u64) {
        let count = 1 + self.requests.below(3);
        let commands: Vec<_> = (0..count).map(|_| self.requests.command(&self.follower)).collect();
        let words = commands.iter().map(|it| hex(it)).collect::<Vec<_>>().join(" ");
        loop {
            if self.sessions.is_empty() || self.requests.below(40) == 0 {
                let session = self.open_session();
                self.sessions.push((session, 1));
            }
            let at = self.requests.below(self.sessions.len() as u64) as usize;
            let (session, first) = self.sessions[at];
            let acked_below = first.saturating_sub(self.requests.pick(&[0, 0, 5]));
            let block = format!("{session} {first} {acked_below} {words}");
            self.step(format!("commands {millis} {block}"));
            if self.follower.replies[0].is_some() {
                self.sessions[at].1 += count;
                self.blocks.push(block);
                return self.requests.learn(&commands, &self.follower.replies);
            }
            self.sessions.clear();
        }
    }

    /// Makes a session cache more large replies than are free of charge, and returns it.
    fn cache_large_replies(&mut self) -> u64 {
        const QUEUES: u64 = 16;
        const MESSAGES: u64 = 128;
        self.step(format!("agree 1 {} {HOUR} {LARGE_STATE_BYTES}", self.level()));
        let (session, mut first) = (self.open_session(), 1);
        let (fill, receive, delete) = self.requests.fan_out(QUEUES, MESSAGES);
        let rounds = weight::LARGE_REPLY_BYTES_FREE / weight::REPLY_ITEM_BYTES / QUEUES / MESSAGES;
        let receives = std::iter::repeat_n(&receive, rounds as usize + 2);
        for block in [&fill].into_iter().chain(receives).chain([&delete]) {
            let words = block.iter().map(|it| hex(it)).collect::<Vec<_>>().join(" ");
            self.step(format!("commands 5 {session} {first} 1 {words}"));
            first += block.len();
        }
        self.step("restart".into());
        session
    }
}
