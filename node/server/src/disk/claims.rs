//! Identifies data directories, so that a node that lost its directory cannot return under the same number with its
//! votes and entries forgotten.
//!
//! Every data directory has a random id, its *claim*, which is lost with it. A node presents its claim whenever it
//! dials a peer. The peer persists the claim before it first admits the caller, and then admits no other claim under
//! that number: votes and acknowledgements from a directory that has forgotten earlier ones never count. A caller also
//! sends the claim that it expects of the callee, so a node learns that it has lost its directory even if it dials
//! nobody.
//!
//! A directory may also have been restored from an older copy. The members remember how far each one's log has reached
//! (`raft::promises`), and a node persists this now and then, since all nodes may stop together. Owns the files
//! in `files`, beside the engine's.
//!
//! Also records the settings under which the log was written before the cluster agreed on any: see
//! `DirectoryIdRegistry::restore_initial_settings`.
//!
//! A node that has moved records its new address. Its identity and its claim keep the original address, so that builds
//! without support for moves can open the directory.
//!
//! Next: `listener` and `dialer`, for the handshake; `files` for the bytes.

mod diverged;
mod files;
mod machine;
mod provisional;
mod store;

use crate::config::GivenAddresses;
use crate::log;
use engine::agreement::{ReplicatedSettings, SettingsChange};
use engine::ids::NodeId;
use engine::limits::Limits;
use engine::raft::{Claim, LogPosition};
use engine::storage::Identity;
use engine::wire::client::DirectoryIds;
use engine::wire::encode;
use engine::wire::evidence::Evidence;
use files::{
    ACCEPTED_DIRECTORY_IDS, EVIDENCE, GIVEN_SETTINGS, MEMBER_LOG_POSITIONS, NodeDirectory,
    PEER_DIRECTORY_IDS, SETTINGS, SHUNNED_ADDRESSES,
};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

#[doc(hidden)]
pub use diverged::divergence_of;
pub use files::ClaimError;
#[doc(hidden)]
pub use files::METADATA_FILES;
#[doc(hidden)]
pub use machine::{OtherMachine, custom_machine_of, set_machine};
#[doc(hidden)]
pub use store::MetadataStore;

/// How many peers' directory ids (claims) are remembered. Beyond this the lowest node numbers, the likeliest to be
/// gone, are dropped.
const KNOWN_PEERS_MAX: usize = 1_024;

/// Reads or creates the directory id (claim) with which a new node asks to join. It is durable before it is returned.
///
/// # Errors
/// It cannot be read or written, or belongs to a node at another address.
pub fn read_or_make_claim(data: &Path, address: &str) -> Result<Claim, ClaimError> {
    NodeDirectory::without_node_id(data).read_or_make_claim(address)
}

/// Checks this module's files in a node's directory, and returns all errors. Writes nothing.
#[must_use]
pub fn inspect(data: &Path, identity: &Identity) -> Vec<ClaimError> {
    let home = NodeDirectory::for_directory(data, identity);
    // If the node has not run since it joined, its claim file is not yet bound to its node id.
    let claim = home.read_directory_id(&identity.address).or_else(|error| {
        NodeDirectory::without_node_id(data).read_directory_id(&identity.address).map_err(|_| error)
    });
    let others = [
        home.read_peer_directory_ids(PEER_DIRECTORY_IDS).err(),
        home.read_evidence().err(),
        home.read_shunned_addresses().err(),
        home.read_member_log_positions().err(),
        home.read_settings().err(),
        home.read_given_settings().err(),
        home.read_address().err(),
        home.read_machine().err(),
    ];
    let of_claim = match claim {
        Ok(Some(_)) => None,
        Ok(None) => home.lost_directory_id_error(),
        Err(error) => Some(error),
    };
    of_claim.into_iter().chain(others.into_iter().flatten()).collect()
}

/// The cluster-wide settings that this directory's node was last started with, if they were recorded.
#[must_use]
pub fn given_settings(data: &Path, identity: &Identity) -> Option<SettingsChange> {
    or_default_with_warning(NodeDirectory::for_directory(data, identity).read_given_settings())
}

