//! The steps of a recorded log. Bytes are in hex. An entry's timestamp is `MILLIS` after that of the entry before.
//!
//! | step | entry |
//! |---|---|
//! | `open MILLIS`, `close MILLIS SESSION` | opens or closes a session |
//! | `commands MILLIS SESSION SEQUENCE ACKED_BELOW COMMAND...` | one block of commands |
//! | `tick MILLIS` | only advances log time |
//! | `elect MILLIS`, `stall MILLIS` | the no-op that marks an outage, in a new term or in the same |
//! | `step MILLIS AHEAD_MILLIS`, `restored MILLIS`, `release MILLIS`, `keep MILLIS` | a change of log time |
//! | `leader MILLIS COMMAND` | ticks of schedules, or a disk budget for dropped messages |
//! | `agree MILLIS LEVEL WINDOW_MILLIS STATE_BYTES` | the feature level, the dedup window and the limit on the state |
//! | `users MILLIS` | a change of permissions |
//!
//! An entry's answer has the queues' digest, their next deadline, the state's accounted bytes, the checksum of the
//! engine's whole snapshot, and the cached reply to each command. A long reply is given as `#` and its checksum.
//!
//! | other step | answer |
//! |---|---|
//! | `query QUERY` | the reply |
//! | `restart` | nothing; the rest continues from a snapshot |
//! | `snapshot` | the engine's snapshot |

use crate::recordings::replay::{hex, unhex};
use engine::agreement::{LEVEL_IDEMPOTENT_CALLS, LEVEL_MIN};
use engine::engine::{Config, Effect, Engine, Input};
use engine::hlc::Hlc;
use engine::ids::{ClusterId, GroupId, LogIndex, LogPosition, NodeId, Sequence, SessionId, Term};
use engine::limits::usage::Pool;
use engine::limits::{self, Limits};
use engine::raft::{Body, HardState, Membership, Message, Recovered, Snapshot};
use engine::record::{EntryKind, RecordBuilder};
use engine::session::block::BlockBuilder;
use engine::session::{Sessions, Verdict};
use engine::state_machine::StateMachine;
use engine::time::{Micros, Now};
use queues::{Queues, Reply};
use std::collections::VecDeque;

/// 2023-11-14, a Tuesday.
const START_MILLIS: u64 = 1_700_000_000_000;
const LEADER: NodeId = NodeId(2);
const REMEMBERED_IDS_MAX: u64 = 60;
const SESSIONS_MAX: u64 = 4;
const REPLY_BYTES_SHOWN_MAX: usize = 100;

pub(crate) struct Follower {
    pub(super) engine: Engine<Queues>,
    pub(super) last: LogPosition,
    pub(super) log_time: Hlc,
    /// The replies of the last entry; `None` for a command that its session refused.
    pub(super) replies: Vec<Option<Reply>>,
    /// As of the last entry.
    snapshot: Option<Snapshot>,
}

impl Follower {
    pub(crate) fn new() -> Self {
        let (last, log_time) = (LogPosition::default(), Hlc::from_millis(START_MILLIS));
        let engine = start(&Recovered::default());
        Self { engine, last, log_time, replies: Vec::new(), snapshot: None }
    }

    /// Executes one step of a recording, and returns its answer.
    pub(crate) fn play(&mut self, step: &str) -> String {
        let words: Vec<&str> = step.split(' ').collect();
        let number = |at: usize| words[at].parse::<u64>().expect("a number");
        // All control entries have this kind, and begin with a tag.
        let control = |numbers: &[u64]| (EntryKind::Control, varints(numbers));
        let (kind, payload) = match words[0] {
            "query" => return self.show(&self.engine.machine().query(&unhex(words[1]))),
            "restart" => return self.restart(),
            "snapshot" => return format!(" {}", hex(&self.snapshot().bytes)),
            "open" => block(&BlockBuilder::open_session()),
            "close" => block(&BlockBuilder::close_session(SessionId(number(2)))),
            "commands" => return self.commands([1, 2, 3, 4].map(number), &words[5..]),
            "tick" => (EntryKind::Tick, Vec::new()),
            "stall" => (EntryKind::Noop, Vec::new()),
            "elect" => {
                self.last.term = self.last.term.next();
                (EntryKind::Noop, Vec::new())
            }
            "step" => control(&[6, 0, number(2)]),
            "restored" => control(&[6, 1]),
            "release" => control(&[6, 2]),
            "keep" => control(&[6, 3]),
            "leader" => (EntryKind::Control, [vec![7], unhex(words[2])].concat()),
            "agree" => control(&self.agreement(number(2), number(3), number(4))),
            "users" => control(&[4, 1, 9]),
            other => panic!("no step is called {other}"),
        };
        self.append(number(1), kind, payload)
    }

