//! The directory ids of a node that has no identity yet.

use super::DirectoryIdRegistry;
use super::files::{ClaimError, METADATA_FILES, NodeDirectory, OWN_DIRECTORY_ID};
use super::store::MetadataStore;
use engine::raft::Claim;
use engine::storage::Identity;
use std::sync::Mutex;

impl DirectoryIdRegistry {
    /// Opens or creates the ids of a directory that may become that of `founder`. Its own id stays valid if it joins
    /// under another identity instead.
    pub(crate) fn provisional(
        store: MetadataStore,
        founder: &Identity,
    ) -> Result<(Self, Claim), ClaimError> {
        let unbound = NodeDirectory::without_node_id(store.clone());
        let claim = match unbound.read_or_make_claim(&founder.address) {
            // An earlier, unfinished first start used a different address.
            Err(ClaimError::OtherAddress { .. }) => {
                remove(&store, &METADATA_FILES)?;
                unbound.read_or_make_claim(&founder.address)?
            }
            claim => claim?,
        };
        let home = NodeDirectory::for_directory(store, founder);
        let known = match home.read_peer_directory_ids() {
            // It was written for another member list.
            Err(ClaimError::Damaged { .. }) => Default::default(),
            known => known?,
        };
        Ok((Self { own: Some((claim, home)), known: Mutex::new(known), ..Self::default() }, claim))
    }

    /// Removes all but the directory's own id, before it gets another identity than the provisional one.
    pub(crate) fn forget_peers(&self) -> Result<(), ClaimError> {
        let names =
            Vec::from_iter(METADATA_FILES.into_iter().filter(|it| *it != OWN_DIRECTORY_ID.name));
        self.own.iter().try_for_each(|(_, home)| remove(&home.store, &names))
    }
}

fn remove(store: &MetadataStore, names: &[&str]) -> Result<(), ClaimError> {
    store.remove(names).map_err(|error| ClaimError::Io { file: store.path_of(""), error })
}