/// Records what [`given_settings`] returns. A failure is only logged: a full disk must not stop a node.
pub fn record_given_settings(data: &Path, identity: &Identity, given: &SettingsChange) {
    let home = NodeDirectory::for_directory(data, identity);
    if let Err(error) = home.write(GIVEN_SETTINGS, &encode(given)) {
        log::warn!("cannot write {}: {error}", home.path_of(GIVEN_SETTINGS));
    }
}

/// The last address that this directory's node has recorded for itself.
#[must_use]
pub fn address_of(data: &Path, identity: &Identity) -> String {
    let moved = NodeDirectory::for_directory(data, identity).read_address().ok().flatten();
    moved.unwrap_or_else(|| identity.address.clone())
}

/// The last committed entry that this directory's node is recorded to have stored; 0 without a record.
#[doc(hidden)]
#[must_use]
pub fn acknowledged_position(data: &Path, identity: &Identity) -> LogPosition {
    let all = NodeDirectory::for_directory(data, identity).read_member_log_positions();
    all.unwrap_or_default().remove(&identity.node).unwrap_or_default()
}

/// What this directory's node knew of lost data.
#[doc(hidden)]
#[must_use]
pub fn evidence_of(data: &Path, identity: &Identity) -> Evidence {
    or_default_with_warning(NodeDirectory::for_directory(data, identity).read_evidence())
}

/// The default limits, with the replicated settings of this directory's first start.
#[doc(hidden)]
#[must_use]
pub fn initial_limits(data: &Path, identity: &Identity) -> Limits {
    let mut limits = Limits::default();
    if let Ok(Some(settings)) = NodeDirectory::for_directory(data, identity).read_settings() {
        settings.apply(&mut limits);
    }
    limits
}

/// The content of an optional file, or the default if it could not be read; the error is only logged.
fn or_default_with_warning<T: Default>(read: Result<T, ClaimError>) -> T {
    read.inspect_err(|error| log::warn!("{error}")).unwrap_or_default()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics while it holds this lock")
}

/// The random id (claim) of this node's data directory, and the first directory id that each peer presented.
#[derive(Debug, Default)]
pub struct DirectoryIdRegistry {
    /// This node's directory and its id; `None` in simulations that never recreate a directory.
    own: Option<(Claim, NodeDirectory)>,
    known: Mutex<BTreeMap<NodeId, Claim>>,
    /// Held while a new peer is recorded, so that `known` is not locked during a write. True once the node has stopped.
    is_closed: Mutex<bool>,
    /// Handshakes queue here, so that a hanging disk holds one thread, however often new peers retry.
    write_queue: Arc<tokio::sync::Mutex<()>>,
    given: GivenAddresses,
    /// Where the node was at its first start.
    original_address: String,
    /// Where it last ran, if it is now started elsewhere.
    previous_address: Option<String>,
    /// The node has no identity yet.
    is_provisional: bool,
}

/// Which side of a handshake has lost its earlier data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub enum DirectoryMismatch {
    Caller,
    Callee,
}

impl DirectoryIdRegistry {
    /// Reads the directory ids (claims) stored in a data directory. Creates the directory's own if the directory is new
    /// or predates claims.
    ///
    /// # Errors
    /// See [`read_or_make_claim`].
    pub fn open(data: &Path, identity: &Identity) -> Result<Self, ClaimError> {
        Self::open_in(data.into(), identity)
    }

    #[doc(hidden)]
    pub fn open_in(store: MetadataStore, identity: &Identity) -> Result<Self, ClaimError> {
        let (home, address) =
            (NodeDirectory::for_directory(store.clone(), identity), &identity.address);
        if let Ok(Some(claim)) = NodeDirectory::without_node_id(store).read_directory_id(address) {
            home.remove(&[ACCEPTED_DIRECTORY_IDS.name])?;
            // The node has just joined with this directory id (claim). Rewrite the file to bind it to the new node id.
            home.write_directory_id(claim, address)?;
        }
        let claim = home.read_or_make_claim(address)?;
        // The file of the peers' directory ids may be lost without harm: other nodes store them too, and each peer is
        // recorded again when it connects.
        let known =
            Mutex::new(or_default_with_warning(home.read_peer_directory_ids(PEER_DIRECTORY_IDS)));
        let original_address = address.clone();
        Ok(Self { own: Some((claim, home)), known, original_address, ..Self::default() })
    }

