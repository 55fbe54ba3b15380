//! The commands that a node applies, for the program around it.

use crate::codec::{self, TypedReply};
use crate::context::CommandContext;
use crate::error::LocalError;
use crate::host::worker::Follower;
use crate::replicable::Replicable;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::mpsc;

/// A feed ends when it holds this many unread bytes. It never slows its node.
const UNREAD_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A command that the cluster has committed, and this node has applied.
#[derive(Debug)]
#[non_exhaustive]
pub struct Committed<C, R> {
    /// Its place and time in the log.
    pub at: CommandContext,
    /// The command.
    pub command: C,
    /// What the machine has replied.
    pub reply: R,
}

type Item = Committed<Vec<u8>, Vec<u8>>;

fn weight(command: &[u8], reply: &[u8]) -> usize {
    size_of::<Item>() + command.len() + reply.len()
}

/// Every command that a node applies, once and in order; see [`Node::follow`](crate::Node::follow).
pub struct Feed<M> {
    items: mpsc::UnboundedReceiver<Result<Item, LocalError>>,
    unread_bytes: Arc<AtomicUsize>,
    end: LocalError,
    machine: PhantomData<fn() -> M>,
}

impl<M> fmt::Debug for Feed<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed").field("unread_bytes", &self.unread_bytes).finish_non_exhaustive()
    }
}

impl<M: Replicable> Feed<M> {
    pub(crate) fn new() -> (Self, Box<dyn Follower>) {
        let ((sender, items), unread_bytes) =
            (mpsc::unbounded_channel(), Arc::<AtomicUsize>::default());
        let feeder = Feeder { items: sender, unread_bytes: unread_bytes.clone() };
        (
            Self { items, unread_bytes, end: LocalError::Stopped, machine: PhantomData },
            Box::new(feeder),
        )
    }

    /// The next command. Safe to cancel.
    ///
    /// # Errors
    /// The feed has ended rather than skip a command.
    pub async fn next(&mut self) -> Result<Committed<M::Command, M::Reply>, LocalError> {
        let item = self.items.recv().await.unwrap_or(Err(self.end));
        let Committed { at, command, reply } = item.inspect_err(|end| self.end = *end)?;
        self.unread_bytes.fetch_sub(weight(&command, &reply), Ordering::Relaxed);
        if let (Ok(command), Ok(TypedReply::Done(reply))) =
            (codec::decode_committed(&command), codec::decode_reply(&reply))
        {
            return Ok(Committed { at, command, reply });
        }
        (self.items, self.end) = (mpsc::unbounded_channel().1, LocalError::Undecodable);
        Err(self.end)
    }
}

struct Feeder {
    items: mpsc::UnboundedSender<Result<Item, LocalError>>,
    unread_bytes: Arc<AtomicUsize>,
}

impl Follower for Feeder {
    fn on_applied(&mut self, at: CommandContext, command: &[u8], reply: &[u8]) -> bool {
        let has_room = self.unread_bytes.fetch_add(weight(command, reply), Ordering::Relaxed)
            < UNREAD_BYTES_MAX;
        let item =
            has_room.then(|| Committed { at, command: command.to_vec(), reply: reply.to_vec() });
        self.items.send(item.ok_or(LocalError::Lagged)).is_ok() && has_room
    }

    fn is_closed(&self) -> bool {
        self.items.is_closed()
    }

    fn on_replaced(&mut self, why: LocalError) -> bool {
        let _reader_gone = self.items.send(Err(why));
        false
    }
}