    fn agreement(&self, level: u64, window_millis: u64, state_bytes: u64) -> Vec<u64> {
        assert!(level > LEVEL_MIN.into(), "level 1 has no agreement");
        let old = self.engine.agreement();
        let since = if level == u64::from(old.level) { old.since } else { self.last.index.next() };
        let mut all = vec![2, level, since.0, window_millis, SESSIONS_MAX, REMEMBERED_IDS_MAX, 200];
        if level >= LEVEL_IDEMPOTENT_CALLS.into() {
            all.extend([state_bytes, 1, 1]);
        }
        all
    }

    fn commands(&mut self, [millis, session, first, acked]: [u64; 4], all: &[&str]) -> String {
        let session = SessionId(session);
        let mut builder = BlockBuilder::commands(session, Sequence(first), Sequence(acked));
        all.iter().for_each(|command| builder.push(&unhex(command)));
        let (kind, payload) = block(&builder.finish());
        let mut answer = self.append(millis, kind, payload);
        let sessions = sessions_in(&self.snapshot().bytes);
        for sequence in (first..).take(all.len()) {
            let (text, reply) = match sessions.check(session, Sequence(sequence)) {
                Verdict::Replay(reply) => (self.show(&reply), Some(reply)),
                Verdict::Apply | Verdict::Refuse(_) => (" none".into(), None),
            };
            answer += &text;
            self.replies.push(reply);
        }
        answer
    }

    fn append(&mut self, millis: u64, kind: EntryKind, payload: Vec<u8>) -> String {
        let previous = LogPosition { index: self.last.index, term: self.term_of_last_entry() };
        let LogPosition { index, term } = &mut self.last;
        (*index, self.log_time) = (index.next(), self.log_time.after_millis(millis).next());
        let (index, term, mut builder) = (*index, *term, RecordBuilder::default());
        builder.payload_mut().extend(payload);
        let seed = self.engine.checksum_seed();
        let records = vec![builder.seal(seed, GroupId(0), index, term, self.log_time, kind)];
        let body = Body::Append { previous, commit: index, round: 0, records };
        self.replies.clear();
        self.handle(Input::Peer { from: LEADER, message: Message { term, body } });
        self.take_snapshot(index);
        self.engine.check_invariants();
        let machine = self.engine.machine();
        machine.check_invariants();
        let (digest, deadline) = (machine.digest(), machine.next_deadline().map_or(0, |at| at.0));
        let checksum = self.snapshot().meta.checksum;
        format!(" {digest:x} {deadline:x} {} {checksum:x}", self.state_bytes())
    }

    pub(super) fn newest_session(&self) -> u64 {
        sessions_in(&self.snapshot().bytes).open(Hlc::ZERO).0 - 1
    }

    pub(super) fn state_bytes(&self) -> u64 {
        let pools = self.engine.usage().pools;
        pools.iter().find(|it| it.pool == Pool::State).map_or(0, |it| it.used)
    }

    fn term_of_last_entry(&self) -> Term {
        self.snapshot.as_ref().map_or(Term::ZERO, |it| it.meta.last.term)
    }

    /// Runs the engine until it has applied the entry, and saved a snapshot with it.
    fn take_snapshot(&mut self, index: LogIndex) {
        // The one input that makes a follower take a snapshot at once.
        self.handle(Input::SnapshotDamaged(index));
        for _ in 0..10_000 {
            assert_eq!(self.engine.failure(), None);
            if self.snapshot.as_ref().is_some_and(|it| it.meta.last.index == index) {
                return;
            }
            self.handle(Input::Turn);
        }
        panic!("no snapshot of entry {index}: {:?}", self.engine.status());
    }

