//! The accounts of the users who were recently active, within the descriptors for connections to the cluster.
//!
//! One table serves all edges. Next: `account` for what is in one, `gateway` for who gets one.

use crate::account::{CLIENTS_MAX, UserConnections};
use engine::access::{Access, User};
use engine::ids::UserId;
use server::locked::Locked;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// The file descriptors budgeted for one account on one edge: each client connects to every member, and few clusters
/// have more than 7.
pub(crate) const FILE_DESCRIPTORS_PER_LANE: usize = 7 * CLIENTS_MAX;
/// The maximum number of accounts that connect to every member. Each further account uses a single connection.
const FULLY_CONNECTED_ACCOUNTS_MAX: usize = 16;

/// A token's hash, and the fingerprint of the CA that its connections trust. `None` for unauthenticated callers.
pub(crate) type AccountKey = Option<([u8; 32], String)>;
/// An account that connects on first use; the cell is empty until then.
pub(crate) type LazyAccount = Arc<OnceCell<Arc<UserConnections>>>;

pub(crate) struct Accounts {
    entries: Locked<BTreeMap<AccountKey, Entry>>,
    /// The maximum number of accounts kept; a new one evicts the one that has been idle longest.
    accounts_max: usize,
    full_accounts_max: usize,
}

struct Entry {
    used_at: Instant,
    /// The user and the rights with which the account was asked for.
    user: Option<User>,
    account: LazyAccount,
}

impl Accounts {
    /// Divides `descriptors`, after setting aside one lane for the gateway's own account.
    pub(crate) fn new(descriptors: usize, edges: usize) -> Self {
        let each = edges * FILE_DESCRIPTORS_PER_LANE;
        let full_accounts_max = (descriptors / 2 / each).clamp(1, FULLY_CONNECTED_ACCOUNTS_MAX);
        let left = descriptors.saturating_sub(full_accounts_max * each + FILE_DESCRIPTORS_PER_LANE);
        Self {
            entries: Locked::default(),
            accounts_max: full_accounts_max + left,
            full_accounts_max,
        }
    }

    /// The account of `key`, or a new one.
    pub(crate) fn find_or_add(&self, key: AccountKey, user: Option<&User>) -> LazyAccount {
        let (mut entries, used_at) = (self.entries.lock(), Instant::now());
        // An edge may have added an account with the old rights just after a change of the user evicted it.
        if let Some(entry) = entries.get_mut(&key).filter(|entry| entry.user.as_ref() == user) {
            entry.used_at = used_at;
            return entry.account.clone();
        }
        if entries.remove(&key).is_none() && entries.len() >= self.accounts_max {
            let oldest = entries.values().map(|entry| entry.used_at).min();
            entries.retain(|_, entry| Some(entry.used_at) != oldest);
        }
        let account = LazyAccount::default();
        entries.insert(key, Entry { used_at, user: user.cloned(), account: account.clone() });
        account
    }

    /// The user whose account has this key.
    pub(crate) fn user_of(&self, key: &AccountKey) -> Option<UserId> {
        Some(self.entries.lock().get(key)?.user.as_ref()?.id)
    }

    /// Whether an account that is in the table, and is about to connect, may connect to every member.
    pub(crate) fn has_room_for_full_account(&self) -> bool {
        let is_full = |it: &&Entry| it.account.get().is_none_or(|it| it.connects_to_all_members());
        self.entries.lock().values().filter(is_full).count() <= self.full_accounts_max
    }

    pub(crate) fn clear(&self) {
        self.entries.lock().clear();
    }

    /// Removes the accounts whose users have changed or are no longer admitted.
    pub(crate) fn evict_outdated(&self, access: &Access) {
        let is_current = |account: &Arc<UserConnections>| match &account.user {
            Some(user) => access.user(user.id) == Some(user),
            None => !account.name.is_empty() || access.admits_strangers != Some(false),
        };
        self.entries.lock().retain(|_, entry| entry.account.get().is_some_and(is_current));
    }
}

#[cfg(all(test, not(feature = "sim")))]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    #[test]
    fn the_accounts_of_all_edges_together_fit_the_descriptors() {
        assert_eq!(Accounts::new(6_144, 1).accounts_max, 5_803);
        for edges in 1..=64 {
            let Accounts { accounts_max, full_accounts_max: full, .. } =
                Accounts::new(6_144, edges);
            let lanes = 1 + full * edges;
            assert_eq!(lanes * FILE_DESCRIPTORS_PER_LANE + accounts_max - full, 6_144);
        }
    }

    #[test]
    fn an_account_that_was_asked_for_with_other_rights_is_replaced() {
        let (accounts, key) = (Accounts::new(6_144, 2), Some(([1; 32], String::new())));
        // Only the engine makes users, so this one is decoded from a record of zeros.
        let mut user: User =
            engine::state_machine::read_value(&mut &[0; 64][..], "a user").unwrap();
        let old = accounts.find_or_add(key.clone(), Some(&user));
        assert!(Arc::ptr_eq(&old, &accounts.find_or_add(key.clone(), Some(&user))));
        user.rights.administer = true;
        assert!(!Arc::ptr_eq(&old, &accounts.find_or_add(key, Some(&user))));
    }
}
