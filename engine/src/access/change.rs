//! Changes to users: an administrator's requests, and the log entries that result.
//!
//! The leader computes the outcome of a change and logs it, so members of different builds need not compute the same
//! result. Next: `engine::access` for when this happens.

use super::{
    ADMINISTRATOR, Access, PATTERNS_MAX, Rights, TokenHash, USER_NAME_BYTES_MAX, USERS_MAX, User,
};
use crate::encoding::{self, WireError};
use crate::ids::{LogIndex, UserId};
use crate::limits;
use crate::record::EntryKind;
use crate::record::control::Control;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// An administrator's change to users. Each is idempotent.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum AccessChange {
    /// Add a user.
    Add {
        /// The user's name: 1 to 63 characters from `a-z`, `0-9` and `-`.
        name: String,
        /// The new user's rights.
        rights: Rights,
        /// The hash of the user's token.
        token: TokenHash,
    },
    /// Replace a user's rights.
    SetRights {
        /// The name of an existing user.
        name: String,
        /// The complete new rights.
        rights: Rights,
    },
    /// Rotate a user's secret token.
    Renew {
        /// The name of an existing user.
        name: String,
        /// The hash of the new token.
        token: TokenHash,
        /// Whether the previous token is revoked at once. Otherwise it stays valid until the next renewal.
        is_at_once: bool,
    },
    /// Remove a user and disconnect its clients.
    Remove {
        /// The user's name; an unknown name is not an error.
        name: String,
    },
    /// Set whether the nodes admit callers without credentials.
    AdmitStrangers(bool),
}

/// What becomes of a user's subscriptions and schedules when the user loses the permissions that they need.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Dependents {
    /// They are removed in the same step. The messages that they have sent stay.
    End,
    /// They go on working.
    Keep,
}

/// Why users cannot be changed as asked.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode, thiserror::Error)]
#[non_exhaustive]
pub enum AccessError {
    /// The user name is invalid or reserved.
    #[error(
        "invalid user name `{name}`: use 1 to {USER_NAME_BYTES_MAX} characters of a-z, 0-9 and -; `{ADMINISTRATOR}` \
         is reserved"
    )]
    Name {
        /// The rejected name.
        name: String,
    },
    /// A queue pattern is invalid.
    #[error("invalid pattern `{pattern}`: use a name, or a prefix followed by *")]
    Pattern {
        /// The rejected pattern.
        pattern: String,
    },
    /// A certificate name is empty, or reserved for the cluster's own certificates.
    #[error("invalid certificate name `{name}`: use a host name, like shop.example.com")]
    Certificate {
        /// The rejected name.
        name: String,
    },
    /// The limit on users or patterns is exceeded.
    #[error("too many {what}: the limit is {max}")]
    TooMany {
        /// The kind of item that is over its limit: `users` or `patterns`.
        what: String,
        /// The greatest number allowed.
        max: u64,
    },
    /// A user with this name already exists.
    #[error(
        "user `{name}` already exists; change its permissions with `posthaste user set {name}`, or issue new \
         credentials with `posthaste user renew {name}`"
    )]
    Exists {
        /// The name of the existing user.
        name: String,
    },
    /// The user does not exist.
    #[error("there is no user `{name}`; `posthaste users` lists them")]
    NoSuchUser {
        /// The name that was not found.
        name: String,
    },
    /// The user's subscriptions or schedules would outlive its permissions; see [`Dependents`].
    #[error(
        "`{name}` has created subscriptions or schedules that would go on working without its permissions: {listed}; \
         run `posthaste user set` or `posthaste user remove` with `--dependents end` or `--dependents keep`"
    )]
    HasDependents {
        /// The user's name.
        name: String,
        /// The first few of them.
        listed: String,
    },
    /// The same where the creator is unknown: for those from before feature level 11, and for a dead-letter or expiry
    /// queue. They are never ended for a user.
    #[error(
        "`{name}` may have created subscriptions, schedules or routes that would go on working without its permissions: \
         {listed}; remove those that are its own, and run `posthaste user set` or `posthaste user remove` with \
         `--dependents keep` for the others"
    )]
    MayHaveDependents {
        /// The user's name.
        name: String,
        /// The first few of them.
        listed: String,
    },
}

/// The outcome of a change to the users, as stored in the log.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
#[allow(clippy::large_enum_variant, reason = "a released variant cannot be boxed")]
pub enum ResolvedAccessChange {
    /// Adds or replaces this user.
    User(User),
    /// Removes this user.
    Removed(UserId),
    /// See [`AccessChange::AdmitStrangers`].
    AdmitStrangers(bool),
    /// Replaces a user's rights, or removes the user if there are none, and ends its [`Dependents`]. Since level 11.
    Revoked(UserId, Option<Rights>),
}

