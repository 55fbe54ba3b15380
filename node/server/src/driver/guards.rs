//! What no way of running a node gets around: without keys it serves no secured directory and no other hosts, and a
//! copy does not run beside its original. Programs check the keys earlier, in their own words.

use crate::disk::claims::DirectoryIdRegistry;
use crate::disk::secured;
use crate::net::dialer::{DialError, call_once};
use crate::net::exposure::check_is_loopback;
use crate::security::TlsHandshakeError;
use crate::{NodeConfig, NodeError, RunOptions, log};
use engine::wire::client::{Greeting, Refusal};
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::timeout;

/// How long a start waits for an answer from where the node last ran: if it has moved, and otherwise.
const ORIGINAL_TIMEOUTS: [Duration; 2] = [Duration::from_secs(2), Duration::from_millis(300)];

/// Call before the node listens. If it has not moved and listens at its own address, that is proof enough.
pub(super) async fn check_is_no_copy(
    NodeConfig { identity, listen, .. }: &NodeConfig,
    directory: &DirectoryIdRegistry,
    options: &RunOptions,
) -> Result<(), NodeError> {
    let (address, limit) = match directory.previous_address() {
        Some(address) => (address, ORIGINAL_TIMEOUTS[0]),
        None if *listen != identity.address && !directory.original_address().is_empty() => {
            (identity.address.as_str(), ORIGINAL_TIMEOUTS[1])
        }
        None => return Ok(()),
    };
    let (node, cluster) = (identity.node, identity.cluster);
    let call = call_once((identity, options.security.as_ref()), (node, address), None);
    let Ok(Ok((Greeting::Refused(Refusal::NotAMember { .. }), _))) =
        timeout(limit, Box::pin(call)).await
    else {
        return Ok(());
    };
    let reason = format!(
        "node {node} of cluster {cluster} is running at {address}, so this data directory is a copy. To move the \
         node, stop it there first. To make a separate cluster from copies, start all of them with \
         --restore-volumes {cluster}, or see `posthasted recover-from-lost-quorum --help`"
    );
    Err(NodeError::Refused { reason })
}

/// Call before the node listens. Binding proves that its new address is free, unless it listens at another.
pub(super) async fn check_new_address(
    NodeConfig { identity, listen, .. }: &NodeConfig,
    directory: &DirectoryIdRegistry,
    options: &RunOptions,
) -> Result<(), NodeError> {
    let (node, address) = (identity.node, &identity.address);
    if directory.previous_address().is_none() || listen == address {
        return Ok(());
    }
    let call = call_once((identity, options.security.as_ref()), (node, address), None);
    let is_taken = matches!(
        timeout(ORIGINAL_TIMEOUTS[1], Box::pin(call)).await,
        Ok(Ok((Greeting::Refused(Refusal::WrongNode { .. }), _))
            | Err(DialError::NotEncrypted(TlsHandshakeError::OtherNode(_))))
    );
    if !is_taken {
        return Ok(());
    }
    let reason = format!(
        "another node runs at {address}, so node {node} cannot move there; check --node and --address"
    );
    Err(NodeError::Refused { reason })
}

pub(super) fn check_directory(
    directory: &DirectoryIdRegistry,
    options: &RunOptions,
) -> Result<(), NodeError> {
    let Some(data) = directory.path() else { return Ok(()) };
    if options.security.is_some() {
        // A full disk must not keep a node from starting.
        if let Err(error) = secured::mark(data) {
            log::warn!("cannot mark {} as secured: {error}", data.display());
        }
    } else if secured::was_secured(data) {
        let reason =
            format!("{} belongs to a secured cluster; set `RunOptions::security`", data.display());
        return Err(NodeError::Refused { reason });
    }
    Ok(())
}

pub(super) fn check_listener(
    listener: &TcpListener,
    options: &RunOptions,
) -> Result<(), NodeError> {
    // Nobody can reach a simulated network.
    if options.security.is_some() || options.is_insecure || cfg!(feature = "sim") {
        return Ok(());
    }
    let address = listener.local_addr().map(|it| it.to_string()).unwrap_or_default();
    check_is_loopback(&address).map_err(|exposed| {
        let remedy =
            "set `RunOptions::security`, or on a trusted network `RunOptions::is_insecure`";
        let error = io::Error::new(ErrorKind::PermissionDenied, format!("{exposed}; {remedy}"));
        NodeError::Listen { address, error }
    })
}
