//! The rule for every listener: without a secret it stays on loopback, unless the operator opens it on purpose.

use std::net::ToSocketAddrs;

/// A listener of an unsecured node that other hosts could reach.
#[derive(Debug, thiserror::Error)]
#[error(
    "{address} is not a loopback address, and the cluster has no secret, so anyone who can reach it would have access"
)]
pub struct Exposed {
    address: String,
}

/// Checks an address at which a node without a secret is to listen. Blocks while a host name is resolved.
///
/// # Errors
/// It is not known to be a loopback address.
pub fn check_is_loopback(address: &str) -> Result<(), Exposed> {
    let is_loopback = address
        .to_socket_addrs()
        .is_ok_and(|mut all| all.all(|it| it.ip().to_canonical().is_loopback()));
    if is_loopback { Ok(()) } else { Err(Exposed { address: address.to_owned() }) }
}
