//! Users of a secured cluster, and what each may do.
//!
//! Users are stored in the log, so every member knows them. Rights are checked before a command enters the log, never
//! when it is applied: members of different builds must reach the same state. Only a revocation compares rights when
//! it is applied, by a rule that is part of its feature level.
//!
//! Defines users and their rights. Next: `change` for how they change, `engine::access` for when rights are
//! checked, `queues::verbs::rights` for what a command needs, and `node::security` for authentication.

mod change;
mod codec;
mod topics;

pub use topics::{as_topic_pattern, topic_pattern};
mod users;

use crate::ids::{LogIndex, Position, UserId};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
pub use change::{AccessChange, AccessError, Dependents, ResolvedAccessChange};
use users::Users;

/// The maximum number of users in a cluster.
pub const USERS_MAX: usize = 4_096;
/// The maximum number of queue name patterns in one user's rights, all kinds of right together.
pub const PATTERNS_MAX: usize = 64;
/// Longest name of a user, bytes.
pub const USER_NAME_BYTES_MAX: usize = 63;
/// The user name of holders of the cluster's secret. It is not stored in the log and cannot be removed.
pub const ADMINISTRATOR: &str = "admin";

/// The identity of a caller, for checking rights.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Who {
    /// Any caller of a cluster without authentication; has all rights.
    Anybody,
    /// A holder of the cluster's secret; has all rights, under the name [`ADMINISTRATOR`].
    Administrator,
    /// An authenticated user, limited by its rights.
    User(UserId),
}

impl Who {
    /// The user id that is recorded as the owner of this caller's sessions.
    #[must_use]
    pub fn id(self) -> UserId {
        match self {
            Self::Anybody | Self::Administrator => UserId::ZERO,
            Self::User(id) => id,
        }
    }
}

/// What may be done with a queue.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Right {
    /// Send messages to the queue.
    Send,
    /// Receive messages from the queue, and settle them (for example, acknowledge them).
    Receive,
    /// Read the queue's messages without receiving them.
    Browse,
    /// Delete, purge and configure the queue.
    Manage,
}

/// What a user may do. A pattern is a queue name, or a prefix followed by `*`.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
#[non_exhaustive]
pub struct Rights {
    /// Name patterns of the queues on which the user has [`Right::Send`].
    pub send: Vec<String>,
    /// Name patterns of the queues on which the user has [`Right::Receive`].
    pub receive: Vec<String>,
    /// Name patterns of the queues on which the user has [`Right::Browse`].
    pub browse: Vec<String>,
    /// Name patterns of the queues on which the user has [`Right::Manage`].
    pub manage: Vec<String>,
    /// The right to see the names and counters of queues and the status of nodes and members. It does not cover reading
    /// messages.
    pub observe: bool,
    /// All other rights, plus changing users, members and settings, and making backups.
    pub administer: bool,
    /// Host names. A client certificate for one of these hosts authenticates this user, if its issuer is a certificate
    /// authority that operators configured.
    pub certificates: Vec<String>,
    /// Patterns of the keys of a replicated map that the user may read and watch.
    pub read_keys: Vec<String>,
    /// Patterns of the keys that the user may also write, lease and lock.
    pub write_keys: Vec<String>,
}

impl Rights {
    fn has_key_patterns(&self) -> bool {
        !self.read_keys.is_empty() || !self.write_keys.is_empty()
    }

    fn patterns(&self, right: Right) -> &[String] {
        match right {
            Right::Send => &self.send,
            Right::Receive => &self.receive,
            Right::Browse => &self.browse,
            Right::Manage => &self.manage,
        }
    }

    /// Whether these rights include `right` on `queue`.
    #[must_use]
    pub fn allow(&self, right: Right, queue: &str) -> bool {
        self.administer || self.patterns(right).iter().any(|pattern| matches(pattern, queue))
    }
}

/// Says which queues or topics a denied user does have the right on.
fn only<'a>(patterns: impl Iterator<Item = &'a str>, kind: &str) -> String {
    match patterns.collect::<Vec<_>>().join(", ") {
        all if all.is_empty() => format!("nor any other {kind}"),
        all => format!("only {all}"),
    }
}

fn matches(pattern: &str, queue: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(beginning) => queue.starts_with(beginning),
        None => pattern == queue,
    }
}

