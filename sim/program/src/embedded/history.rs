//! The history of a map's clients. `porcupine-rs` checks that it is linearizable, against a model that shares no code with
//! the map; the watches are compared with the same history.

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The value and revision of each key. No value is written twice.
pub type Entries = BTreeMap<u8, (u64, u64)>;

#[derive(Clone, Debug)]
pub struct Write {
    /// The revisions that keys must have.
    pub when: Vec<(u8, Option<u64>)>,
    /// New values and removals, of different keys. The first is a value.
    pub then: Vec<(u8, Option<u64>)>,
}

#[derive(Clone, Debug)]
pub enum Call {
    Get(u8, Option<(u64, u64)>),
    Scan(Entries, u64),
    /// With its revision, or `None` if a condition has failed.
    Write(Write, Option<u64>),
    /// A write without an answer, and the revisions that it may have.
    Unanswered(Write, Arc<BTreeSet<u64>>),
    /// Follows all answers. The writes that never took effect are placed after it.
    End,
}

#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
struct Map {
    entries: Entries,
    revision: u64,
    has_ended: bool,
}

impl Map {
    fn write(&mut self, write: &Write) -> Option<u64> {
        write
            .when
            .iter()
            .all(|(key, revision)| self.entries.get(key).map(|it| it.1) == *revision)
            .then(|| {
                self.revision += 1;
                write
                    .then
                    .iter()
                    .for_each(|(key, value)| set(&mut self.entries, *key, *value, self.revision));
                self.revision
            })
    }
}

fn set(entries: &mut Entries, key: u8, value: Option<u64>, revision: u64) {
    entries.remove(&key);
    entries.extend(value.map(|value| (key, (value, revision))));
}

impl Model for Map {
    type State = Self;
    type Op = Call;
    type Metadata = ();

    fn init() -> Self {
        Self::default()
    }

    fn step(map: &Self, call: &Call) -> (bool, Self) {
        let mut map = map.clone();
        let is_legal = match call {
            Call::Get(key, entry) => map.entries.get(key) == entry.as_ref(),
            Call::Scan(entries, revision) => (&map.entries, map.revision) == (entries, *revision),
            Call::Write(write, revision) => map.write(write) == *revision,
            Call::Unanswered(write, possible) => {
                map.has_ended || map.write(write).is_some_and(|it| possible.contains(&it))
            }
            Call::End => !std::mem::replace(&mut map.has_ended, true),
        };
        (is_legal, map)
    }
}

/// One batch of a watch: it claims to have all changes to `keys` after one revision and up to another.
#[derive(Clone, Debug)]
pub struct Watched {
    pub keys: Range<u8>,
    pub before: Entries,
    pub after: u64,
    pub up_to: u64,
    /// Revision, key and value.
    pub changes: Vec<(u64, u8, Option<u64>)>,
}

impl Watched {
    pub fn entries_at(&self, revision: u64) -> Entries {
        let mut entries = self.before.clone();
        let changes = self.changes.iter().filter(|it| it.0 <= revision);
        changes.for_each(|(revision, key, value)| set(&mut entries, *key, *value, *revision));
        entries
    }

    fn agrees_with(&self, call: &Call) -> bool {
        let covers = |revision: &u64| self.after < *revision && *revision <= self.up_to;
        match call {
            Call::Scan(entries, revision) if covers(revision) => {
                entries.range(self.keys.clone()).eq(&self.entries_at(*revision))
            }
            Call::Write(write, Some(revision)) if covers(revision) => {
                let before = self.entries_at(revision - 1);
                let due = write.then.iter().filter(|(key, value)| {
                    self.keys.contains(key) && (value.is_some() || before.contains_key(key))
                });
                due.copied().eq(self
                    .changes
                    .iter()
                    .filter(|it| it.0 == *revision)
                    .map(|it| (it.1, it.2)))
            }
            Call::End => {
                self.changes.is_sorted_by_key(|it| it.0)
                    && self.changes.iter().all(|it| covers(&it.0))
            }
            _ => true,
        }
    }
}

#[derive(Default)]
struct Log {
    clock: i64,
    /// By the time of the call, with the time of the answer.
    calls: BTreeMap<i64, (Call, i64)>,
    watched: Vec<Watched>,
}

