//! A map without its types: for code that is compiled once, and to decode each entry by itself.

use super::machine::ReplicatedMap;
use super::protocol::{Change, Entry, MapCommand, MapQuery, MapReply};
use crate::codec::{self, opaque::Opaque};
use crate::error::{DecodeError, Error};
use crate::handle::{Handle, own_reply};
use crate::machine::Data;

pub(super) type UntypedMap = Handle<ReplicatedMap<Opaque, Opaque>>;
pub(super) type UntypedChange = Change<Opaque, Opaque>;
pub(super) type UntypedReply = MapReply<Opaque, Opaque>;

impl<V> Entry<V> {
    pub(super) fn with_value<T>(&self, value: T) -> Entry<T> {
        let Self { revision, expires_at_millis, lease, .. } = *self;
        Entry { value, revision, expires_at_millis, lease }
    }
}

impl UntypedChange {
    pub(super) fn decode<K: Data, V: Data>(&self) -> Result<Change<K, V>, Error> {
        let Self { key, revision, entry } = self;
        let decode = || -> Result<_, DecodeError> {
            let entry =
                entry.as_ref().map(|it| it.value.decode().map(|value| it.with_value(value)));
            Ok(Change { key: key.decode()?, revision: *revision, entry: entry.transpose()? })
        };
        decode().map_err(|error| Error::UndecodableEntry {
            key: format!("{key:?}"),
            revision: *revision,
            error,
        })
    }
}

/// The entries in the reply to a request that had no effect.
pub(super) fn entries_of_reply(request: &[u8], reply: &[u8]) -> Option<Vec<UntypedChange>> {
    let entries = match own_reply::<UntypedReply>(reply).ok()? {
        MapReply::Changes { changes, .. } => return Some(changes),
        MapReply::Page(entries) => entries,
        MapReply::Scanned(page) => page.entries,
        MapReply::Found(entry) => vec![(key_of_request(request)?, entry?)],
        _ => return None,
    };
    Some(
        entries
            .into_iter()
            .map(|(key, it)| Change { key, revision: it.revision, entry: Some(it) })
            .collect(),
    )
}

fn key_of_request(request: &[u8]) -> Option<Opaque> {
    if let Ok(MapQuery::Get { key }) = codec::decode_query(request) {
        return Some(key);
    }
    let command: MapCommand<Opaque, Opaque> = codec::decode_command(request).ok()?;
    command.find_in_keys(|_, key| Some(key.clone()))
}
