//! Keeps a node without keys from serving a secured directory, or other hosts. Programs check both earlier, in their
//! own words; no way of running a node gets around this.

use crate::compat::refused_directory_error;
use crate::disk::claims::DirectoryIdRegistry;
use crate::disk::secured;
use crate::net::exposure::check_is_loopback;
use crate::{NodeError, RunOptions, log};
use std::io::{self, ErrorKind};
use tokio::net::TcpListener;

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
        return Err(refused_directory_error(io::Error::other(reason)).into());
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
