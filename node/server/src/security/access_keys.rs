//! The secret keys with which AWS clients sign.
//!
//! Checking a signature requires the key itself, and the log must hold nothing that grants access. So a key is derived
//! from the cluster's secret and the hash of a user's token, and becomes invalid when either is revoked. The key is
//! also accepted in place of that token, which lets the HTTP listener connect as the user. The administrator's token is
//! derived already, and is its own key.

use super::{Secret, Security};
use engine::access::{TokenHash, User};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

type Key = Zeroizing<[u8; 32]>;

fn derive(secret: &Secret, token: &TokenHash) -> Key {
    secret.derive(&format!("secret access key of {}", hex::encode(token.0)))
}

impl Security {
    /// Derives the signing key for a token from the active cluster secret.
    pub(crate) fn secret_key(&self, token: &TokenHash) -> Key {
        derive(&self.keys().secrets[0], token)
    }

    /// All valid signing keys of a user, or of the administrator if `user` is `None`.
    #[doc(hidden)]
    pub fn secret_keys(&self, user: Option<&User>) -> Vec<Key> {
        let of = |secret: &Secret| match user {
            Some(user) => user.tokens.iter().map(|token| derive(secret, token)).collect(),
            None => vec![secret.derive(super::ADMINISTRATOR_TOKEN_LABEL)],
        };
        self.keys().secrets.iter().flat_map(of).collect()
    }

    /// The user's token from which this key is derived, if any.
    pub(crate) fn token_for_access_key(&self, user: &User, key: &[u8; 32]) -> Option<TokenHash> {
        let keys = self.keys();
        let gives_key = |token: &TokenHash| {
            keys.secrets.iter().any(|secret| bool::from(derive(secret, token).ct_eq(key)))
        };
        user.tokens.iter().copied().find(gives_key)
    }
}
