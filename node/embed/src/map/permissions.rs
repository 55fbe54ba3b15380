//! What a user who is no administrator may do with a map. Only keys of type `String` have prefixes.

use super::keys::prefix;
use super::protocol::{Access, MapCommand, MapQuery};
use crate::machine::Data;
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

/// What the query does, if the user may not do that.
pub(super) fn missing_for_query<K: Data>(user: &User, query: &MapQuery<K>) -> Option<String> {
    (!may_read(user, query.keys())).then(|| match query {
        MapQuery::Get { key } => format!("read the key {}", brief(key)),
        _ => format!("read all of the range {}", brief(&query.keys())),
    })
}

/// Something that the command does, and the user may not do.
pub(super) fn missing<K: Data, V>(user: &User, command: &MapCommand<K, V>) -> Option<String> {
    if matches!(command, MapCommand::SetHistoryLimit { .. } | MapCommand::DeclareKeyType { .. }) {
        return Some("administer the map".to_owned());
    }
    command.find_in_keys(|access, key| {
        let keys = (Included(key), Included(key));
        let (verb, is_permitted) = match access {
            Access::Read => ("read", may_read(user, keys)),
            Access::Write => ("write", user.rights.write_keys.iter().any(|it| covers(it, keys))),
        };
        (!is_permitted).then(|| format!("{verb} the key {}", brief(key)))
    })
}

fn brief(key: &impl std::fmt::Debug) -> String {
    format!("{key:?}").chars().take(100).collect()
}
