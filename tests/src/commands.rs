//! Short constructors for client commands on queues, beyond those of `engine::host`.

use engine::api::{Request, Response};
use engine::ids::{Sequence, SessionId};
use engine::session::block::BlockBuilder;
use queues::{Command, Message, ReceiveMode, Reply, fixtures};

/// Sends one message.
#[must_use]
pub fn send(queue: &str, number: u64, body_bytes: usize) -> Command {
    fixtures::send(queue, number..number + 1, body_bytes)
}

/// A command that receives and removes up to `max` messages.
#[must_use]
pub fn take(queue: &str, max: u32) -> Command {
    Command::Receive { queue: queue.into(), max, mode: ReceiveMode::Take }
}

/// Deletes the messages with these numbers.
pub fn delete(queue: &str, numbers: impl IntoIterator<Item = u64>) -> Command {
    let ids = numbers.into_iter().map(fixtures::message_id).collect();
    Command::Delete { queue: queue.into(), ids }
}

/// Proposes commands numbered from `first` on, and acknowledges the replies before `acked_below`.
#[must_use]
pub fn proposal(session: SessionId, first: u64, acked_below: u64, commands: &[Command]) -> Request {
    let mut block = BlockBuilder::commands(session, Sequence(first), Sequence(acked_below));
    commands.iter().for_each(|command| block.push_with(|out| command.encode_into(out)));
    Request::Propose(block.finish().into())
}

/// The reply to a single command, and the delivered messages.
///
/// # Panics
/// If the command was not applied.
#[track_caller]
pub fn applied(response: Response<Reply>) -> (Reply, Vec<Message>) {
    let Response::Applied { mut results, bodies, .. } = response else { panic!("{response:?}") };
    let messages = bodies.iter().map(|body| Message::decode(body).expect("a whole message"));
    (results.remove(0).expect("the session is open and in sequence"), messages.collect())
}
