//! The credentials of clients of a secured cluster, and the reasons for refusing a caller.
//!
//! Both travel in the tails of the handshake frames, which older builds ignore. Next: `node::security` for the
//! decision.

use super::client::{Greeting, Refusal};
use super::{Frame, PROTOCOL_MAX, TailCheck, decode, encode, write_frame};
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use bytes::BytesMut;
use core::fmt;

/// The first protocol in which clients can present credentials. Older clients are told to upgrade.
const PROTOCOL_CREDENTIALS: u16 = 3;

/// The prefix that, followed by a user's name, forms the user's access key id for AWS clients.
pub const ACCESS_KEY_PREFIX: &str = "posthaste-";

/// A user's secret access key for AWS clients.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct SecretKey(pub [u8; 32]);

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey")
    }
}

/// A client's identity. Sent only over encrypted connections.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct Credentials {
    /// The user's name.
    pub user: String,
    /// The user's secret token.
    pub token: [u8; 32],
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Why authentication failed.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode, thiserror::Error)]
#[non_exhaustive]
pub enum Denial {
    /// The caller presented no credentials: a client without a credentials file, or a node without the cluster's
    /// secret.
    #[error(
        "authentication required: no credentials given; clients need a credentials file (`--pass FILE` or \
         POSTHASTE_PASS; an administrator creates one with `posthaste user add NAME`), and nodes need the cluster \
         secret"
    )]
    Unknown,
    /// The user does not exist.
    #[error(
        "authentication failed: there is no user `{user}` in this cluster; an administrator can create it with \
         `posthaste user add {user}`"
    )]
    NoSuchUser {
        /// The name that the caller gave.
        user: String,
    },
    /// The credentials are valid except for the token.
    #[error(
        "authentication failed: invalid token for user `{user}`; use an unmodified credentials file"
    )]
    WrongToken {
        /// The user named in the credentials.
        user: String,
    },
    /// A node presented another node's certificate.
    #[error("authentication failed: the peer's certificate does not match its node id")]
    WrongCertificate,
    /// The certificate does not belong to this user.
    #[error(
        "authentication failed: the client certificate is not registered for user `{user}`, or is revoked; an \
         administrator can issue one with `posthasted pass`, or add it with `posthaste user set {user} --certificate NAME`"
    )]
    OtherCertificate {
        /// The name that the caller gave.
        user: String,
    },
    /// The token has been replaced by a newer one, or is unknown.
    #[error(
        "authentication failed: the credentials of `{user}` are revoked or invalid; use the newest credentials file, \
         or issue one with `posthaste user renew {user}`"
    )]
    OldToken {
        /// The user named in the credentials.
        user: String,
    },
}

/// Appends a handshake refusal frame with the reason for the failed authentication in its tail. Older builds read it as
/// a protocol mismatch.
pub fn write_denial(out: &mut BytesMut, denial: &Denial) {
    let refusal = Refusal::Protocol { min: PROTOCOL_CREDENTIALS, max: PROTOCOL_MAX };
    let why: Vec<u8> = encode(denial);
    write_frame(out, &Greeting::Refused(refusal), &[why.into()], TailCheck::Frame);
}

/// Decodes the reason for an authentication failure from the tail of a handshake response, if there is one.
#[must_use]
pub fn read_denial(greeting: &Frame) -> Option<Denial> {
    if greeting.tail.is_empty() { None } else { decode("a denial", &greeting.tail).ok() }
}

/// A node's security settings and unauthenticated connections.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct SecurityStatus {
    /// Identifies the cluster's secret; `None` if the node has none and is open to everybody.
    pub fingerprint: Option<String>,
    /// When the operator-supplied certificate expires, in seconds since 1970.
    pub certificate_ends_at: Option<u64>,
    /// Whether callers without credentials are admitted.
    pub admits_strangers: bool,
    /// The addresses of connected callers without credentials.
    pub strangers: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::take_frame;

    #[test]
    fn an_older_client_is_told_that_it_is_too_old_and_a_newer_one_why() {
        let denial = Denial::NoSuchUser { user: "shop".into() };
        let mut bytes = BytesMut::new();
        write_denial(&mut bytes, &denial);
        let frame = take_frame(&mut bytes).expect("it is whole").expect("it is all there");
        let greeting: Greeting = decode("a greeting", &frame.head).expect("it is one");
        let refusal = Refusal::Protocol { min: PROTOCOL_CREDENTIALS, max: PROTOCOL_MAX };
        assert_eq!(greeting, Greeting::Refused(refusal));
        assert_eq!(read_denial(&frame), Some(denial));
    }

    #[test]
    fn tokens_are_not_shown() {
        let credentials = Credentials { user: "shop".into(), token: [217; 32] };
        assert!(!alloc::format!("{credentials:?}").contains("217"));
    }
}