impl ResolvedAccessChange {
    pub(crate) fn write(&self, payload: &mut Vec<u8>) {
        payload.push(Control::Users.tag());
        encoding::encode_into(self, payload);
    }

    /// Decodes the change to the users in a log entry; `None` if the entry is of another type.
    ///
    /// # Errors
    /// The payload is damaged, or was written by a newer build.
    pub fn read(kind: EntryKind, payload: &[u8]) -> Result<Option<Self>, WireError> {
        Control::Users.read(kind, "a change of users", payload)
    }
}

impl Rights {
    fn check(&self) -> Result<(), AccessError> {
        let reserved = self.certificates.iter().find(|name| name.ends_with(".posthaste"));
        if let Some(name) = reserved.or(self.certificates.iter().find(|name| name.is_empty())) {
            return Err(AccessError::Certificate { name: name.clone() });
        }
        let all = [
            &self.send,
            &self.receive,
            &self.browse,
            &self.manage,
            &self.read_keys,
            &self.write_keys,
            &self.certificates,
        ];
        let count = all.iter().map(|patterns| patterns.len()).sum::<usize>();
        if count > PATTERNS_MAX {
            return Err(AccessError::TooMany { what: "patterns".into(), max: PATTERNS_MAX as u64 });
        }
        let is_wrong = |pattern: &&String| {
            let name = pattern.strip_suffix('*').unwrap_or(pattern);
            let is_too_long = match super::as_topic_pattern(name) {
                Some(topic) => topic.len() > limits::TOPIC_NAME_BYTES_MAX,
                None => name.len() > limits::NAME_BYTES_MAX,
            };
            pattern.is_empty() || name.contains('*') || is_too_long
        };
        match all[..6].iter().copied().flatten().find(is_wrong) {
            Some(pattern) => Err(AccessError::Pattern { pattern: pattern.clone() }),
            None => Ok(()),
        }
    }
}

impl Access {
    /// Validates a change and computes the outcome to log.
    pub(crate) fn resolve_change(
        &self,
        change: &AccessChange,
    ) -> Result<ResolvedAccessChange, AccessError> {
        let known = |name: &String| {
            self.named(name).cloned().ok_or_else(|| AccessError::NoSuchUser { name: name.clone() })
        };
        Ok(match change {
            AccessChange::Add { name, rights, token } => {
                ResolvedAccessChange::User(self.add(name, rights, *token)?)
            }
            AccessChange::SetRights { name, rights } => {
                rights.check()?;
                ResolvedAccessChange::User(User { rights: rights.clone(), ..known(name)? })
            }
            AccessChange::Renew { name, token, is_at_once } => {
                let mut user = known(name)?;
                user.tokens.retain(|other| other != token && *other != TokenHash::RENEWED);
                user.tokens.truncate(usize::from(!is_at_once));
                user.tokens.insert(0, *token);
                user.tokens.push(TokenHash::RENEWED);
                ResolvedAccessChange::User(user)
            }
            // No stored user has id 0, so removing an unknown name does nothing.
            AccessChange::Remove { name } => {
                ResolvedAccessChange::Removed(self.named(name).map_or(UserId::ZERO, |user| user.id))
            }
            AccessChange::AdmitStrangers(admits) => ResolvedAccessChange::AdmitStrangers(*admits),
        })
    }

    fn add(&self, name: &str, rights: &Rights, token: TokenHash) -> Result<User, AccessError> {
        let is_letter = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        let is_name =
            (1..=USER_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_letter);
        let name = name.to_string();
        if !is_name || name == ADMINISTRATOR {
            return Err(AccessError::Name { name });
        }
        rights.check()?;
        match self.named(&name) {
            // The user already exists with this token and these rights, so this is a retry of the same request.
            Some(user) if user.tokens == [token] && user.rights == *rights => Ok(user.clone()),
            Some(_) => Err(AccessError::Exists { name }),
            None if self.users.by_id().len() >= USERS_MAX => {
                Err(AccessError::TooMany { what: "users".into(), max: USERS_MAX as u64 })
            }
            None => {
                let (id, tokens) = (self.last.next(), [token].into());
                Ok(User { id, name, tokens, rights: rights.clone() })
            }
        }
    }

    /// Whether applying this outcome would change nothing.
    pub(crate) fn has_applied(&self, decided: &ResolvedAccessChange) -> bool {
        match decided {
            ResolvedAccessChange::User(user) => self.user(user.id) == Some(user),
            ResolvedAccessChange::Removed(id) => self.user(*id).is_none(),
            ResolvedAccessChange::AdmitStrangers(admits) => self.admits_strangers == Some(*admits),
            ResolvedAccessChange::Revoked(id, rights) => {
                self.user(*id).map(|it| &it.rights) == rights.as_ref()
            }
        }
    }