/// The SHA-256 hash of a user's secret token.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Encode, Decode)]
pub struct TokenHash(pub [u8; 32]);

impl TokenHash {
    /// The hash of no token. A renewal puts it after a user's tokens, where every release can store it, to revoke the
    /// certificates that are not bound to a token.
    pub const RENEWED: Self = Self([0; 32]);
}

impl core::fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("TokenHash")
    }
}

/// A named identity with its tokens and rights.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct User {
    /// The user's id, which is never reused.
    pub id: UserId,
    /// The user's name, unique in the cluster.
    pub name: String,
    /// Hashes of the valid tokens: the newest, then the previous one unless it was revoked. After a renewal,
    /// [`TokenHash::RENEWED`] follows.
    pub tokens: Vec<TokenHash>,
    /// What the user may do.
    pub rights: Rights,
}

impl User {
    /// The built-in user for holders of the cluster's secret.
    pub fn administrator() -> Self {
        let rights = Rights { administer: true, ..Rights::default() };
        Self { id: UserId::ZERO, name: ADMINISTRATOR.into(), tokens: Vec::new(), rights }
    }

    /// A copy without the token hashes.
    #[must_use]
    pub fn without_tokens(&self) -> Self {
        Self { tokens: Vec::new(), ..self.clone() }
    }

    /// Checks that the user has `right` on `queue`.
    ///
    /// # Errors
    /// The user lacks the right.
    pub fn check(&self, right: Right, queue: &str) -> Result<(), Denied> {
        if self.rights.allow(right, queue) {
            return Ok(());
        }
        let to = match right {
            Right::Send => "send to",
            Right::Receive => "receive from",
            Right::Browse => "browse",
            Right::Manage => "manage",
        };
        let patterns = self.rights.patterns(right).iter().map(String::as_str);
        let patterns = patterns.filter(|it| as_topic_pattern(it).is_none());
        Err(self.denied(&format!("{to} `{queue}`, {}", only(patterns, "queue"))))
    }

    /// Checks that the user has `right` on `topic`: [`Right::Send`] publishes, and [`Right::Receive`] subscribes.
    ///
    /// # Errors
    /// The user lacks the right.
    pub fn check_topic(&self, right: Right, topic: &str) -> Result<(), Denied> {
        if self.rights.allow(right, &topic_pattern(topic)) {
            return Ok(());
        }
        let to = match right {
            Right::Send => "publish to",
            Right::Receive => "subscribe to",
            Right::Browse => "browse",
            Right::Manage => "manage",
        };
        let patterns = self.rights.patterns(right).iter();
        let patterns = patterns.filter_map(|it| as_topic_pattern(it));
        Err(self.denied(&format!("{to} the topic `{topic}`, {}", only(patterns, "topic"))))
    }

    /// Checks that the user has [`Rights::observe`], or is an administrator.
    ///
    /// # Errors
    /// The user lacks the right.
    pub fn check_observe(&self) -> Result<(), Denied> {
        let may = self.rights.observe || self.rights.administer;
        may.then_some(())
            .ok_or_else(|| self.denied("view the status of queues and nodes (`--observe`)"))
    }

    /// Checks that the user has [`Rights::administer`].
    ///
    /// # Errors
    /// The user lacks the right.
    pub fn check_administer(&self) -> Result<(), Denied> {
        self.rights
            .administer
            .then_some(())
            .ok_or_else(|| self.denied("perform administrative operations"))
    }

    /// Checks that the user may send as `from`: its own name, or its name followed by `/` and a suffix, such as
    /// `shop/till-3`.
    ///
    /// # Errors
    /// `from` is any other name.
    pub fn check_sender(&self, from: &str) -> Result<(), Denied> {
        let name = &self.name;
        let below = from.strip_prefix(name.as_str());
        if below.is_some_and(|below| below.is_empty() || below.starts_with('/')) {
            return Ok(());
        }
        if from.is_empty() {
            return Err(Denied::new(format!(
                "the message has no sender; set its `from` to `{name}`"
            )));
        }
        Err(Denied::new(format!(
            "user `{name}` may not send as `{from}`; omit `from`, or use `{name}/{from}`"
        )))
    }

