//! The steps of a recording. Bytes are in hex.
//!
//! | step | answer |
//! |---|---|
//! | `entry MILLIS` | the digest after the entry before, the next deadline, and the woken watches |
//! | `agree LEVEL`, and then `bound BYTES` for the state | nothing |
//! | `apply COMMAND`, `query QUERY` | the reply as a session remembers it, and as the client gets it if that differs |
//! | `relocate INDEX OFFSET MESSAGE` | whether the body was live |
//! | `snapshot` | the snapshot, from which the rest continues |

use engine::agreement::Agreement;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position, Term};
use engine::limits::Limits;
use engine::state_machine::{CommandContext, StateMachine};
use queues::{Queues, Reply};

pub(crate) const SEPARATOR: &str = " ->";

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn unhex(text: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("hex");
    (0..text.len()).step_by(2).map(byte).collect()
}

fn limits() -> Limits {
    Limits { dedup_window_millis: 4_000, remembered_ids_max: 40, ..Limits::default() }
}

pub(crate) struct Player {
    machine: Queues,
    agreement: Option<Agreement>,
    pub(crate) context: CommandContext,
    /// The last reply, as the client gets it.
    pub(crate) reply: Reply,
}

impl Player {
    pub(crate) fn new() -> Self {
        let log_time = Hlc::from_millis(1_000);
        let context = CommandContext { term: Term(1), index: LogIndex(0), log_time, offset: 0 };
        Self { machine: Queues::new(&limits()), agreement: None, context, reply: Reply::Configured }
    }

    /// Executes one step of a recording, and returns its output.
    pub(crate) fn play(&mut self, step: &str) -> String {
        let words: Vec<&str> = step.split(' ').collect();
        let number = |at: usize| words[at].parse::<u64>().expect("a number");
        let answer = match words[0] {
            "entry" => self.begin_entry(number(1)),
            "agree" => self.agree(number(1) as u16),
            "bound" => self.bound(number(1)),
            "apply" => self.apply(&unhex(words[1])),
            "query" => self.answer(self.machine.query(&unhex(words[1]))),
            "relocate" => {
                let from = Position { index: LogIndex(number(1)), offset: number(2) as u32 };
                self.relocate(from, &unhex(words[3]))
            }
            "snapshot" => self.snapshot(),
            other => panic!("no step is called {other}"),
        };
        self.machine.check_invariants();
        answer
    }

    fn begin_entry(&mut self, millis: u64) -> String {
        let (mut woken, deadline) = (Vec::new(), self.machine.next_deadline().map_or(0, |at| at.0));
        self.machine.take_woken(&mut woken);
        let answer = format!(" {:016x} {deadline:x} {}", self.machine.digest(), woken.len());
        let CommandContext { term, index, log_time, offset } = &mut self.context;
        (*index, *offset) = (index.next(), 40);
        (*term, *log_time) = (Term(1 + index.0 / 50), log_time.after_millis(millis).next());
        self.machine.advance(*index, *log_time);
        answer
    }

    fn agree(&mut self, level: u16) -> String {
        let agreement = self.agreement.insert(Agreement::newest(&limits()));
        agreement.level = level;
        self.machine.agree(self.context.index, agreement);
        String::new()
    }

    fn bound(&mut self, bytes: u64) -> String {
        let agreement = self.agreement.as_mut().expect("a level was agreed");
        agreement.state.bytes_max = bytes;
        self.machine.agree(self.context.index, agreement);
        String::new()
    }

    fn apply(&mut self, command: &[u8]) -> String {
        let reply = self.machine.apply(self.context, command);
        self.context.offset += 4 + command.len() as u32;
        self.answer(reply)
    }

    fn answer(&mut self, mut reply: Reply) -> String {
        let (mut remembered, mut told) = (Vec::new(), Vec::new());
        Queues::write_reply(&reply, &mut remembered);
        Queues::tell(&mut reply);
        Queues::write_reply(&reply, &mut told);
        self.reply = reply;
        match told == remembered {
            true => format!(" {}", hex(&told)),
            false => format!(" {} {}", hex(&remembered), hex(&told)),
        }
    }

    fn relocate(&mut self, from: Position, body: &[u8]) -> String {
        let is_live = self.machine.is_live(from, body);
        self.machine.relocate(from, self.context, body);
        self.context.offset += body.len() as u32;
        format!(" {is_live}")
    }

    fn snapshot(&mut self) -> String {
        let mut bytes = Vec::new();
        self.machine.snapshot(&mut bytes);
        self.machine = Queues::new(&limits());
        self.machine.restore(&bytes).expect("a snapshot restores");
        self.agreement.iter().for_each(|it| self.machine.agree(self.context.index, it));
        format!(" {}", hex(&bytes))
    }
}