    /// The monotonic clock stands still, so the follower never campaigns.
    fn handle(&mut self, input: Input) {
        let now = Now { wall: Micros::from_millis(self.log_time.millis()), ..Now::default() };
        let (mut inputs, mut effects) = (VecDeque::from([input]), Vec::new());
        while let Some(input) = inputs.pop_front() {
            self.engine.step(now, input, &mut effects);
            for effect in effects.drain(..) {
                if let Effect::Persist(persist) = effect {
                    inputs.push_back(Input::Persisted(persist.io));
                } else if let Effect::SaveSnapshot(snapshot) = effect {
                    inputs.push_back(Input::SnapshotSaved(snapshot.meta.last.index));
                    self.snapshot = Some(*snapshot);
                }
            }
        }
    }

    fn snapshot(&self) -> &Snapshot {
        self.snapshot.as_ref().expect("a log begins with an entry")
    }

    fn restart(&mut self) -> String {
        let LogPosition { index, term } = self.last;
        self.engine = start(&Recovered {
            hard_state: HardState { term, voted_for: None, commit: index },
            snapshot: self.snapshot.clone(),
            base: self.last,
            term_runs: vec![(index, term)],
            last_index: index,
            last_stamp: self.log_time,
            ..Recovered::default()
        });
        String::new()
    }

    fn show(&self, reply: &Reply) -> String {
        let mut bytes = Vec::new();
        Queues::write_reply(reply, &mut bytes);
        match bytes.len() {
            ..=REPLY_BYTES_SHOWN_MAX => format!(" {}", hex(&bytes)),
            _ => format!(" #{:x}", self.engine.checksum_seed().checksum(&bytes)),
        }
    }
}

fn start(recovered: &Recovered) -> Engine<Queues> {
    let limits = Limits {
        dedup_window_millis: 4_000,
        remembered_ids_max: REMEMBERED_IDS_MAX,
        ..Limits::default()
    };
    let machine = Queues::new(&limits);
    let config = Config {
        cluster: ClusterId([1; 16]),
        group: GroupId(0),
        node: NodeId(1),
        founding: Membership::new(vec![NodeId(1), LEADER, NodeId(3)]),
        election_timeout: limits::ELECTION_TIMEOUT_DEFAULT,
        heartbeat_interval: limits::HEARTBEAT_INTERVAL_DEFAULT,
        priority: 0,
        lease_drift_ppm: None,
        limits,
        seed: 1,
    };
    Engine::new(config, machine, recovered, Now::default()).expect("a snapshot restores")
}

/// An entry with one block.
fn block(bytes: &[u8]) -> (EntryKind, Vec<u8>) {
    (EntryKind::Commands, [&(bytes.len() as u32).to_le_bytes(), bytes].concat())
}

/// Numbers in bincode's encoding, which is that of control entries.
fn varints(numbers: &[u64]) -> Vec<u8> {
    let varint = |number: &u64| match *number {
        ..251 => vec![*number as u8],
        251..0x1_0000 => [&[251], &number.to_le_bytes()[..2]].concat(),
        0x1_0000..0x1_0000_0000 => [&[252], &number.to_le_bytes()[..4]].concat(),
        _ => [&[253], &number.to_le_bytes()[..]].concat(),
    };
    numbers.iter().flat_map(varint).collect()
}

/// A snapshot ends with the agreement, the sessions, and the length of both. The agreement's own length is not stored.
fn sessions_in(snapshot: &[u8]) -> Sessions<Reply> {
    let (rest, len) = snapshot.split_last_chunk().expect("a length");
    let mut starts = rest.len() - u64::from_le_bytes(*len) as usize..rest.len();
    let restore = |at| Sessions::restore(&Limits::default(), &rest[at..], Queues::read_reply).ok();
    starts.find_map(restore).expect("a snapshot has sessions")
}
