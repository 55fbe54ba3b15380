//! One replica with its disk and clocks. Buffers the replica's effects until the caller performs them. Next:
//! `cluster`.

use super::disk::MemoryDisk;
use crate::api::{Request, Response, Token};
use crate::engine::Config;
use crate::ids::NodeId;
use crate::raft::Message;
use crate::replica::driver::{self, Input, Output};
use crate::replica::{Event, OpenError, Replica};
use crate::state_machine::StateMachine;
use crate::storage::disk::{Disk, Job};
use crate::time::{Micros, Now};
use crate::wire::peer::PeerMessage;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// A message between two members.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Packet {
    /// The sending member.
    pub from: NodeId,
    /// The receiving member.
    pub to: NodeId,
    /// The message to deliver.
    pub message: Message,
}

/// A replica, its disk and its clocks.
///
/// [`ask`](Self::ask), [`run`](Self::run) and [`wait`](Self::wait) go on until the replica is idle.
/// [`handle`](Self::handle), [`turn`](Self::turn) and [`complete`](Self::complete) are single steps, for callers that
/// control the order of events themselves. All lists are oldest first, and grow until the caller empties them.
#[derive(Debug)]
#[non_exhaustive]
pub struct Host<S: StateMachine, D = MemoryDisk> {
    /// The running replica.
    pub replica: Replica<S>,
    /// The replica's data directory.
    pub disk: D,
    /// The clock readings for the next step.
    pub now: Now,
    /// Whether the replica's invariants are checked after each step or turn. True by default; slow with a large state.
    pub checks_invariants: bool,
    /// Inputs that are queued for the replica's next event loop iteration.
    pub inbox: VecDeque<Input>,
    /// Disk jobs that are not performed yet.
    pub jobs: Vec<Job>,
    /// Messages to other members.
    pub sent: Vec<Packet>,
    /// Responses to clients.
    pub responses: Vec<(Token, Response<S::Reply>)>,
    /// The events that the replica reported.
    pub events: Vec<Event>,
    /// The outputs of [`handle`](Self::handle) that belong in none of the other lists, such as requests to time servers.
    pub other_outputs: Vec<Output<S::Reply>>,
}

impl<S: StateMachine, D: Disk> Host<S, D> {
    /// Starts a replica on a disk that is [`formatted`](super::formatted), or was used before.
    ///
    /// # Errors
    /// Those of [`Replica::open`].
    pub fn open(config: Config, machine: S, now: Now, mut disk: D) -> Result<Self, OpenError> {
        Ok(Self {
            replica: Replica::open(config, machine, now, &mut disk)?,
            disk,
            now,
            checks_invariants: true,
            inbox: VecDeque::new(),
            jobs: Vec::new(),
            sent: Vec::new(),
            responses: Vec::new(),
            events: Vec::new(),
            other_outputs: Vec::new(),
        })
    }

    /// Kills the replica and starts another on the same disk. Waiting inputs and jobs are dropped.
    ///
    /// # Errors
    /// Those of [`Replica::open`].
    pub fn restart(&mut self, config: Config, machine: S) -> Result<(), OpenError> {
        self.replica = Replica::open(config, machine, self.now, &mut self.disk)?;
        self.inbox.clear();
        self.jobs.clear();
        Ok(())
    }

    /// Submits a request, runs until the replica is idle, and takes the response if there is one by then.
    pub fn ask(&mut self, token: Token, request: Request) -> Option<Response<S::Reply>> {
        self.run(Input::Request { token, who: None, request });
        self.take_response(token)
    }

    /// Removes and returns the response to `token`, if there is one.
    pub fn take_response(&mut self, token: Token) -> Option<Response<S::Reply>> {
        let at = self.responses.iter().position(|(answered, _)| *answered == token)?;
        Some(self.responses.remove(at).1)
    }

    /// Moves the clocks forward in one jump, then runs until the replica is idle.
    pub fn wait(&mut self, span: Micros) {
        self.advance(span);
        self.run(Input::Turn);
    }