    /// The user whose dependents this outcome ends, and the rights that remain.
    pub fn revoked_by(&self, decided: &ResolvedAccessChange) -> Option<(&User, Rights)> {
        let ResolvedAccessChange::Revoked(id, rights) = decided else { return None };
        Some((self.user(*id)?, rights.clone().unwrap_or_default()))
    }

    /// Applies the outcome stored in the entry at `index`.
    pub fn apply(&mut self, index: LogIndex, decided: ResolvedAccessChange) {
        self.changed_at = index;
        match decided {
            ResolvedAccessChange::User(user) => {
                self.last = self.last.max(user.id);
                self.users.insert(user);
            }
            ResolvedAccessChange::Removed(id) | ResolvedAccessChange::Revoked(id, None) => {
                self.users.remove(id)
            }
            ResolvedAccessChange::Revoked(id, Some(rights)) => {
                if let Some(user) = self.user(id).cloned() {
                    self.users.insert(User { rights, ..user });
                }
            }
            ResolvedAccessChange::AdmitStrangers(admits) => self.admits_strangers = Some(admits),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use alloc::vec;

    fn change(access: &mut Access, change: AccessChange) -> Result<(), AccessError> {
        let decided = access.resolve_change(&change)?;
        let index = access.changed_at.next();
        access.apply(index, decided);
        Ok(())
    }

    fn add(access: &mut Access, name: &str, token: u8) -> Result<(), AccessError> {
        let rights = Rights { send: vec!["orders.*".into(), "log".into()], ..Rights::default() };
        let (name, token) = (name.into(), TokenHash([token; 32]));
        change(access, AccessChange::Add { name, rights, token })
    }

    #[test]
    fn what_is_asked_again_has_no_further_effect_and_numbers_are_never_given_out_twice() {
        let mut access = Access::default();
        add(&mut access, "shop", 1).unwrap();
        add(&mut access, "shop", 1).unwrap();
        assert_eq!(add(&mut access, "shop", 2), Err(AccessError::Exists { name: "shop".into() }));
        let remove = || AccessChange::Remove { name: "shop".into() };
        change(&mut access, remove()).unwrap();
        change(&mut access, remove()).unwrap();
        assert_eq!(access.users().count(), 0);
        add(&mut access, "shop", 1).unwrap();
        assert_eq!(access.named("shop").unwrap().id, UserId(2));
    }

    #[test]
    fn the_token_before_counts_until_the_next_renewal_or_not_at_all() {
        let mut access = Access::default();
        add(&mut access, "shop", 1).unwrap();
        let mut renew = |token, is_at_once| {
            let (name, token) = ("shop".into(), TokenHash([token; 32]));
            // Apply the renewal twice, as a client would after a dropped response.
            for _ in 0..2 {
                let renew = AccessChange::Renew { name: String::clone(&name), token, is_at_once };
                change(&mut access, renew).unwrap();
            }
            let user = access.named("shop").unwrap();
            user.tokens.iter().map(|token| token.0[0]).collect::<Vec<u8>>()
        };
        assert_eq!(renew(2, false), [2, 1, 0]);
        assert_eq!(renew(3, false), [3, 2, 0]);
        assert_eq!(renew(4, true), [4, 0]);
    }

    #[test]
    fn names_and_patterns_that_make_no_sense_are_refused() {
        let mut access = Access::default();
        let long = "x".repeat(64);
        for name in ["", "admin", "Shop", "a b", "a/b", &long] {
            assert_eq!(add(&mut access, name, 1), Err(AccessError::Name { name: name.into() }));
        }
        for pattern in ["", "a*b", "**"] {
            let rights = Rights { receive: vec![pattern.into()], ..Rights::default() };
            assert_eq!(rights.check(), Err(AccessError::Pattern { pattern: pattern.into() }));
        }
        let rights = Rights { send: vec!["*".into(); PATTERNS_MAX + 1], ..Rights::default() };
        assert!(matches!(rights.check(), Err(AccessError::TooMany { .. })));
    }

    #[test]
    fn an_entry_says_what_was_written_into_it_and_others_say_nothing() {
        let mut payload = Vec::new();
        ResolvedAccessChange::Removed(UserId(3)).write(&mut payload);
        let read = |kind| ResolvedAccessChange::read(kind, &payload).unwrap();
        assert_eq!(read(EntryKind::Control), Some(ResolvedAccessChange::Removed(UserId(3))));
        assert_eq!(read(EntryKind::Commands), None);
        assert!(ResolvedAccessChange::read(EntryKind::Control, &[Control::Users.tag()]).is_err());
    }
}
