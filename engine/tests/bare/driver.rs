use alloc::vec::Vec;
use engine::bare::ports::{Driver, Host, Input, Result};
use engine::bare::{Action, Config, Core, Message, Micros, Outcome, Term};

const LOG: &str = "raft.log";
const NEW_LOG: &str = "raft.log.new";

/// One member of a Raft group, with its log in one file.
pub struct Node {
    core: Core,
    log_bytes: u64,
}

impl Driver for Node {
    fn start(config: &Config, now: Micros, host: &mut impl Host) -> Result<Self> {
        // The first write of every start is a `Replace`, which sets `log_bytes`.
        Ok(Self { core: Core::open(config, host.read(LOG)?, now)?, log_bytes: 0 })
    }

    fn step(&mut self, now: Micros, inputs: Vec<Input>, host: &mut impl Host) -> Result {
        // All inputs first, so that they share one log entry and one sync.
        for input in inputs {
            self.take(now, input, host);
        }
        while let Some(action) = self.core.poll(now)? {
            match action {
                Action::Send(message) => host.send(message.to(), message.encode()),
                Action::Append(write) => {
                    host.write(LOG, self.log_bytes, write.bytes())?;
                    host.sync(LOG)?;
                    self.log_bytes += write.bytes().len() as u64;
                    self.core.synced(now, write);
                }
                Action::Replace(write) => {
                    host.set_len(NEW_LOG, 0)?;
                    host.write(NEW_LOG, 0, write.bytes())?;
                    host.sync(NEW_LOG)?;
                    host.rename(NEW_LOG, LOG)?;
                    host.sync_directory()?;
                    self.log_bytes = write.bytes().len() as u64;
                    self.core.synced(now, write);
                }
                Action::Apply { command, token, .. } => host.apply(command, token),
                Action::Restore(snapshot) => host.restore(snapshot)?,
                Action::Snapshot(request) => self.core.save_snapshot(request, host.snapshot()),
                Action::Read(token) => host.answer(token),
                Action::Failed { token, outcome } => host.fail(token, outcome),
                Action::Members { index, members } => host.set_members(index, members),
                Action::TransferFailed(_) => {} // This member still leads.
            }
        }
        Ok(())
    }

    fn next_deadline(&self) -> Micros {
        self.core.next_deadline()
    }

    fn leading_term(&self) -> Option<Term> {
        let status = self.core.status();
        status.is_leader.then_some(status.term)
    }
}

impl Node {
    /// An error here leaves the core as it was. Log it, or pass it on to the client.
    fn take(&mut self, now: Micros, input: Input, host: &mut impl Host) {
        match input {
            Input::Message(bytes) => {
                if let Ok(message) = Message::decode(&bytes) {
                    _ = self.core.receive(now, message);
                }
            }
            Input::Propose(token, command) => {
                if self.core.propose(token, &command).is_err() {
                    host.fail(token, Outcome::NoEffect);
                }
            }
            Input::Read(token) => {
                if self.core.read(token).is_err() {
                    host.fail(token, Outcome::NoEffect);
                }
            }
            Input::Change(change) => _ = self.core.change_members(now, &[change]),
            Input::Transfer(to) => _ = self.core.transfer(now, Some(to)),
        }
    }
}
