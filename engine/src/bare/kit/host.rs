//! The [`Host`] that a driver gets in the kit. It can die in the middle of a step, at an operation on the disk.
//!
//! From then on the disk fails, and nothing else that the driver does has an effect. In some runs only that operation
//! fails, and the driver lives on. Next: `oracle`, which sees the rest.

use super::disk::{Directory, Edit};
use super::oracle::{Oracle, Response, State};
use crate::bare::action::Outcome;
use crate::bare::ports::{Disk, Host, Result};
use crate::ids::{LogIndex, NodeId, Token};
use crate::raft::Membership;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// What a node has besides its driver.
#[derive(Default)]
pub(super) struct Hardware {
    pub(super) directory: Directory,
    pub(super) state: State,
    pub(super) outbox: Vec<(NodeId, Vec<u8>)>,
    /// How many more operations on the disk succeed.
    pub(super) fuse: Option<u32>,
    /// The operation that did not.
    pub(super) died_before: Option<String>,
    /// Whether the end of the fuse fails one operation instead, and which has failed in this step.
    pub(super) survives: bool,
    pub(super) failed: Option<String>,
}

pub(super) struct SimulatedHost<'a, 'b> {
    pub(super) node: NodeId,
    pub(super) hardware: &'a mut Hardware,
    pub(super) oracle: &'a mut Oracle<'b>,
}

impl SimulatedHost<'_, '_> {
    fn is_alive(&self) -> bool {
        self.hardware.died_before.is_none()
    }

    fn perform<T>(
        &mut self,
        (operation, file): (&str, &str),
        perform: impl FnOnce(&mut Directory) -> Option<T>,
    ) -> Result<T> {
        let Hardware { directory, fuse, died_before, survives, failed, .. } = &mut *self.hardware;
        if *fuse == Some(0) && *survives {
            if operation == "sync" {
                directory.fail_sync(file);
            }
            (*fuse, *failed) = (None, Some(format!("{operation}({file})")));
            return Err("input/output error".into());
        }
        if *fuse == Some(0) {
            died_before.get_or_insert_with(|| format!("{operation}({file})"));
            return Err("the node has crashed".into());
        }
        *fuse = fuse.map(|left| left - 1);
        perform(directory).ok_or_else(|| format!("{operation}({file}): no such file").into())
    }

    fn edit(&mut self, operation: &str, file: &str, edit: Edit) -> Result {
        self.perform((operation, file), |directory| {
            directory.edit(file, edit);
            Some(())
        })
    }
}

impl Disk for SimulatedHost<'_, '_> {
    fn read(&mut self, file: &str) -> Result<Vec<u8>> {
        self.perform(("read", file), |directory| Some(directory.read(file)))
    }

    fn write(&mut self, file: &str, offset: u64, bytes: &[u8]) -> Result {
        self.edit("write", file, Edit::Write { offset: offset.try_into()?, bytes: bytes.into() })
    }

    fn set_len(&mut self, file: &str, len: u64) -> Result {
        self.edit("set_len", file, Edit::SetLen(len.try_into()?))
    }

    fn sync(&mut self, file: &str) -> Result {
        self.perform(("sync", file), |directory| directory.sync(file))
    }

    fn rename(&mut self, from: &str, to: &str) -> Result {
        self.perform(("rename", from), |directory| directory.rename(from, Some(to)))
    }

    fn remove(&mut self, file: &str) -> Result {
        self.perform(("remove", file), |directory| directory.rename(file, None))
    }

    fn sync_directory(&mut self) -> Result {
        self.perform(("sync_directory", ""), |directory| {
            directory.sync_names();
            Some(())
        })
    }
}

impl Host for SimulatedHost<'_, '_> {
    fn send(&mut self, to: NodeId, message: Vec<u8>) {
        if self.is_alive() {
            self.hardware.outbox.push((to, message));
        }
    }

    fn apply(&mut self, command: &[u8], token: Option<Token>) {
        if self.is_alive() {
            self.oracle.apply(self.node, &mut self.hardware.state, command, token);
        }
    }

    fn snapshot(&mut self) -> Vec<u8> {
        self.hardware.state.encode()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result {
        if self.is_alive() {
            self.oracle.restore(self.node, &mut self.hardware.state, snapshot);
        }
        Ok(())
    }

    fn answer(&mut self, token: Token) {
        if self.is_alive() {
            self.oracle.answer(self.node, self.hardware.state, token);
        }
    }

    fn fail(&mut self, token: Token, outcome: Outcome) {
        if self.is_alive() {
            self.oracle.respond(self.node, token, Response::Failed(outcome));
        }
    }

    fn set_members(&mut self, index: LogIndex, members: &Membership) {
        if self.is_alive() {
            self.oracle.on_members(index, members);
        }
    }
}
