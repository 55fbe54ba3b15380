//! Bugs planted in a key-value service. The simulator has to find each, and to say on one screen what it is.

use crate::simulated::{edit, seeds};
use crate::store::{self, Store};
use embed::{
    Caller, CommandContext, DiskMachine, Error, Hlc, Machine, Model, OnDisk, Records, Simulated,
    Simulation, Storage, StoreError, StoreFile, simulate,
};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::collections::{BTreeMap, HashSet};
use std::time::UNIX_EPOCH;

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    WrongComparison,
    ForgottenDeadline,
    SystemClock,
    UnsavedField,
    HashOrder,
    Panic,
    UnreadableReply,
    StaleDeadline,
}

thread_local! {
    /// A machine begins as its `Default`, so it cannot be given the bug. A simulation runs on its test's thread.
    static BUG: Cell<Option<Bug>> = const { Cell::new(None) };
}

fn has(bug: Bug) -> bool {
    BUG.get() == Some(bug)
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Put { key: u64, value: u64, ttl: Option<u64> },
    CompareAndSet { key: u64, expected: Option<u64>, value: u64 },
    Delete { key: u64 },
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Reply {
    /// The write has this revision.
    Done(u64),
    Value(Option<u64>),
    /// MessagePack has one nil for both `None`s.
    Conflict(Option<Option<u64>>),
}

#[derive(Default, Debug, Serialize, Deserialize)]
struct Service<const IS_OLDER: bool = false> {
    values: BTreeMap<u64, u64>,
    deadlines: BTreeMap<u64, u64>,
    revision: u64,
    #[serde(skip)]
    unsaved_revision: u64,
    deleted: HashSet<u64>,
    listed: Vec<u64>,
}

impl<const IS_OLDER: bool> Service<IS_OLDER> {
    fn write(&mut self, key: u64, value: Option<u64>, deadline: Option<u64>) -> Reply {
        match value {
            Some(value) => self.values.insert(key, value),
            None => self.values.remove(&key),
        };
        if !has(Bug::StaleDeadline) || value.is_some() {
            self.deadlines.remove(&key);
        }
        self.deadlines.extend(deadline.map(|at| (key, at)));
        let revision =
            if has(Bug::UnsavedField) { &mut self.unsaved_revision } else { &mut self.revision };
        *revision += 1;
        Reply::Done(*revision)
    }
}

impl<const IS_OLDER: bool> Machine for Service<IS_OLDER> {
    const NAME: &str = "service";
    type Command = Command;
    type Query = u64;
    type Reply = Reply;

    fn apply(&mut self, at: CommandContext, command: Command) -> Reply {
        let now = if has(Bug::SystemClock) {
            UNIX_EPOCH.elapsed().unwrap().as_micros() as u64
        } else {
            at.log_time.millis()
        };
        match command {
            Command::Put { key, value, ttl } => {
                self.write(key, Some(value), ttl.map(|ttl| now + ttl))
            }
            Command::CompareAndSet { key, expected, value } => match self.values.get(&key).copied()
            {
                found if found == expected || has(Bug::WrongComparison) && found.is_none() => {
                    self.write(key, Some(value), None)
                }
                found if has(Bug::UnreadableReply) => Reply::Conflict(Some(found)),
                found => Reply::Value(found),
            },
            // The build from before there was a `Delete` takes it for nothing.
            Command::Delete { .. } if IS_OLDER => Reply::Value(None),
            Command::Delete { key } => {
                assert!(!has(Bug::Panic) || self.values.contains_key(&key), "no such key");
                self.deleted.insert(key);
                if has(Bug::HashOrder) {
                    self.listed = self.deleted.iter().copied().collect();
                }
                self.write(key, None, None)
            }
        }
    }

    fn query(&self, key: u64) -> Reply {
        Reply::Value(self.values.get(&key).copied())
    }

    fn advance(&mut self, now: Hlc) {
        self.values.retain(|key, _| self.deadlines.get(key).is_none_or(|at| *at > now.millis()));
        self.deadlines.retain(|_, at| *at > now.millis());
    }

    fn next_deadline(&self) -> Option<Hlc> {
        self.deadlines
            .values()
            .min()
            .map(|at| Hlc::from_millis(*at))
            .filter(|_| !has(Bug::ForgottenDeadline))
    }
}

/// Each value with its deadline, and the number of writes.
#[derive(Default)]
struct Plain(BTreeMap<u64, (u64, u64)>, u64);

impl Plain {
    fn get(&self, now: Hlc, key: u64) -> Option<u64> {
        self.0.get(&key).filter(|(_, deadline)| *deadline > now.millis()).map(|(value, _)| *value)
    }
}

impl Model<Service> for Plain {
    fn apply(&mut self, at: CommandContext, command: Command) -> Reply {
        match command {
            Command::Put { key, value, ttl } => {
                self.0.insert(key, (value, ttl.map_or(u64::MAX, |ttl| at.log_time.millis() + ttl)))
            }
            Command::CompareAndSet { key, expected, .. }
                if self.get(at.log_time, key) != expected =>
            {
                return Reply::Value(self.get(at.log_time, key));
            }
            Command::CompareAndSet { key, value, .. } => self.0.insert(key, (value, u64::MAX)),
            Command::Delete { key } => self.0.remove(&key),
        };
        self.1 += 1;
        Reply::Done(self.1)
    }

    fn query(&self, now: Hlc, key: u64) -> Reply {
        Reply::Value(self.get(now, key))
    }
}

async fn client(caller: Caller<Service>) -> Result<(), Error> {
    let (key, value) = (caller.below(4), caller.below(100));
    let Reply::Value(expected) = caller.query(key).await? else { panic!("no value") };
    let command = match caller.below(4) {
        0 => Command::Put {
            key,
            value,
            ttl: (caller.below(2) == 0).then(|| 1 + caller.below(1_000)),
        },
        1 => Command::Delete { key },
        _ => Command::CompareAndSet { key, expected, value },
    };
    caller.command(command).await.map(drop)
}

fn service(bug: Option<Bug>) -> Simulation<Service> {
    BUG.set(bug);
    simulate().clients(3, client).invariant(|it| {
        assert!(
            it.deadlines.keys().all(|key| it.values.contains_key(key)),
            "a deadline without a value"
        );
    })
}

/// Checks that a bug is found within 200 seeds, with a short report that has all these `words`. Returns the report.
fn is_found<M: Simulated>(simulation: Simulation<M>, words: &[&str]) -> String {
    is_found_from(0, simulation, words)
}

fn is_found_from<M: Simulated>(
    first_seed: u64,
    simulation: Simulation<M>,
    words: &[&str],
) -> String {
    let report = simulation.find_failure(first_seed..200).expect("the bug is found").report;
    println!("{report}");
    assert!(
        report.lines().count() <= 50 && words.iter().all(|word| report.contains(word)),
        "not {words:?} in 50 lines"
    );
    report
}

#[test]
fn without_a_bug_nothing_is_found() {
    service(None).model(Plain::default).upgraded_from::<Service>().seeds(seeds(40));
}

#[test]
fn a_wrong_compare_and_set_with_the_same_report_each_time() {
    // The bug needs a race. In an earlier seed only two pauses bring that about, so they cannot be shrunk away.
    let found = || {
        is_found_from(
            9,
            service(Some(Bug::WrongComparison)).model(Plain::default),
            &["`CompareAndSet {", "model: Value(None)", "0 fault(s)"],
        )
    };
    // The states have a `HashSet`, which is printed in any order.
    let story = || found().split_once("shrunk from").unwrap().1.to_owned();
    assert_eq!(story(), story());
}

#[test]
fn a_forgotten_deadline() {
    is_found(
        service(Some(Bug::ForgottenDeadline)),
        &["`next_deadline` had not announced it", "ttl: Some("],
    );
    service(Some(Bug::ForgottenDeadline)).without_deadline_check().seeds(0..2);
}

#[test]
fn the_system_clock() {
    is_found(
        service(Some(Bug::SystemClock)),
        &["after `Put {", "deadlines: {", "the system's clock"],
    );
}

#[test]
fn a_field_that_the_snapshot_lacks() {
    is_found(
        service(Some(Bug::UnsavedField)),
        &["was restored from the snapshot of entry", "has lost something", "unsaved_revision: 0"],
    );
}

#[test]
fn the_order_of_a_hash_set() {
    is_found(service(Some(Bug::HashOrder)), &["listed: [", "`HashSet`", "Delete {"]);
}

#[test]
fn an_old_build() {
    is_found(
        service(None).upgraded_from::<Service<true>>(),
        &["`Delete {", "runs the older build", "`version_of`"],
    );
}

#[test]
fn a_panic() {
    is_found(
        service(Some(Bug::Panic)),
        &["`Delete {", "planted.rs", "no such key", "to 2 call(s) and 0 fault(s) on 1 node(s)"],
    );
}

#[test]
fn a_reply_that_is_read_back_wrongly() {
    is_found(
        service(Some(Bug::UnreadableReply)),
        &["`CompareAndSet {", "written: Conflict(Some(None))", "read: Conflict(None)"],
    );
}

#[test]
fn a_broken_invariant() {
    is_found(service(Some(Bug::StaleDeadline)), &["`Delete {", "a deadline without a value"]);
}

#[test]
fn a_client_that_is_told_what_it_does_not_expect() {
    BUG.set(None);
    let naive = async |caller: Caller<Service>| {
        caller.command(Command::Put { key: 0, value: caller.id(), ttl: None }).await?;
        assert_eq!(caller.query(0).await?, Reply::Value(Some(caller.id())), "another has written");
        Ok(())
    };
    is_found(simulate().clients(2, naive), &["another has written", "query 0 -> Value(Some("]);
}

/// A state in memory is restored by serde, which cannot merge; a store can.
struct Merging(Store);

impl DiskMachine for Merging {
    const NAME: &str = "merging";
    type Command = store::Command;
    type Query = String;
    type Reply = Option<String>;
    type Record = (String, String);

    fn clear(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    fn open(storage: Storage) -> Result<Self, StoreError> {
        Store::open(storage).map(Self)
    }

    fn apply(
        &mut self,
        at: CommandContext,
        command: store::Command,
    ) -> Result<Option<String>, StoreError> {
        self.0.apply(at, command)
    }

    fn query(&self, key: String) -> Result<Option<String>, StoreError> {
        self.0.query(key)
    }

    fn checkpoint(&mut self, mark: &[u8]) -> Result<(), StoreError> {
        self.0.checkpoint(mark)
    }

    fn mark(&self) -> Result<Vec<u8>, StoreError> {
        self.0.mark()
    }

    fn snapshot(&self) -> Result<Records<(String, String)>, StoreError> {
        self.0.snapshot()
    }

    fn restore(&mut self, record: (String, String)) -> Result<(), StoreError> {
        self.0.restore(record)
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_restore_that_merges() {
    is_found(
        simulate().clients(2, edit::<Merging>),
        &["was restored from the snapshot of entry", "`clear` must remove"],
    );
}

/// A count on one page of its file, and the mark on the next: the power can fail between them.
struct Torn(StoreFile, u64);

const MARK_AT: u64 = 4_096;

fn number_at(file: &StoreFile, offset: u64) -> std::io::Result<u64> {
    let mut bytes = [0; 8];
    file.read_at(offset, &mut bytes).map(|()| u64::from_le_bytes(bytes))
}

impl DiskMachine for Torn {
    const NAME: &str = "torn";
    type Command = ();
    type Query = ();
    type Reply = u64;
    type Record = u64;

    fn checkpoint(&mut self, mark: &[u8]) -> Result<(), StoreError> {
        self.0.write_at(0, &self.1.to_le_bytes())?;
        self.0.write_at(MARK_AT, &[&(mark.len() as u64).to_le_bytes(), mark].concat())?;
        Ok(self.0.sync()?)
    }

    fn open(storage: Storage) -> Result<Self, StoreError> {
        let file = storage.file()?;
        file.set_size(4 * MARK_AT)?;
        Ok(Self(file.clone(), number_at(&file, 0)?))
    }

    fn apply(&mut self, _: CommandContext, (): ()) -> Result<u64, StoreError> {
        self.1 += 1;
        Ok(self.1)
    }

    fn query(&self, (): ()) -> Result<u64, StoreError> {
        Ok(self.1)
    }

    fn mark(&self) -> Result<Vec<u8>, StoreError> {
        let mut mark = vec![0; number_at(&self.0, MARK_AT)? as usize];
        self.0.read_at(MARK_AT + 8, &mut mark)?;
        Ok(mark)
    }

    fn snapshot(&self) -> Result<Records<u64>, StoreError> {
        Ok(Box::new(std::iter::once(Ok(self.1))))
    }

    fn clear(&mut self) -> Result<(), StoreError> {
        self.restore(0)
    }

    fn restore(&mut self, count: u64) -> Result<(), StoreError> {
        self.1 = count;
        Ok(())
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_checkpoint_that_is_not_atomic() {
    let count = async |caller: Caller<OnDisk<Torn>>| caller.command(()).await.map(drop);
    is_found(
        simulate().clients(2, count),
        &["has reopened its store at the checkpoint of entry", "loses power while its store syncs"],
    );
}
