//! Converts between the closed enums of `step`, which observers see, and the open ones of `handle`.

use super::driver::{self, Output};
use super::packet::Packet;
use super::{Effect, Input};
use crate::wire::peer::PeerMessage;

impl From<Input> for driver::Input {
    #[inline]
    fn from(input: Input) -> Self {
        match input {
            Input::Peer { from, message } => {
                Self::Packet { from, packet: PeerMessage::Raft(message).into() }
            }
            Input::Client { token, request } => Self::Request { token, who: None, request },
            Input::Forget { token } => Self::Cancel { token },
            Input::Disk(done) => Self::Disk(done),
            Input::Turn => Self::Turn,
        }
    }
}

impl<R> TryFrom<Output<R>> for Effect<R> {
    type Error = Output<R>;

    #[inline]
    fn try_from(output: Output<R>) -> Result<Self, Output<R>> {
        Ok(match output {
            Output::Disk(job) => Self::Disk(job),
            Output::Send { to, packet: Packet { message: PeerMessage::Raft(message), .. } } => {
                Self::Send { to, message }
            }
            Output::Respond { token, response } => Self::Respond { token, response },
            Output::Event(event) => Self::Event(event),
            other => return Err(other),
        })
    }
}
