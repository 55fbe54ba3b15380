//! The directory ids of a node that has no identity yet.

use super::DirectoryIdRegistry;
use super::files::{
    ACCEPTED_DIRECTORY_IDS, ClaimError, METADATA_FILES, NodeDirectory, OWN_DIRECTORY_ID,
    PEER_DIRECTORY_IDS,
};
use super::lock;
use super::store::MetadataStore;
use engine::ids::NodeId;
use engine::raft::Claim;
use engine::storage::Identity;
use engine::wire::encode;
use std::collections::BTreeMap;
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
                unbound.remove(&METADATA_FILES)?;
                unbound.read_or_make_claim(&founder.address)?
            }
            claim => claim?,
        };
        let home = NodeDirectory::for_directory(store, founder);
        let known = match home.read_peer_directory_ids(ACCEPTED_DIRECTORY_IDS) {
            // It was written for another member list.
            Err(ClaimError::Damaged { .. }) => Default::default(),
            known => known?,
        };
        let (own, known) = (Some((claim, home)), Mutex::new(known));
        Ok((Self { own, known, is_provisional: true, ..Self::default() }, claim))
    }

    /// The directory that this node has accepted for each other member.
    pub(crate) fn accepted(&self) -> BTreeMap<NodeId, Claim> {
        lock(&self.known).clone()
    }

    /// Makes room for the directory `claim` of a member.
    pub(crate) fn forget_other_than(&self, node: NodeId, claim: Claim) {
        lock(&self.known).retain(|other, known| *other != node || *known == claim);
    }

    /// Passes the accepted directories on to the initial member that this node is about to become.
    pub(crate) fn hand_over(&self, founder: &Identity) -> Result<(), ClaimError> {
        let Some((_, provisional)) = &self.own else { return Ok(()) };
        let home = NodeDirectory::for_directory(provisional.store.clone(), founder);
        home.write(PEER_DIRECTORY_IDS, &encode(&self.accepted()))
            .map_err(|error| ClaimError::Io { file: home.path_of(PEER_DIRECTORY_IDS), error })
    }

    /// Removes all but the directory's own id, before it joins or restores a cluster.
    pub(crate) fn forget_peers(&self) -> Result<(), ClaimError> {
        let names =
            Vec::from_iter(METADATA_FILES.into_iter().filter(|it| *it != OWN_DIRECTORY_ID.name));
        self.own.iter().try_for_each(|(_, home)| home.remove(&names))
    }
}
