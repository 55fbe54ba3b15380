//! The table of users, by id and by name.

use super::User;
use crate::ids::UserId;
use alloc::collections::{BTreeMap, BTreeSet};
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

/// All users. Encoded as the map by id alone.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Users {
    by_id: BTreeMap<UserId, User>,
    /// The hash of each user's name, with its key in `by_id`.
    by_name: BTreeSet<(u64, UserId)>,
}

fn hash(name: &str) -> u64 {
    xxh3_64(name.as_bytes())
}

impl Users {
    pub(super) fn by_id(&self) -> &BTreeMap<UserId, User> {
        &self.by_id
    }

    pub(super) fn named(&self, name: &str) -> Option<&User> {
        let hash = hash(name);
        let alike = self.by_name.range((hash, UserId::ZERO)..).take_while(|it| it.0 == hash);
        alike.map(|(_, id)| &self.by_id[id]).find(|user| user.name == name)
    }

    /// Adds a user, or replaces the one with its id.
    pub(super) fn insert(&mut self, user: User) {
        self.remove(user.id);
        self.by_name.insert((hash(&user.name), user.id));
        self.by_id.insert(user.id, user);
    }

    pub(super) fn remove(&mut self, id: UserId) {
        if let Some(user) = self.by_id.remove(&id) {
            self.by_name.remove(&(hash(&user.name), id));
        }
    }
}

impl Encode for Users {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.by_id.encode(encoder)
    }
}

impl<Context> Decode<Context> for Users {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let by_id = BTreeMap::<UserId, User>::decode(decoder)?;
        let by_name = by_id.iter().map(|(id, user)| (hash(&user.name), *id)).collect();
        Ok(Self { by_id, by_name })
    }
}

bincode::impl_borrow_decode!(Users);

#[cfg(test)]
mod tests {
    use super::super::tests::shop;
    use super::*;
    use crate::wire;

    #[test]
    fn users_are_found_by_their_present_names_also_after_decoding() {
        let mut users = Users::default();
        users.insert(shop());
        users.insert(User { id: UserId(2), name: "till".into(), ..shop() });
        users.insert(User { name: "store".into(), ..shop() });
        users.remove(UserId(2));
        let ids = ["shop", "till", "store"].map(|name| users.named(name).map(|user| user.id));
        assert_eq!(ids, [None, None, Some(UserId(1))]);
        let bytes = wire::encode(&users);
        assert_eq!(bytes, wire::encode(users.by_id()));
        assert_eq!(wire::decode("users", &bytes), Ok(users));
    }
}
