//! Parses `HOST:PORT`, and lists of addresses, for flags, variables and files alike.

use std::str::FromStr;

/// Splits `HOST:PORT`. An IPv6 host keeps its brackets.
///
/// # Errors
/// What is wrong with it, and the form to use.
pub fn parse_host_port(text: &str) -> Result<(&str, u16), String> {
    let form = |what: &str| format!("`{text}` {what}; write it as HOST:PORT, like 10.0.0.4:7400");
    if text.contains("://") {
        return Err(form("is a URL and not an address"));
    }
    let (host, port) =
        text.rsplit_once(':').ok_or_else(|| form("is not an address: it has no port"))?;
    let is_host = |c: char| c.is_alphanumeric() || "-_.:[]%".contains(c);
    if host.is_empty() || !host.chars().all(is_host) && host != "*" {
        return Err(form("is not an address: invalid host name"));
    }
    let port =
        port.parse().map_err(|_| form("is not an address: a port is a number from 1 to 65535"))?;
    Ok((host, port))
}

/// The items of a list, which commas, white space or both separate.
pub fn list_items(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c == ',' || c.is_whitespace()).filter(|item| !item.is_empty())
}

/// The items of a flag or key that may be repeated, and each time holds a list.
#[must_use]
pub fn flatten_lists(lists: &[String]) -> Vec<String> {
    lists.iter().flat_map(|list| list_items(list)).map(str::to_owned).collect()
}

/// Reads the nodes that a client connects to. A URL counts as its host and port, if it says no more than that.
///
/// # Errors
/// An item is not an address.
pub fn parse_nodes(text: &str) -> Result<Vec<String>, String> {
    let parse = |item: &str| {
        let address = item.split_once("://").map_or(item, |(_, rest)| rest.trim_end_matches('/'));
        parse_host_port(address).map(|_| address.to_owned())
    };
    list_items(text).map(parse).collect()
}

/// The value of a flag that takes a list, with at least one item.
#[derive(Clone, Debug)]
pub struct List<T>(pub Vec<T>);

impl<T: FromStr<Err = String>> FromStr for List<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let items: Vec<T> = list_items(text).map(str::parse).collect::<Result<_, _>>()?;
        // An unset variable in `--member "$MEMBERS"` must not count as an omitted flag.
        if items.is_empty() { Err("the list is empty".to_owned()) } else { Ok(Self(items)) }
    }
}

impl<T> IntoIterator for List<T> {
    type Item = T;
    type IntoIter = std::vec::IntoIter<T>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}
