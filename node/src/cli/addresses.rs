//! Validates member addresses: a `HOST:PORT` that other machines can reach.
//!
//! Owns the rules and their error messages. Addresses are passed on to peers and clients, so one that means "this
//! machine" would make each of them connect to itself.

use engine::wire::client::PEER_ADDRESS_BYTES_MAX;
use server::address_book::host_of;
use server::addresses::{List, parse_host_port};
use std::net::{IpAddr, TcpListener};
use std::str::FromStr;

/// Checks the address of a member: that it has a host and a port, and that other machines can connect to it.
///
/// # Errors
/// The address is malformed or names no single host; the message gives the remedy.
pub fn parse_address(text: &str) -> Result<String, String> {
    let address = parse_dial_address(text)?;
    let host = host_of(&address);
    if is_wildcard_or_multicast(host) {
        return Err(format!(
            "`{host}` is a wildcard address, which other nodes cannot connect to. Give this machine's host name or \
             IP address; use `{text}` with --listen"
        ));
    }
    Ok(address)
}

/// Checks an address that only this machine dials: it needs a host and a port.
fn parse_dial_address(text: &str) -> Result<String, String> {
    let text = text.trim();
    let (_, port) = parse_host_port(text)?;
    if text.len() > PEER_ADDRESS_BYTES_MAX {
        return Err(format!("address too long: the limit is {PEER_ADDRESS_BYTES_MAX} bytes"));
    }
    if port == 0 {
        return Err(format!(
            "port 0 in `{text}` is not allowed, because other nodes need a fixed port; choose one, like 7400"
        ));
    }
    Ok(text.to_owned())
}

/// An item of a flag that lists addresses which only this machine dials.
#[derive(Clone, Debug)]
pub(super) struct DialAddress(String);

impl DialAddress {
    pub(super) fn all(lists: Vec<List<Self>>) -> Vec<String> {
        lists.into_iter().flatten().map(|it| it.0).collect()
    }
}

impl FromStr for DialAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_dial_address(text).map(Self)
    }
}

fn ip_of(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[').trim_end_matches(']').parse().ok()
}

pub(super) fn is_wildcard_or_multicast(host: &str) -> bool {
    let is_no_place = |ip: IpAddr| {
        let ip = ip.to_canonical();
        ip.is_unspecified() || ip.is_multicast() || ip == IpAddr::from([255; 4])
    };
    host == "*" || host == "0" || ip_of(host).is_some_and(is_no_place)
}

/// Whether the host is a loopback name or address.
fn is_loopback(address: &str) -> bool {
    let host = host_of(address);
    let name = host.trim_end_matches('.').to_ascii_lowercase();
    name == "localhost"
        || name.ends_with(".localhost")
        || ip_of(host).is_some_and(|ip| ip.to_canonical().is_loopback())
}

/// Whether the host is this machine. A name that does not resolve counts as remote.
pub(super) fn is_local_host(address: &str) -> bool {
    // Test by binding a socket, which succeeds only for an address of this machine.
    let host = host_of(address).trim_start_matches('[').trim_end_matches(']');
    TcpListener::bind((host, 0)).is_ok()
}

/// Whether the host in `address` is `name`, ignoring everything from the first dot.
pub(super) fn has_host_name(address: &str, name: &str) -> bool {
    let label = |name: &str| name.split('.').next().unwrap_or_default().to_ascii_lowercase();
    !name.is_empty() && label(host_of(address)) == label(name)
}

/// Refuses a loopback address if there are remote members, which would connect to themselves.
///
/// # Errors
/// Loopback and remote addresses are mixed; the message names one address of each.
pub fn check_no_loopback_mix<'a>(
    addresses: impl Iterator<Item = &'a str> + Clone,
) -> Result<(), String> {
    let Some(loopback) = addresses.clone().find(|address| is_loopback(address)) else {
        return Ok(());
    };
    // Resolve names only if there is a loopback address.
    let remote =
        addresses.filter(|address| !is_loopback(address)).find(|address| !is_local_host(address));
    match remote {
        Some(remote) => Err(format!(
            "{loopback} is a loopback address, which {remote} cannot reach. Give this machine's host name or IP \
             address"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    #[test]
    fn addresses_that_others_can_call_are_taken() {
        for text in [
            "10.0.0.4:7400",
            "node-1:7400",
            "posthaste_1.example.:7400",
            "[::1]:7400",
            "[fe80::1%eth0]:1",
        ] {
            assert_eq!(parse_address(text).unwrap(), text);
        }
    }

    #[test]
    fn addresses_that_nobody_can_call_are_refused_with_what_to_do() {
        let refusal = |text: &str| parse_address(text).unwrap_err();
        for text in [
            "0.0.0.0:7400",
            "[::]:7400",
            ":::7400",
            "*:7400",
            "0:7400",
            "224.0.0.1:7400",
            "255.255.255.255:1",
        ] {
            assert!(refusal(text).contains("with --listen"), "{}", refusal(text));
        }
        assert!(refusal("[::ffff:0.0.0.0]:7400").contains("is a wildcard address"));
        assert!(refusal("a:0").contains("port 0"), "{}", refusal("a:0"));
        for text in
            ["", "host", ":7400", "host:", "h:70000", "http://10.0.0.1:7400", "a b:1", "a,b:1"]
        {
            assert!(refusal(text).contains("HOST:PORT, like"), "{}", refusal(text));
        }
    }

    #[test]
    fn a_machine_is_known_by_its_name_in_any_domain() {
        assert!(has_host_name("posthaste-1.posthaste:7400", "posthaste-1"));
        assert!(has_host_name("N1:7400", "n1.example"));
        assert!(!has_host_name("posthaste-1.posthaste:7400", "posthaste-11"));
        assert!(!has_host_name(":7400", ""));
    }

    #[test]
    fn localhost_is_refused_beside_other_machines_and_taken_among_its_own() {
        let check = |list: &[&str]| check_no_loopback_mix(list.iter().copied());
        assert_eq!(check(&["localhost:1", "127.0.0.1:2", "[::1]:3"]), Ok(()));
        // 198.51.100.0/24 is reserved for documentation (RFC 5737).
        assert_eq!(check(&["198.51.100.1:1", "198.51.100.2:1"]), Ok(()));
        for loopback in ["localhost:1", "127.0.0.1:1", "[::1]:1", "LOCALHOST:1"] {
            let error = check(&["198.51.100.1:1", loopback]).unwrap_err();
            assert!(error.contains("198.51.100.1:1 cannot reach"), "{error}");
        }
    }
}
