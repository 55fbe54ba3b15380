//! Operations on a data directory that several commands share. Next: `server::bootstrap`.

use super::Failure;
use crate::DiskPort;
use crate::claims::address_of;
use crate::disk::{FileDisk, secured};
use crate::security::Secret;
use client::{Client, Options};
use engine::storage::disk::FileName;
use engine::storage::format::decode_identity;
use engine::storage::{Identity, Store};
use server::bootstrap::{DataDirectory, node_addresses, read_identity};
use std::path::Path;

/// Opens and locks the directory of an existing node.
pub(super) fn open(data: &Path) -> Result<(FileDisk, Identity), Failure> {
    let mut disk = FileDisk::open(data)?;
    let identity = read_identity(&mut disk, data)?;
    Ok((disk, identity))
}

/// Opens the directory of an existing node, to run it. The errors name commands.
pub(super) fn open_to_serve(data: &Path) -> Result<DataDirectory, Failure> {
    let (disk, identity) = open(data)?;
    Ok(DataDirectory::open_with_identity(data, disk, identity)?)
}

/// Creates a directory. The secret is stored first, so that the node can never start without it.
pub(super) fn create(data: &Path, secret: Option<&Secret>) -> Result<FileDisk, Failure> {
    let disk = FileDisk::create(data)?;
    if let Some(secret) = secret {
        secret.keep(data)?;
        secured::mark(data)?;
    }
    Ok(disk)
}

/// Formats a new data directory with this node's identity.
pub(super) fn format(disk: &mut FileDisk, data: &Path, identity: &Identity) -> Result<(), Failure> {
    Store::format(disk.recovery(), identity)
        .map_err(|error| format!("cannot initialise {}: {error}", data.display()).into())
}

/// The address of the node in a directory, which may be in use.
pub(super) fn recorded_address(data: &Path) -> Option<String> {
    let bytes = std::fs::read(data.join(FileName::Identity.to_string())).ok()?;
    Some(address_of(data, &decode_identity(&bytes).ok()?))
}

/// Connects a running node to its own cluster.
pub(super) async fn connect_to_own_cluster(
    data: &Path,
    identity: &Identity,
) -> Result<Client, Failure> {
    let options = Options { cluster: Some(identity.cluster), ..Options::default() };
    connect(data, &node_addresses(identity), options).await
}

/// Connects to the directory's cluster; as its administrator, if it is secured.
pub(super) async fn connect(
    data: &Path,
    nodes: &[String],
    options: Options,
) -> Result<Client, Failure> {
    Ok(match Secret::of(data)? {
        Some(secret) => Client::connect_as(secret.administrator(nodes.to_vec())?, options).await?,
        None => Client::connect(nodes, options).await?,
    })
}
