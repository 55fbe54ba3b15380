//! The shape of a driver that the test kit can run: all its I/O goes through a [`Host`].
//!
//! Owns the traits only. A [`Core`](super::Core) does not need them. Next: `kit`, with the feature of that name.

use super::action::{MemberChange, Outcome};
use super::config::Config;
use crate::ids::{LogIndex, NodeId, Term, Token};
use crate::raft::Membership;
use crate::time::Micros;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// An error ends the driver. It is then started again from its disk. A core that has [stopped](super::Stopped) needs an operator.
pub type Result<T = ()> = core::result::Result<T, Box<dyn core::error::Error + Send + Sync>>;

/// One directory. A power failure may drop or tear any write that is not synced, and undo the changes of names since the
/// directory was last synced. Every method fails if the disk does.
pub trait Disk {
    /// The contents of a file; empty if it does not exist.
    fn read(&mut self, file: &str) -> Result<Vec<u8>>;
    /// Writes at an offset, and creates the file if necessary.
    fn write(&mut self, file: &str, offset: u64, bytes: &[u8]) -> Result;
    /// Cuts a file or extends it with zeros, and creates it if necessary.
    fn set_len(&mut self, file: &str, len: u64) -> Result;
    /// Makes a file's contents durable, but not its name.
    fn sync(&mut self, file: &str) -> Result;
    /// Renames a file, and atomically replaces any other of that name.
    fn rename(&mut self, from: &str, to: &str) -> Result;
    /// Deletes a file.
    fn remove(&mut self, file: &str) -> Result;
    /// Makes the names of all files durable.
    fn sync_directory(&mut self) -> Result;
}

/// Everything around a driver: its disk, the network, the state machine and the clients.
pub trait Host: Disk {
    /// Sends a message, or drops it. Never blocks.
    fn send(&mut self, to: NodeId, message: Vec<u8>);
    /// Applies a command, and answers its proposal if there is a token.
    fn apply(&mut self, command: &[u8], token: Option<Token>);
    /// Serialises the state.
    fn snapshot(&mut self) -> Vec<u8>;
    /// Replaces the state.
    ///
    /// # Errors
    /// The snapshot cannot be decoded.
    fn restore(&mut self, snapshot: &[u8]) -> Result;
    /// Answers a read from the state as it is now.
    fn answer(&mut self, token: Token);
    /// Tells a client that its request failed.
    fn fail(&mut self, token: Token, outcome: Outcome);
    /// Learns that these members were committed at `index`.
    fn set_members(&mut self, index: LogIndex, members: &Membership);
}

/// What arrives at a driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Input {
    /// Bytes that another member has sent.
    Message(Vec<u8>),
    /// A client's command.
    Propose(Token, Vec<u8>),
    /// A client's linearizable read.
    Read(Token),
    /// An operator's membership change, which is repeated if it has no effect.
    Change(MemberChange),
    /// An operator's leadership transfer, likewise.
    Transfer(NodeId),
}

/// The loop around a core, with its log store.
pub trait Driver: Sized {
    /// Starts from the host's disk, with the state machine in its initial state. A step follows at once.
    ///
    /// # Errors
    /// The disk failed, or what it holds is refused.
    fn start(config: &Config, now: Micros, host: &mut impl Host) -> Result<Self>;

    /// Handles all that has arrived, which is nothing if only the deadline has passed.
    ///
    /// # Errors
    /// The disk failed, or the core has stopped.
    fn step(&mut self, now: Micros, inputs: Vec<Input>, host: &mut impl Host) -> Result;

    /// When the next step is due without an input.
    fn next_deadline(&self) -> Micros;

    /// The term in which this member leads, if it does.
    fn leading_term(&self) -> Option<Term>;
}