#[derive(Clone, Default)]
pub struct History(Arc<Mutex<Log>>);

impl History {
    fn log(&self) -> MutexGuard<'_, Log> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }

    /// A logical time that never repeats.
    pub fn now(&self) -> i64 {
        let mut log = self.log();
        log.clock += 1;
        log.clock
    }

    /// Records a write before it is sent, since its process may be killed.
    pub fn begin(&self, called_at: i64, write: &Write) {
        self.log()
            .calls
            .insert(called_at, (Call::Unanswered(write.clone(), Arc::default()), i64::MAX));
    }

    pub fn cancel(&self, called_at: i64) {
        self.log().calls.remove(&called_at);
    }

    pub fn answer(&self, called_at: i64, call: Call) {
        let now = self.now();
        self.log().calls.insert(called_at, (call, now));
    }

    pub fn watch(&self, batch: Watched) {
        self.log().watched.push(batch);
    }

    /// Returns the numbers of calls and of watched changes.
    pub fn check(&self) -> Result<(usize, usize), String> {
        self.answer(self.now(), Call::End);
        let Log { calls, watched, .. } = std::mem::take(&mut *self.log());
        for (call, _) in calls.values() {
            if let Some(batch) = watched.iter().find(|batch| !batch.agrees_with(call)) {
                return Err(format!("a watch contradicts {call:?}: {batch:?}"));
            }
        }
        let revisions = Revisions::of(calls.values().map(|it| &it.0), &watched);
        // Writes beyond the highest revision seen multiply the search, and are rarely needed to explain an answer.
        let mut verdict = CheckResult::Unknown;
        for beyond in [0, 2, calls.len() as u64] {
            let operations = Vec::from_iter(calls.iter().map(|(&call_time, (op, return_time))| {
                let (mut op, return_time) = (op.clone(), *return_time);
                if let Call::Unanswered(write, possible) = &mut op {
                    *possible = Arc::new(revisions.possible_for(write, beyond));
                }
                Operation::<Map> { client_id: None, call_time, return_time, op, metadata: None }
            }));
            verdict = check_operations_timeout(&operations, Duration::from_secs(120));
            match verdict {
                CheckResult::Ok => {
                    return Ok((calls.len(), watched.iter().map(|it| it.changes.len()).sum()));
                }
                CheckResult::Illegal => {}
                CheckResult::Unknown => break,
            }
        }
        Err(format!("porcupine's verdict on {} calls is {verdict:?}", calls.len()))
    }
}

/// What the answers reveal about revisions. It limits the search for the places of unanswered writes.
#[derive(Default)]
struct Revisions {
    /// The revision of each value that was read or watched.
    of_value: BTreeMap<u64, u64>,
    /// Those of answered writes, and of the values seen.
    taken: BTreeSet<u64>,
    /// The highest in any answer.
    highest: u64,
}

impl Revisions {
    fn of<'a>(calls: impl Iterator<Item = &'a Call>, watched: &[Watched]) -> Self {
        let mut all = Self::default();
        for call in calls {
            match call {
                Call::Get(_, entry) => all.of_value.extend(*entry),
                Call::Scan(entries, revision) => {
                    all.of_value.extend(entries.values().copied());
                    all.highest = all.highest.max(*revision);
                }
                Call::Write(_, revision) => all.taken.extend(*revision),
                Call::Unanswered(..) | Call::End => {}
            }
        }
        all.highest = all.of_value.values().chain(&all.taken).copied().fold(all.highest, u64::max);
        let changes = watched.iter().flat_map(|it| &it.changes);
        all.of_value.extend(changes.filter_map(|&(revision, _, value)| Some((value?, revision))));
        all.taken.extend(all.of_value.values());
        all
    }

    /// The revisions that an unanswered write may have, up to `beyond` the highest.
    fn possible_for(&self, write: &Write, beyond: u64) -> BTreeSet<u64> {
        let seen = write.then[0].1.and_then(|value| self.of_value.get(&value));
        let is_possible = |it: &u64| seen.map_or(!self.taken.contains(it), |seen| seen == it);
        (1..=self.highest + beyond).filter(is_possible).collect()
    }
}
