//! What a user who is no administrator may do with a map. Only keys of type `String` have prefixes.

use super::keys::prefix;
use super::protocol::{MapCommand, MapQuery};
use super::transaction::{Condition, Operation};
use engine::access::User;
use std::any::Any;
use std::ops::Bound::{self, Excluded, Included};

/// Whether all keys of a range match `pattern`.
fn covers<K: Any>(pattern: &str, keys: (Bound<&K>, Bound<&K>)) -> bool {
    let text = <dyn Any>::downcast_ref::<String>;
    match (pattern.strip_suffix('*'), keys.0.map(|it| text(it)), keys.1.map(|it| text(it))) {
        (Some(""), ..) => true,
        (Some(beginning), Included(Some(start)) | Excluded(Some(start)), end) => {
            start.starts_with(beginning)
                && (matches!(end, Included(Some(end)) | Excluded(Some(end)) if end.starts_with(beginning))
                    || end == prefix(beginning).1.as_ref().map(Some))
        }
        (None, Included(Some(start)), Included(Some(end))) => start == pattern && end == pattern,
        _ => false,
    }
}

fn may_read<K: Any>(user: &User, keys: (Bound<&K>, Bound<&K>)) -> bool {
    user.rights.read_keys.iter().chain(&user.rights.write_keys).any(|pattern| covers(pattern, keys))
}

pub(super) fn permits_query<K: Any>(user: &User, query: &MapQuery<K>) -> bool {
    may_read(user, query.keys())
}

pub(super) fn permits<K: Any, V>(user: &User, command: &MapCommand<K, V>) -> bool {
    let reads = |key: &K| may_read(user, (Included(key), Included(key)));
    let writes = |key: &K| {
        user.rights.write_keys.iter().any(|it| covers(it, (Included(key), Included(key))))
    };
    match command {
        MapCommand::Insert { key, .. }
        | MapCommand::CompareAndSet { key, .. }
        | MapCommand::Remove { key }
        | MapCommand::CompareAndRemove { key, .. }
        | MapCommand::Lock { key, .. }
        | MapCommand::GrantLease { name: key, .. } => writes(key),
        MapCommand::RenewLease(id) | MapCommand::RevokeLease(id) => writes(&id.name),
        MapCommand::SetHistoryLimit { .. } => false,
        MapCommand::Commit(transaction) => {
            transaction.when.iter().all(|condition| match condition {
                Condition::Exists(key) | Condition::Absent(key) | Condition::Revision(key, _) => {
                    reads(key)
                }
                Condition::Held(id) => reads(&id.name),
            }) && transaction.operations().all(|operation| match operation {
                Operation::Get(key) => reads(key),
                Operation::Put(key, _) | Operation::Remove(key) => writes(key),
                Operation::PutLeased(key, _, id) => writes(key) && writes(&id.name),
            })
        }
    }
}
