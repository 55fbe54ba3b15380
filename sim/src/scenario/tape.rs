//! The tape of a run: a script of its random events, as text lines that can be read and edited.
//!
//! Defines the line formats and the recorder. With a tape, clients and the operator make exactly the listed requests,
//! and messages and disk jobs that are not listed behave normally. The seed still decides ordinary latencies and
//! pauses, and how far a killed process's disk jobs get. Unless a line fixes them, it also decides which unsynced
//! writes survive a power failure and where a disk is damaged. Each such decision has its own random stream, so
//! removing a line changes nothing else. Never runs anything.
//!
//! | line | what it says |
//! |---|---|
//! | `0.012000 c0 send q1 m0.3` | what a client asks, and when in seconds: message 3 of client 0 goes to queue 1 |
//! | `0.020000 c1 browse q1 5 stale n2` | a read at a given node: `from`, `here` (linearizably) or `stale` |
//! | `0.100000 transfer n2` | what the operator asks |
//! | `n1>n3 append 17 lost` | the 17th append from node 1 to node 3 is lost; or `late 300 us`, or comes `again` |
//! | `n1 life 2 job 17 stalls 12000 us` | a disk job takes longer |
//! | `n2 bit 1 strikes segment~1 byte 1200 bit 3` | the first bit flip on node 2 hits the second-newest segment |
//! | `n2 crash 3 after 2 leaves kept first=312 lost` | only unsynced write 1 and 312 bytes of write 2 survive the crash |
//!
//! A client's request is a [`ClientOperation`](crate::workload::ClientOperation). One that begins with `on q0` is an operation on that queue,
//! optionally `if-exists`, or `if-unchanged` since the client's last `describe`. Then may follow `once 3` for the id of
//! a call, `as-of 2` for two entries before the newest receipt that the client has seen, and `detailed`. Parts in
//! brackets may be left out:
//!
//! | after `on q0` | what it says |
//! |---|---|
//! | `send m0.3 [9 bytes] [wide] [after 5 ms] [group a] [key k for 50 ms] [priority 2] [ttl 50 ms] [and m0.4]` | `wide` adds many and long headers |
//! | `receive 3 [for 200 ms] [within 50 ms]` | a take or a lease, and how long to watch first |
//! | `settle acknowledge [and release after 0 ms] [and extend by 9 ms]` | one for each lease, the newest first; also `return`, `remove` and `hide for 9 ms` |
//! | `nack 2 after 0 ms reason 9` | the two newest leases, with a reason of 9 bytes |
//! | `create [grouped] [paused] [unused 300 ms] [copy-delay 5 ms] [expired-to q1] [abandon 300 ms] [backoff 5 ms to 40 ms] [limit 2 deliveries then q1 [and 50 ms]] [share 4000]` | likewise `update`, which may end with `no-share` |
//! | `redrive-message m0.3 [to q1]` | moves one message; `redrive-at` and `remove-at` also name the position in its receipt |
//! | `redrive [to q1] [rate 5]`, `cancel` | the rate is in messages a second |
//! | `purge`, `delete`, `describe`, `touch` | |
//!
//! A request that begins with `topic t0` is about that topic, and may have the same precondition and `once`. A
//! subscription is named by its target, and is the newest that the client knows.
//!
//! | after `topic t0` | what it says |
//! |---|---|
//! | `create [limit 20 messages]`, `delete` | likewise `update`; with a limit the topic retains |
//! | `subscribe q1 [match a.#] [where class is paid [and kind absent]] [any] [filter paid] [fallback q2] [wrapped] [outlives] [since start]` | also `begins pa` and `present`; the target may be `t1`; likewise `change`, without `since` |
//! | `isolate [off]` | whether a full subscriber misses its copies |
//! | `unsubscribe q1`, `seek q1 start [purge]` | or to `last 50 ms`, `now`, or the client's newest `receipt` or its `stamp` |
//! | `describe`, `subscriptions`, `sources`, `filters`, `browse`, `list`, `all-subscriptions` | reads; a publish chooses among the `filters` that its client has read |
//!
//! A transaction is `transact [once 3] [settle acknowledge [and return] [twice]] [send t0 m0.3 [and q1 m0.4]]`. It
//! settles the client's newest leases, and `twice` names the first again. A message may have a precondition before its
//! id, and after it the options of a send, then `subject a.b` and the header `class paid`.
//!
//! A damage line numbers the node's faults of that kind from 1, including those that were not carried out. If the byte
//! does not exist, nothing is damaged. In a power failure's line, `after` is the number of completed operations of the
//! running disk job (`after 2+0` for two jobs). `leaves` has a word for each unsynced operation: `kept`, `lost`,
//! `first=312`, or `sectors=0110` if only these sectors are written. The last word applies to all further operations.
//! [`shrink`](crate::shrink) adds both kinds of lines when it finishes; they do not count as events.
//!
//! Next: [`record`](crate::lockstep::record) makes a tape, [`shrink`](crate::shrink) shortens it.

pub(crate) mod ask;
mod crash;
mod damage;
mod message;
mod operation;
pub(crate) mod task;
pub(crate) mod topic_task;

pub use crash::Crash;
pub use damage::Damage;
pub use message::{Address, Kind, MessageDeliveryDelays, MessageFate, MessageName};
pub(crate) use operation::step_text;
pub use operation::{Operation, OperatorAction, ReadTarget, Stall, TimedAdminAction};

use crate::support::line_parser::lines;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex, PoisonError};

/// A script of a run's requests, message faults and disk faults; the timed faults are listed in the scenario.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Tape {
    /// The clients' requests, sorted by time.
    #[serde(with = "lines", skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<Operation>,
    /// The operator's requests, sorted by time.
    #[serde(with = "lines", skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "operator_actions", alias = "deeds")]
    pub deeds: Vec<TimedAdminAction>,
    /// Network messages that are lost, delayed or duplicated.
    #[serde(with = "lines", skip_serializing_if = "Vec::is_empty")]
    pub messages: Vec<MessageFate>,
    /// Disk jobs that stall.
    #[serde(with = "lines", skip_serializing_if = "Vec::is_empty")]
    pub stalls: Vec<Stall>,
    /// The places on disks that faults damage.
    #[serde(with = "lines", skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "corruptions", alias = "damages")]
    pub damages: Vec<Damage>,
    /// Which unsynced writes survive each power failure.
    #[serde(with = "lines", skip_serializing_if = "Vec::is_empty")]
    pub crashes: Vec<Crash>,
}

impl Tape {
    /// The number of events. Damage and crash lines only describe a fault, so they do not count.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.operations.len() + self.deeds.len() + self.messages.len() + self.stalls.len()
    }

    /// Whether the tape has no events.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Records a run's tape. The recording survives a panic of the run.
#[derive(Clone, Default, Debug)]
pub struct Recorder(Option<Arc<Mutex<Tape>>>);

impl Recorder {
    /// An active recorder; the default one records nothing.
    #[must_use]
    pub fn new() -> Self {
        Self(Some(Arc::default()))
    }

    /// Adds a line, if the recorder is active.
    pub fn note(&self, add: impl FnOnce(&mut Tape)) {
        if let Some(tape) = &self.0 {
            add(&mut tape.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }

    /// The tape recorded so far.
    #[must_use]
    pub fn tape(&self) -> Tape {
        let mut heard = Tape::default();
        self.note(|tape| heard = tape.clone());
        heard
    }
}