    /// The error that this user may not do `what`, with the remedy.
    pub fn denied(&self, what: &str) -> Denied {
        let name = &self.name;
        let remedy = match self.id {
            UserId::ZERO => String::new(),
            _ => format!(
                "; an administrator can grant it with `posthaste user set {name}`, which takes all permissions that the user should have"
            ),
        };
        Denied::new(format!("`{name}` may not {what}{remedy}"))
    }
}

/// The caller lacks a right. The request had no effect.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{reason}")]
#[non_exhaustive]
pub struct Denied {
    /// The index of the denied command in its block, if a command was denied.
    pub command: Option<u32>,
    /// The error message: which user was denied which action, and how to get the right.
    pub reason: String,
}

impl Denied {
    /// A denial that is not tied to a command.
    #[must_use]
    pub fn new(reason: String) -> Self {
        Self { command: None, reason }
    }
}

/// The range of log entries in which the sender of each message was authenticated. It begins where the cluster stopped
/// admitting callers without credentials.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct VerifiedSenders {
    /// The log entry that made credentials mandatory; `None` if they are optional, or the cluster's feature level is
    /// too low to record it.
    pub since: Option<LogIndex>,
    /// The last log entry that the reporting node has applied. Senders of later messages do not count as verified.
    pub until: LogIndex,
}

impl VerifiedSenders {
    /// Whether the sender of the message at `position` is verified. A message keeps its position when it moves to
    /// another queue.
    #[must_use]
    pub fn contain(&self, position: Position) -> bool {
        self.since.is_some_and(|since| (since..=self.until).contains(&position.index))
    }
}

/// The replicated access control state: all users and their rights, as of one log entry.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Access {
    users: Users,
    last: UserId,
    /// Whether callers without credentials are admitted; with `None`, each node uses the setting in its data directory.
    pub admits_strangers: Option<bool>,
    /// The last entry that changed a user or the admission of callers without credentials.
    pub changed_at: LogIndex,
}

impl Access {
    /// Looks a user up by id.
    #[must_use]
    pub fn user(&self, id: UserId) -> Option<&User> {
        self.users.by_id().get(&id)
    }

    /// Looks a user up by name.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&User> {
        self.users.named(name)
    }

    /// All users, the oldest first.
    pub fn users(&self) -> impl Iterator<Item = &User> {
        self.users.by_id().values()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use alloc::vec;

    /// Test fixture: a user that may send to some queues.
    pub(super) fn shop() -> User {
        let rights = Rights { send: vec!["orders.*".into(), "log".into()], ..Rights::default() };
        User { id: UserId(1), name: "shop".into(), tokens: Vec::new(), rights }
    }

    #[test]
    fn a_pattern_is_a_name_or_the_beginning_of_some() {
        let shop = shop();
        for (queue, may) in [
            ("orders.eu", true),
            ("orders.", true),
            ("orders", false),
            ("log", true),
            ("logs", false),
        ] {
            assert_eq!(shop.check(Right::Send, queue).is_ok(), may, "{queue}");
        }
        assert_eq!(
            shop.check(Right::Send, "invoices").unwrap_err().to_string(),
            "`shop` may not send to `invoices`, only orders.*, log; an administrator can grant it with `posthaste user \
             set shop`, which takes all permissions that the user should have"
        );
        assert!(shop.check(Right::Receive, "log").unwrap_err().reason.contains("nor any other"));
        assert!(User::administrator().check(Right::Manage, "anything").is_ok());
    }

    #[test]
    fn senders_are_verified_between_the_entry_that_sent_strangers_away_and_the_last_that_is_known()
    {
        let at = |index| Position { index: LogIndex(index), offset: 0 };
        let senders = VerifiedSenders { since: Some(LogIndex(5)), until: LogIndex(9) };
        let verified: Vec<u64> = (0..12).filter(|index| senders.contain(at(*index))).collect();
        assert_eq!(verified, [5, 6, 7, 8, 9]);
        assert!(!VerifiedSenders { since: None, ..senders }.contain(at(7)));
    }

    #[test]
    fn a_user_sends_under_its_own_name_and_those_below_it() {
        let shop = shop();
        assert!(shop.check_sender("shop").is_ok() && shop.check_sender("shop/till-3").is_ok());
        for other in ["", "alice", "shopping", "Shop"] {
            assert!(shop.check_sender(other).is_err(), "{other}");
        }
        assert!(
            shop.check_sender("")
                .is_err_and(|denied| denied.reason.contains("its `from` to `shop`"))
        );
    }
}