    /// Adds `input` to the inbox, and runs until the replica is idle. Each input gets its own turn; no time passes.
    pub fn run(&mut self, input: Input) {
        self.run_with(input, |_| {});
    }

    /// Like [`run`](Self::run). `after_turn` may inspect or remove the jobs of each turn before they are performed.
    pub fn run_with(&mut self, input: Input, mut after_turn: impl FnMut(&mut Self)) {
        self.inbox.push_back(input);
        while let Some(input) = self.inbox.pop_front() {
            self.step_all([input, Input::Turn]);
            after_turn(self);
            self.perform_jobs();
            if self.inbox.is_empty() && self.replica.next_deadline() == Some(Micros::ZERO) {
                self.inbox.push_back(Input::Turn);
            }
        }
    }

    /// Moves the clocks forward. The replica notices at its next step.
    pub fn advance(&mut self, span: Micros) {
        self.now.monotonic = self.now.monotonic + span;
        self.now.wall = self.now.wall + span;
        self.replica.note_time_skipped(self.now);
    }

    /// Passes one input to [`Replica::handle`], and collects the outputs.
    pub fn handle(&mut self, input: Input) {
        self.pass(input);
        self.check_invariants();
    }

    /// Like [`handle`](Self::handle), but a turn leaves the replica's time effects and
    /// state digest for the caller to take, as do those of [`turn`](Self::turn) and [`run`](Self::run).
    pub fn step(&mut self, input: Input) {
        self.step_all([input]);
    }

    /// Runs one event loop iteration: passes all queued inputs to the replica, followed by [`Input::Turn`].
    pub fn turn(&mut self) {
        let inbox = core::mem::take(&mut self.inbox);
        self.step_all(inbox.into_iter().chain([Input::Turn]));
    }

    /// Performs all pending disk jobs, and puts their results into the inbox.
    pub fn perform_jobs(&mut self) {
        let done = self.jobs.drain(..).map(|job| job.perform(&mut self.disk));
        self.inbox.extend(done.map(Input::Disk));
    }

    /// Performs the pending disk job at index `at`, and passes its result to the replica at once.
    ///
    /// # Panics
    /// If there is no such job.
    pub fn complete(&mut self, at: usize) {
        let done = self.jobs.remove(at).perform(&mut self.disk);
        self.handle(Input::Disk(done));
    }

    /// Calls a method of the replica that has effects, such as [`Replica::request_of`], and collects them.
    pub fn act(&mut self, act: impl FnOnce(&mut Replica<S>, Now, &mut Vec<Output<S::Reply>>)) {
        self.collect_effects_of(act);
        self.check_invariants();
    }

    fn step_all(&mut self, inputs: impl IntoIterator<Item = Input>) {
        for input in inputs {
            if matches!(input, Input::Turn) {
                // `Replica::handle` would take the time effects and the state digest.
                self.collect_effects_of(Replica::end_turn);
            } else {
                self.pass(input);
            }
        }
        self.check_invariants();
    }

    fn pass(&mut self, input: Input) {
        self.collect_effects_of(|replica, now, outputs| replica.handle(now, input, outputs));
    }

    fn collect_effects_of(
        &mut self,
        act: impl FnOnce(&mut Replica<S>, Now, &mut Vec<Output<S::Reply>>),
    ) {
        let mut effects = Vec::new();
        act(&mut self.replica, self.now, &mut effects);
        effects.into_iter().for_each(|effect| self.collect(effect));
    }

    fn collect(&mut self, output: Output<S::Reply>) {
        let from = self.replica.raft().node();
        match output {
            Output::Disk(job) => self.jobs.push(job),
            Output::Send {
                to,
                packet: driver::Packet { message: PeerMessage::Raft(message), .. },
            } => {
                self.sent.push(Packet { from, to, message });
            }
            Output::Respond { token, response } => self.responses.push((token, response)),
            Output::Event(event) => self.events.push(event),
            other => self.other_outputs.push(other),
        }
    }

    fn check_invariants(&self) {
        if self.checks_invariants {
            self.replica.check_invariants();
        }
    }
}
