//! The adapter from [`Machine`] to the engine's [`StateMachine`], and the encoding of all values.
//!
//! Values are MessagePack with named fields and variants. A command is preceded by the version that it needs, a
//! snapshot by the agreed version, and a reply by its length as a `u32`. The empty command is a no-op, and has an
//! empty reply.

use crate::machine::Machine;
use engine::access::{Denied, User};
use engine::agreement::Agreement;
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use engine::state_machine::{CommandContext, RestoreError, StateMachine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// How deeply the values in a command or query may be nested.
const REQUEST_DEPTH_MAX: usize = 64;
/// How deeply the values in a state or reply may be nested.
const STATE_DEPTH_MAX: usize = 1_024;
/// A decoder's message may quote its input, so it is cut to this many characters.
const REASON_CHARS_MAX: usize = 200;

/// A [`Machine`] as a [`StateMachine`].
#[derive(Debug)]
pub struct Typed<M> {
    state: M,
    agreed_version: u8,
}

/// The reply of a [`Typed`] machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TypedReply<R> {
    /// The machine's own reply.
    Done(R),
    /// The request has not reached the machine.
    Refused(Refusal),
    /// The reply to the empty command.
    NoOp,
}

/// Why a request has not reached the machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// Not every member has the version that the command needs.
    #[error(
        "the command needs version {needed} of the state machine, and the members agree on {agreed}; it is accepted \
         once all of them are upgraded and reachable"
    )]
    Version {
        /// The command's [version](Machine::version_of).
        needed: u8,
        /// The version that all members have.
        agreed: u8,
    },
    /// The request is not one of this machine's types.
    #[error("the node cannot decode the request: {0}; use the same types here and on the nodes")]
    Undecodable(String),
}

fn encode(value: &impl Serialize, out: &mut Vec<u8>) {
    rmp_serde::encode::write_named(out, value).expect("the machine's types can be serialised");
}

fn decode<T: DeserializeOwned>(mut bytes: &[u8], depth_max: usize) -> Result<T, Refusal> {
    let mut decoder = rmp_serde::Deserializer::new(&mut bytes);
    decoder.set_max_depth(depth_max);
    match T::deserialize(&mut decoder) {
        Ok(value) if bytes.is_empty() => Ok(value),
        Ok(_) => Err(Refusal::Undecodable(format!("{} bytes follow its end", bytes.len()))),
        Err(error) => {
            Err(Refusal::Undecodable(error.to_string().chars().take(REASON_CHARS_MAX).collect()))
        }
    }
}

impl<M: Machine> Default for Typed<M> {
    fn default() -> Self {
        Self { state: M::default(), agreed_version: 1 }
    }
}

impl<M: Machine> Typed<M> {
    /// The machine's state.
    #[must_use]
    pub fn state(&self) -> &M {
        &self.state
    }

    /// The bytes of a command.
    #[must_use]
    pub fn encode_command(command: &M::Command) -> Vec<u8> {
        let mut bytes = vec![M::version_of(command)];
        encode(command, &mut bytes);
        bytes
    }

    /// The bytes of a query.
    #[must_use]
    pub fn encode_query(query: &M::Query) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(query, &mut bytes);
        bytes
    }

    /// `None` for the no-op.
    fn decode_command(&self, bytes: &[u8]) -> Result<Option<M::Command>, Refusal> {
        let Some((needed, rest)) = bytes.split_first() else { return Ok(None) };
        let agreed = self.agreed_version;
        let check = |needed| {
            if needed > agreed { Err(Refusal::Version { needed, agreed }) } else { Ok(()) }
        };
        // The sender may know a field that this build would skip, or this build a version that the sender omits.
        check(*needed)?;
        let command = decode(rest, REQUEST_DEPTH_MAX)?;
        check(M::version_of(&command))?;
        Ok(Some(command))
    }
}

fn check_right<T: DeserializeOwned>(
    user: &User,
    request: &[u8],
    permits: fn(&User, &T) -> bool,
) -> Result<(), Denied> {
    // What does not decode is refused later, with the reason.
    if user.rights.administer
        || decode(request, REQUEST_DEPTH_MAX).map_or(true, |it| permits(user, &it))
    {
        return Ok(());
    }
    Err(Denied::new(format!("the state machine does not permit `{}` this request", user.name)))
}

impl<M: Machine> StateMachine for Typed<M> {
    type Reply = TypedReply<M::Reply>;

    const NAME: Option<&'static str> = Some(M::NAME);
    const VERSION: u8 = M::VERSION;

    fn validate(&self, command: &[u8]) -> Result<(), Self::Reply> {
        self.decode_command(command).map(drop).map_err(TypedReply::Refused)
    }

    fn apply(&mut self, context: CommandContext, command: &[u8]) -> Self::Reply {
        match self.decode_command(command) {
            Ok(Some(command)) => TypedReply::Done(self.state.apply(context, command)),
            Ok(None) => TypedReply::NoOp,
            // The leader has accepted it, so other members apply it. To skip it would split the state.
            Err(refusal) => panic!(
                "this build of `{}` cannot apply a command of entry {} that another has accepted, and stops; upgrade \
                 this node, and give new commands a version: {refusal}",
                M::NAME,
                context.index
            ),
        }
    }

    fn query(&self, query: &[u8]) -> Self::Reply {
        decode(query, REQUEST_DEPTH_MAX)
            .map_or_else(TypedReply::Refused, |it| TypedReply::Done(self.state.query(it)))
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.push(self.agreed_version);
        encode(&self.state, out);
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        let damaged = RestoreError::Damaged {
            what: "it does not decode as this build's type of the state",
            at: 1,
        };
        let (&version, state) = bytes.split_first().ok_or(damaged)?;
        if version > M::VERSION {
            return Err(RestoreError::Version { version });
        }
        *self = Self {
            state: decode(state, STATE_DEPTH_MAX).map_err(|_| damaged)?,
            agreed_version: version,
        };
        Ok(())
    }

    fn write_reply(reply: &Self::Reply, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend([0; 4]);
        if *reply != TypedReply::NoOp {
            encode(reply, out);
        }
        let len = u32::try_from(out.len() - start - 4).expect("a reply has less than 4 GiB");
        out[start..start + 4].copy_from_slice(&len.to_le_bytes());
    }

    fn read_reply(bytes: &mut &[u8]) -> Result<Self::Reply, RestoreError> {
        let damaged =
            RestoreError::Damaged { what: "a reply does not decode as this build's type", at: 0 };
        let (len, rest) = bytes.split_first_chunk().ok_or(damaged)?;
        let (reply, rest) =
            rest.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or(damaged)?;
        *bytes = rest;
        if reply.is_empty() {
            return Ok(TypedReply::NoOp);
        }
        decode(reply, STATE_DEPTH_MAX).map_err(|_| damaged)
    }

    fn advance(&mut self, _: LogIndex, log_time: Hlc) {
        self.state.advance(log_time);
    }

    fn next_deadline(&self) -> Option<Hlc> {
        self.state.next_deadline()
    }

    fn agree(&mut self, _: LogIndex, agreement: &Agreement) {
        self.agreed_version = agreement.machine_version;
    }

    fn grows(&self, command: &[u8]) -> bool {
        !command.is_empty()
    }

    fn permits(user: &User, command: &[u8]) -> Result<(), Denied> {
        command.split_first().map_or(Ok(()), |(_, command)| check_right(user, command, M::permits))
    }

    fn permits_query(user: &User, query: &[u8]) -> Result<(), Denied> {
        check_right(user, query, M::permits_query)
    }
}