    /// Determines the node's address: the `given` one, or else the last recorded one. `listed` are the addresses at
    /// which the operator expects members. A new address is recorded only when the node starts to serve there.
    #[doc(hidden)]
    pub fn locate(
        &mut self,
        identity: Identity,
        given: Option<String>,
        listed: impl IntoIterator<Item = (NodeId, String)>,
    ) -> Identity {
        let recorded = self.own.as_ref().map(|(_, home)| home.read_address());
        let last = recorded.and_then(or_default_with_warning);
        let last = last.unwrap_or_else(|| identity.address.clone());
        let (is_own, address) = (given.is_some(), given.unwrap_or_else(|| last.clone()));
        let (own, others): (BTreeMap<_, _>, BTreeMap<_, _>) =
            listed.into_iter().partition(|(_, listed)| *listed == address);
        let has_both = (is_own || !own.is_empty()) && !others.is_empty();
        let shunned = self.own.as_ref().map(|(_, home)| home.read_shunned_addresses());
        let shunned = shunned.map(or_default_with_warning).unwrap_or_default();
        self.given = GivenAddresses { is_own, others, has_both, shunned };
        self.previous_address = Some(last).filter(|last| *last != address);
        Identity { address, ..identity }
    }

    /// Where the node was at its first start.
    pub(crate) fn original_address(&self) -> &str {
        &self.original_address
    }

    /// Where the node last ran, if it is now started elsewhere.
    pub(crate) fn previous_address(&self) -> Option<&str> {
        self.previous_address.as_deref()
    }

    /// Records the address that [`locate`](Self::locate) has determined.
    pub(crate) fn record_move(&self, Identity { node, address, .. }: &Identity) {
        let (Some((_, home)), Some(last)) = (&self.own, &self.previous_address) else { return };
        match home.write_address(address) {
            Ok(()) => log::info!("node {node} was at {last}, and is at {address} from now on"),
            Err(error) => {
                log::warn!("{error}; start this node with --address {address} from now on")
            }
        }
    }

    /// The addresses that the operator gave at this start.
    pub(crate) fn configured_addresses(&self) -> &GivenAddresses {
        &self.given
    }

    /// Saves the addresses that the node does not dial, for its next start.
    pub(crate) fn save_shunned_addresses(&self, addresses: &BTreeSet<String>) {
        let Some((_, home)) = &self.own else { return };
        if let Err(error) = home.write(SHUNNED_ADDRESSES, &encode(addresses)) {
            log::warn!("cannot write {}: {error}", home.path_of(SHUNNED_ADDRESSES));
        }
    }

    /// Persists a new address that the cluster has assigned to this node.
    pub(crate) fn persist_address(&self, address: &str) {
        let Some((_, home)) = &self.own else { return };
        if let Err(error) = home.write_address(address) {
            log::warn!("{error}; start this node with --address {address} from now on");
        }
        log::info!("this node's address in the cluster has changed to {address}");
    }

    /// How far each member's log has reached, as saved by [`save_log_positions`](Self::save_log_positions).
    pub(crate) fn saved_log_positions(&self) -> BTreeMap<NodeId, LogPosition> {
        let Some((_, home)) = &self.own else { return BTreeMap::new() };
        or_default_with_warning(home.read_member_log_positions())
    }

    /// Saves how far each member's log has reached, for the next start.
    pub(crate) fn save_log_positions(&self, by: &BTreeMap<NodeId, LogPosition>) -> io::Result<()> {
        self.own.iter().try_for_each(|(_, home)| home.write(MEMBER_LOG_POSITIONS, &encode(by)))
    }

    pub(crate) fn saved_evidence(&self) -> Evidence {
        let Some((_, home)) = &self.own else { return Evidence::default() };
        or_default_with_warning(home.read_evidence())
    }

    /// Adds to the saved evidence of lost data. A failure is only logged: the other members have it too.
    #[doc(hidden)]
    pub fn save_evidence(&self, new: Evidence) {
        let (Some((_, home)), mut all) = (&self.own, self.saved_evidence()) else { return };
        if all.merge(new)
            && let Err(error) = home.write(EVIDENCE, &encode(&all))
        {
            log::warn!("cannot write {}: {error}", home.path_of(EVIDENCE));
        }
    }

    /// False in a simulation.
    pub(crate) fn is_on_disk(&self) -> bool {
        self.path().is_some()
    }

