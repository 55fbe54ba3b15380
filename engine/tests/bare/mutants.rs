//! Variants of the guide's driver: with a mistake in the log store, or with a disk that works in the background.

use crate::driver::Node;
use engine::bare::ports::{Disk, Driver, Host, Input, Result};
use engine::bare::{Action, Config, Core, LogIndex, Membership, Message, Micros, NodeId};
use engine::bare::{Outcome, SnapshotRequest, Term, Token, Write};

pub(crate) const NO_LOG_SYNC: u8 = 0;
pub(crate) const NO_SYNC_BEFORE_RENAME: u8 = 1;
pub(crate) const NO_DIRECTORY_SYNC: u8 = 2;
pub(crate) const PANIC: u8 = 3;
pub(crate) const RETRIED_SYNC: u8 = 4;
pub(crate) const IGNORED_READ_ERROR: u8 = 5;
pub(crate) const SILENT_FAILURES: u8 = 6;

/// The guide's driver, on a host that makes one mistake.
pub(crate) struct Mutant<const MISTAKE: u8>(Node);

impl<const MISTAKE: u8> Driver for Mutant<MISTAKE> {
    fn start(config: &Config, now: Micros, host: &mut impl Host) -> Result<Self> {
        Node::start(config, now, &mut Careless(host, MISTAKE)).map(Self)
    }

    fn step(&mut self, now: Micros, inputs: Vec<Input>, host: &mut impl Host) -> Result {
        self.0.step(now, inputs, &mut Careless(host, MISTAKE))
    }

    fn next_deadline(&self) -> Micros {
        self.0.next_deadline()
    }

    fn leading_term(&self) -> Option<Term> {
        self.0.leading_term()
    }
}

struct Careless<'a, H>(&'a mut H, u8);

macro_rules! forward {
    ($($method:ident($($name:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        $(fn $method(&mut self, $($name: $type),*) $(-> $result)? { self.0.$method($($name),*) })*
    };
}

impl<H: Host> Disk for Careless<'_, H> {
    forward! {
        write(file: &str, offset: u64, bytes: &[u8]) -> Result;
        set_len(file: &str, len: u64) -> Result;
        rename(from: &str, to: &str) -> Result;
        remove(file: &str) -> Result;
    }

    fn read(&mut self, file: &str) -> Result<Vec<u8>> {
        let bytes = self.0.read(file);
        if self.1 == IGNORED_READ_ERROR { Ok(bytes.unwrap_or_default()) } else { bytes }
    }

    fn sync(&mut self, file: &str) -> Result {
        match (self.1, file) {
            (NO_LOG_SYNC, "raft.log") | (NO_SYNC_BEFORE_RENAME, "raft.log.new") => Ok(()),
            (PANIC, "raft.log") => panic!("cannot sync {file}"),
            (RETRIED_SYNC, _) => self.0.sync(file).or_else(|_| self.0.sync(file)),
            _ => self.0.sync(file),
        }
    }

    fn sync_directory(&mut self) -> Result {
        if self.1 == NO_DIRECTORY_SYNC { Ok(()) } else { self.0.sync_directory() }
    }
}

impl<H: Host> Host for Careless<'_, H> {
    forward! {
        send(to: NodeId, message: Vec<u8>);
        apply(command: &[u8], token: Option<Token>);
        snapshot() -> Vec<u8>;
        restore(snapshot: &[u8]) -> Result;
        answer(token: Token);
        set_members(index: LogIndex, members: &Membership);
    }

    fn fail(&mut self, token: Token, outcome: Outcome) {
        if self.1 != SILENT_FAILURES {
            self.0.fail(token, outcome);
        }
    }
}

/// A correct driver that takes every liberty: writes and snapshots finish late, and a step may stop after any action.
pub(crate) struct Leisurely {
    core: Core,
    log_bytes: u64,
    /// When it is done, and whether it replaces the log.
    write: Option<(Micros, bool, Write)>,
    snapshots: Vec<(Micros, SnapshotRequest, Vec<u8>)>,
    random: u64,
}

impl Leisurely {
    fn below(&mut self, end: u64) -> u64 {
        self.random = xxhash_rust::xxh3::xxh3_64(&self.random.to_le_bytes());
        self.random % end
    }

    fn finish_jobs(&mut self, now: Micros, host: &mut impl Host) -> Result {
        if let Some((_, is_replacing, write)) = self.write.take_if(|(at, ..)| *at <= now) {
            host.sync(if is_replacing { "new" } else { "log" })?;
            if is_replacing {
                host.rename("new", "log")?;
                host.sync_directory()?;
            }
            self.core.synced(now, write);
        }
        for (_, request, state) in self.snapshots.extract_if(.., |(at, ..)| *at <= now) {
            self.core.save_snapshot(request, state);
        }
        Ok(())
    }
}

impl Driver for Leisurely {
    fn start(config: &Config, now: Micros, host: &mut impl Host) -> Result<Self> {
        let stored = host.read("log")?;
        let random = xxhash_rust::xxh3::xxh3_64_with_seed(&stored, config.node.0);
        let core = Core::open(config, stored, now)?;
        Ok(Self { core, log_bytes: 0, write: None, snapshots: Vec::new(), random })
    }

    fn step(&mut self, now: Micros, inputs: Vec<Input>, host: &mut impl Host) -> Result {
        for input in inputs {
            let refused = match input {
                Input::Message(bytes) => {
                    self.core.receive(now, Message::decode(&bytes)?).map(|()| None)?
                }
                Input::Propose(token, command) => {
                    self.core.propose(token, &command).err().map(|_| token)
                }
                Input::Read(token) => self.core.read(token).err().map(|_| token),
                Input::Change(change) => self.core.change_members(now, &[change]).ok().and(None),
                Input::Transfer(_) => self.core.transfer(now, None).ok().and(None),
            };
            refused.into_iter().for_each(|token| host.fail(token, Outcome::NoEffect));
        }
        self.finish_jobs(now, host)?;
        if self.below(100) == 0 {
            self.core.compact();
        }
        while self.below(8) > 0 {
            let longest = if self.below(20) == 0 { 200_000 } else { 6_000 };
            let done_at = now + Micros(self.below(longest));
            match self.core.poll(now)? {
                None => break,
                Some(Action::Send(message)) => host.send(message.to(), message.encode()),
                Some(Action::Append(write)) => {
                    host.write("log", self.log_bytes, write.bytes())?;
                    self.log_bytes += write.bytes().len() as u64;
                    assert!(self.write.replace((done_at, false, write)).is_none());
                }
                Some(Action::Replace(write)) => {
                    host.set_len("new", 0)?;
                    host.write("new", 0, write.bytes())?;
                    self.log_bytes = write.bytes().len() as u64;
                    assert!(self.write.replace((done_at, true, write)).is_none());
                }
                Some(Action::Apply { command, token, .. }) => host.apply(command, token),
                Some(Action::Restore(snapshot)) => host.restore(snapshot)?,
                Some(Action::Snapshot(it)) => self.snapshots.push((done_at, it, host.snapshot())),
                Some(Action::Read(token)) => host.answer(token),
                Some(Action::Failed { token, outcome }) => host.fail(token, outcome),
                Some(Action::Members { index, members }) => host.set_members(index, members),
                Some(Action::TransferFailed(_)) => {}
            }
        }
        Ok(())
    }

    fn next_deadline(&self) -> Micros {
        let jobs = self.write.iter().map(|it| it.0).chain(self.snapshots.iter().map(|it| it.0));
        jobs.fold(self.core.next_deadline(), Micros::min)
    }

    fn leading_term(&self) -> Option<Term> {
        let status = self.core.status();
        status.is_leader.then_some(status.term)
    }
}