    /// The data directory; `None` in a simulation.
    pub(crate) fn path(&self) -> Option<&Path> {
        match &self.own.as_ref()?.1.store {
            MetadataStore::Directory(data) => Some(data),
            MetadataStore::Simulated { .. } => None,
        }
    }

    /// Resets the replicated settings in `limits` to those of the directory's first start, and returns the values that
    /// `limits` had. Until the cluster agrees on settings, the log must be replayed with the ones it was written with:
    /// otherwise the node would reach a different state, and lose messages that its peers have.
    pub(crate) fn restore_initial_settings(&self, limits: &mut Limits) -> ReplicatedSettings {
        let wanted = ReplicatedSettings::of(limits);
        let Some((_, home)) = &self.own else { return wanted };
        match or_default_with_warning(home.read_settings()) {
            Some(kept) => kept.apply(limits),
            None => {
                if let Err(error) = home.write(SETTINGS, &encode(&wanted)) {
                    log::warn!("cannot save the log settings: {error}");
                }
            }
        }
        wanted
    }

    /// Deletes the directory id (claim) files that a previous node left in a newly initialised directory.
    ///
    /// # Errors
    /// A file cannot be deleted, or the directory cannot be synced.
    pub fn clear(data: &Path) -> io::Result<()> {
        MetadataStore::from(data).remove(&METADATA_FILES)
    }

    /// The directory ids for a handshake with `callee`: this node's own, and the one that it expects `callee` to have.
    pub(crate) fn directory_ids_for(&self, callee: NodeId) -> Option<DirectoryIds> {
        let (caller, _) = self.own.as_ref()?;
        Some(DirectoryIds { caller: *caller, callee: self.known_id(callee) })
    }

    pub(crate) fn known_id(&self, peer: NodeId) -> Option<Claim> {
        lock(&self.known).get(&peer).copied()
    }

    /// Like [`meet`](Self::meet), but waits for the disk on another thread.
    pub(crate) async fn verify_peer(
        self: &Arc<Self>,
        caller: NodeId,
        said: Option<DirectoryIds>,
    ) -> Result<(), DirectoryMismatch> {
        if !self.is_on_disk() || self.known_id(caller).is_some() {
            return self.meet(caller, said);
        }
        let (registry, turn) = (self.clone(), self.write_queue.clone().lock_owned().await);
        #[allow(deprecated, reason = "madsim forbids it, and a simulated node has no files")]
        let meeting = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            registry.meet(caller, said)
        });
        match meeting.await {
            Ok(verdict) => verdict,
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }

    /// Waits for the write of [`verify_peer`](Self::verify_peer), and prevents further ones.
    pub(crate) fn close(&self) {
        *lock(&self.is_closed) = true;
    }

    /// Verifies the directory ids that a connecting peer sent. On first contact this blocks on the disk: the caller's
    /// messages may count only once its directory id is durable, so that no other directory can ever use its node id.
    #[doc(hidden)]
    pub fn meet(
        &self,
        caller: NodeId,
        said: Option<DirectoryIds>,
    ) -> Result<(), DirectoryMismatch> {
        let (Some((own, home)), Some(said)) = (&self.own, said) else { return Ok(()) };
        if said.callee.is_some_and(|expected| expected != *own) {
            return Err(DirectoryMismatch::Callee);
        }
        let compare =
            |before| (before == said.caller).then_some(()).ok_or(DirectoryMismatch::Caller);
        if let Some(before) = self.known_id(caller) {
            return compare(before);
        }
        let is_closed = lock(&self.is_closed);
        let mut known = lock(&self.known).clone();
        if let Some(before) = known.get(&caller) {
            return compare(*before);
        }
        if *is_closed {
            return Ok(());
        }
        if known.len() >= KNOWN_PEERS_MAX {
            known.pop_first();
        }
        known.insert(caller, said.caller);
        let file = if self.is_provisional { ACCEPTED_DIRECTORY_IDS } else { PEER_DIRECTORY_IDS };
        match home.write(file, &encode(&known)) {
            Ok(()) => *lock(&self.known) = known,
            // A full disk must not partition the cluster. The write is retried at the peer's next connection.
            Err(error) => {
                drop(is_closed);
                log::warn!("cannot save the directory id of node {caller}: {error}");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
