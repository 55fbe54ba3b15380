//! Identifies data directories, so that a node that lost its directory cannot return under the same number with its
//! votes and entries forgotten.
//!
//! Every data directory has a random claim, which is lost with it. A node presents its claim whenever it dials a peer.
//! The peer persists the claim before it first admits the caller, and then admits no other claim under that number:
//! votes and acknowledgements from a directory that has forgotten earlier ones never count. A caller also sends the
//! claim that it expects of the callee, so a node learns of its loss even if it dials nobody.
//!
//! A directory may also be an older copy of itself. The members remember how far each one's log has reached
//! (`raft::vouched`), and a node persists this at shutdown, since all nodes may be stopped together. Owns the files
//! `claim`, `known`, `vouched`, `settings` and `address`, beside the engine's.
//!
//! Also records the settings under which the log was written before the cluster agreed on any: see
//! `Claims::keep_settings`.
//!
//! A node that has moved records its new address. Its identity and its claim keep the original address, so that builds
//! without support for moves can open the directory.
//!
//! Next: `listener` and `dialer`, where nodes meet.
//!
//! ```text
//!  claim: the directory's own claim, and the address of its node
//!  0        8     11  12
//!  +--------+-----+---+--------------------------------------+
//!  |checksum|"PHC"|ver| bincode of `(Claim, String)`         |
//!  +--------+-----+---+--------------------------------------+
//!
//!  known: the claims of other nodes
//!  0        8     11  12
//!  +--------+-----+---+--------------------------------------+
//!  |checksum|"PHK"|ver| bincode of `BTreeMap<NodeId, Claim>` |
//!  +--------+-----+---+--------------------------------------+
//!
//!  vouched: how far each member's log has reached
//!  0        8     11  12
//!  +--------+-----+---+--------------------------------------------+
//!  |checksum|"PHP"|ver| bincode of `BTreeMap<NodeId, LogPosition>` |
//!  +--------+-----+---+--------------------------------------------+
//!
//!  settings: the settings in force before any were agreed on
//!  0        8     11  12
//!  +--------+-----+---+---------------------------------+
//!  |checksum|"PHS"|ver| bincode of `ReplicatedSettings` |
//!  +--------+-----+---+---------------------------------+
//!
//!  address: where a node that has moved is reached
//!  0        8     11  12
//!  +--------+-----+---+---------------------+
//!  |checksum|"PHA"|ver| bincode of `String` |
//!  +--------+-----+---+---------------------+
//! ```
//!
//! The checksum is seeded with cluster, node and group, like that of a flush. A joining node has no number yet; until
//! it gets one, its claim uses the seed of node 0 of cluster 0.

use crate::address_book::GivenAddresses;
use engine::agreement::ReplicatedSettings;
use engine::ids::{ClusterId, GroupId, NodeId};
use engine::limits::Limits;
use engine::raft::{Claim, LogPosition};
use engine::storage::Identity;
use engine::storage::format::Owner;
use engine::wire::client::Acquaintance;
use engine::wire::{decode, encode};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

/// Describes one of the files.
#[derive(Clone, Copy, Debug)]
struct Kind {
    name: &'static str,
    magic: [u8; 3],
    /// The end of the error message if the file is damaged.
    remedy: &'static str,
}

/// The directory's own claim.
const CLAIM: Kind = Kind {
    name: "claim",
    magic: *b"PHC",
    remedy: "put it back from a copy, or join with an empty directory",
};
/// The claims of other nodes.
const KNOWN: Kind =
    Kind { name: "known", magic: *b"PHK", remedy: "it is learnt anew from the other nodes" };
/// How far each member's log has reached.
const VOUCHED: Kind = Kind { name: "vouched", magic: *b"PHP", remedy: KNOWN.remedy };
/// The settings in force before the cluster agreed on any.
const SETTINGS: Kind =
    Kind { name: "settings", magic: *b"PHS", remedy: "the node's own settings are taken instead" };
/// Where a node that has moved is reached.
const ADDRESS: Kind = Kind {
    name: "address",
    magic: *b"PHA",
    remedy: "the node says that it is where it was made, until it is started with --address HOST:PORT",
};
/// The version of all layouts.
const VERSION: u8 = 1;
/// Checksum, magic and version.
const PREFIX_BYTES: usize = 12;
/// How many claims are remembered. Beyond this the lowest node numbers, the likeliest to be gone, are dropped.
const KNOWN_MAX: usize = 1_024;

/// Why a directory's claims cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    /// An I/O operation failed.
    #[error("cannot use {file}: {error}")]
    Io {
        /// The path of the file.
        file: String,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The file is damaged, or belongs to another node.
    #[error("{file} is damaged: {reason}; {remedy}")]
    Damaged {
        /// The path of the file.
        file: String,
        /// What is wrong with it.
        reason: String,
        /// What the operator should do, or what the node does by itself.
        remedy: &'static str,
    },
    /// Written by a newer build.
    #[error(
        "{file} has version {version}, which this build does not know; start the build that wrote it, or \
         a newer one"
    )]
    UnknownVersion {
        /// The path of the file.
        file: String,
        /// The version found.
        version: u8,
    },
    /// The directory is that of a node at another address.
    #[error(
        "this directory has asked for a place at {own} before; join with --address {own}, or with an empty \
         directory"
    )]
    OtherAddress {
        /// The address recorded in the directory.
        own: String,
    },
}

/// The claim with which a directory without an identity asks to join. It is durable before it is returned.
///
/// # Errors
/// It cannot be read or written, or belongs to a node at another address.
pub fn read_or_make_claim(data: &Path, address: &str) -> Result<Claim, ClaimError> {
    Home::unnamed(data).read_or_make_claim(address)
}

/// Checks this module's files in a node's directory, and returns all errors. Writes nothing.
#[must_use]
pub fn inspect(data: &Path, identity: &Identity) -> Vec<ClaimError> {
    let home = Home::of(data, identity);
    // The node may not have run since it got its number.
    let claim = home
        .read_claim(&identity.address)
        .or_else(|error| Home::unnamed(data).read_claim(&identity.address).map_err(|_| error));
    let others = [
        home.read_known().err(),
        home.read_vouched().err(),
        home.read_settings().err(),
        home.read_address().err(),
    ];
    claim.err().into_iter().chain(others.into_iter().flatten()).collect()
}

/// The last address that this directory's node has recorded for itself.
#[must_use]
pub fn address_of(data: &Path, identity: &Identity) -> String {
    let moved = Home::of(data, identity).read_address().ok().flatten();
    moved.unwrap_or_else(|| identity.address.clone())
}

/// A data directory and its owner.
#[derive(Debug)]
struct Home {
    data: PathBuf,
    owner: Owner,
}

impl Home {
    fn of(data: &Path, identity: &Identity) -> Self {
        let owner = Owner::new(identity.cluster, identity.group, identity.node);
        Self { data: data.to_owned(), owner }
    }

    /// The directory of a node that has no number yet.
    fn unnamed(data: &Path) -> Self {
        let owner = Owner::new(ClusterId::default(), GroupId(0), NodeId::ZERO);
        Self { data: data.to_owned(), owner }
    }

    fn file(&self, kind: Kind) -> String {
        self.data.join(kind.name).display().to_string()
    }

    /// What a file holds, if there is one.
    fn read(&self, kind: Kind) -> Result<Option<Vec<u8>>, ClaimError> {
        let mut bytes = match fs::read(self.data.join(kind.name)) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(ClaimError::Io { file: self.file(kind), error }),
        };
        let is_whole = bytes.len() >= PREFIX_BYTES
            && bytes[8..11] == kind.magic
            && bytes[..8] == self.owner.checksum(&bytes[8..]).to_le_bytes();
        if !is_whole {
            let reason = if bytes.starts_with(b"{") {
                "it has no checksum, since a build from before the first release wrote it"
            } else {
                "its bytes are not those that this node wrote"
            };
            return Err(self.damaged(kind, reason.to_owned()));
        }
        match bytes[11] {
            VERSION => Ok(Some(bytes.split_off(PREFIX_BYTES))),
            version => Err(ClaimError::UnknownVersion { file: self.file(kind), version }),
        }
    }

    fn write(&self, kind: Kind, content: &[u8]) -> io::Result<()> {
        let covered = [&kind.magic, &[VERSION][..], content].concat();
        let checksum = self.owner.checksum(&covered).to_le_bytes();
        let temporary = self.data.join(format!("{}.tmp", kind.name));
        let mut file = File::create(&temporary)?;
        file.write_all(&[&checksum, &covered[..]].concat())?;
        file.sync_all()?;
        fs::rename(&temporary, self.data.join(kind.name))?;
        File::open(&self.data)?.sync_all()
    }

    fn damaged(&self, kind: Kind, reason: String) -> ClaimError {
        ClaimError::Damaged { file: self.file(kind), reason, remedy: kind.remedy }
    }

    fn read_claim(&self, address: &str) -> Result<Option<Claim>, ClaimError> {
        let Some(content) = self.read(CLAIM)? else { return Ok(None) };
        let (claim, own): (Claim, String) =
            decode("a claim", &content).map_err(|error| self.damaged(CLAIM, error.to_string()))?;
        if own == address { Ok(Some(claim)) } else { Err(ClaimError::OtherAddress { own }) }
    }

    fn write_claim(&self, claim: Claim, address: &str) -> Result<(), ClaimError> {
        let written = self.write(CLAIM, &encode(&(claim, address)));
        written.map_err(|error| ClaimError::Io { file: self.file(CLAIM), error })
    }

    fn write_address(&self, address: &str) -> Result<(), ClaimError> {
        let written = self.write(ADDRESS, &encode(&address));
        written.map_err(|error| ClaimError::Io { file: self.file(ADDRESS), error })
    }

    fn read_or_make_claim(&self, address: &str) -> Result<Claim, ClaimError> {
        if let Some(claim) = self.read_claim(address)? {
            return Ok(claim);
        }
        let mut claim = [0; 16];
        getrandom::fill(&mut claim).map_err(|error| ClaimError::Io {
            file: self.file(CLAIM),
            error: io::Error::other(error),
        })?;
        self.write_claim(Claim(claim), address)?;
        Ok(Claim(claim))
    }

    fn read_known(&self) -> Result<BTreeMap<NodeId, Claim>, ClaimError> {
        let Some(content) = self.read(KNOWN)? else { return Ok(BTreeMap::new()) };
        decode("known claims", &content).map_err(|error| self.damaged(KNOWN, error.to_string()))
    }

    fn read_vouched(&self) -> Result<BTreeMap<NodeId, LogPosition>, ClaimError> {
        let Some(content) = self.read(VOUCHED)? else { return Ok(BTreeMap::new()) };
        decode("positions", &content).map_err(|error| self.damaged(VOUCHED, error.to_string()))
    }

    fn read_settings(&self) -> Result<Option<ReplicatedSettings>, ClaimError> {
        let Some(content) = self.read(SETTINGS)? else { return Ok(None) };
        let settings = decode("settings", &content);
        settings.map(Some).map_err(|error| self.damaged(SETTINGS, error.to_string()))
    }

    fn read_address(&self) -> Result<Option<String>, ClaimError> {
        let Some(content) = self.read(ADDRESS)? else { return Ok(None) };
        let address = decode("an address", &content);
        address.map(Some).map_err(|error| self.damaged(ADDRESS, error.to_string()))
    }
}

/// This node's claim, and the first claim that each peer presented.
#[derive(Debug, Default)]
pub struct Claims {
    /// `None` in a simulation, where no directory is made twice.
    own: Option<(Claim, Home)>,
    known: Mutex<BTreeMap<NodeId, Claim>>,
    given: GivenAddresses,
}

/// Which side of a handshake has lost its earlier data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Forgetful {
    Caller,
    Callee,
}

impl Claims {
    /// Reads the claims in a data directory. Creates its own claim if the directory is new or predates claims.
    ///
    /// # Errors
    /// See [`read_or_make_claim`].
    pub fn open(data: &Path, identity: &Identity) -> Result<Self, ClaimError> {
        let (home, address) = (Home::of(data, identity), &identity.address);
        if let Ok(Some(claim)) = Home::unnamed(data).read_claim(address) {
            // The node has just got its number with this claim: bind the claim to that number.
            home.write_claim(claim, address)?;
        }
        let claim = home.read_or_make_claim(address)?;
        let known = home.read_known().unwrap_or_else(|error| {
            // Other nodes remember the claims too, and callers are recorded again.
            tracing::warn!("{error}");
            BTreeMap::new()
        });
        Ok(Self {
            own: Some((claim, home)),
            known: Mutex::new(known),
            given: GivenAddresses::default(),
        })
    }

    /// Determines and persists the node's address: the `given` one, or else the last recorded one. `others` are
    /// additional addresses to try for other members.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn locate(
        &mut self,
        identity: Identity,
        given: Option<String>,
        others: impl IntoIterator<Item = (NodeId, String)>,
    ) -> Result<Identity, ClaimError> {
        self.given =
            GivenAddresses { is_own: given.is_some(), others: others.into_iter().collect() };
        let Some((_, home)) = &self.own else { return Ok(identity) };
        let last = home.read_address().unwrap_or_else(|error| {
            tracing::warn!("{error}");
            None
        });
        let last = last.unwrap_or_else(|| identity.address.clone());
        let address = given.unwrap_or_else(|| last.clone());
        if address != last {
            home.write_address(&address)?;
            let node = identity.node;
            tracing::info!("node {node} was at {last}, and is at {address} from now on");
        }
        Ok(Identity { address, ..identity })
    }

    /// The addresses that the operator gave at this start.
    pub(crate) fn given(&self) -> &GivenAddresses {
        &self.given
    }

    /// Persists a new address that the cluster has assigned to this node.
    pub(crate) fn note_address(&self, address: &str) {
        let Some((_, home)) = &self.own else { return };
        if let Err(error) = home.write_address(address) {
            tracing::warn!("{error}; start this node with --address {address} from now on");
        }
    }

    /// How far each member's log has reached, as saved by [`note_vouched`](Self::note_vouched).
    pub(crate) fn vouched(&self) -> BTreeMap<NodeId, LogPosition> {
        let Some((_, home)) = &self.own else { return BTreeMap::new() };
        home.read_vouched().unwrap_or_else(|error| {
            tracing::warn!("{error}");
            BTreeMap::new()
        })
    }

    /// Saves how far each member's log has reached, for the next start.
    pub(crate) fn note_vouched(&self, by: &BTreeMap<NodeId, LogPosition>) {
        let Some((_, home)) = &self.own else { return };
        if let Err(error) = home.write(VOUCHED, &encode(by)) {
            tracing::warn!("cannot write down what the members have had: {error}");
        }
    }

    /// Resets the replicated settings in `limits` to those of the directory's first start, and returns the values that
    /// `limits` had. Until the cluster agrees on settings, the log must be replayed with the ones it was written with:
    /// otherwise the node would reach a different state, and lose messages that its peers have.
    pub(crate) fn keep_settings(&self, limits: &mut Limits) -> ReplicatedSettings {
        let wanted = ReplicatedSettings::of(limits);
        let Some((_, home)) = &self.own else { return wanted };
        let kept = home.read_settings().unwrap_or_else(|error| {
            tracing::warn!("{error}");
            None
        });
        match kept {
            Some(kept) => kept.apply(limits),
            None => {
                if let Err(error) = home.write(SETTINGS, &encode(&wanted)) {
                    tracing::warn!("cannot write down the settings of this log: {error}");
                }
            }
        }
        wanted
    }

    /// Deletes the claim files that a previous node left in a newly initialised directory.
    ///
    /// # Errors
    /// A file cannot be deleted, or the directory cannot be synced.
    pub fn clear(data: &Path) -> io::Result<()> {
        for kind in [CLAIM, KNOWN, VOUCHED, SETTINGS, ADDRESS] {
            match fs::remove_file(data.join(kind.name)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        File::open(data)?.sync_all()
    }

    /// The claims that this node sends when it dials `callee`.
    pub(crate) fn introduce(&self, callee: NodeId) -> Option<Acquaintance> {
        let (caller, _) = self.own.as_ref()?;
        let known = self.known.lock().expect("nothing panics while it holds this lock");
        Some(Acquaintance { caller: *caller, callee: known.get(&callee).copied() })
    }

    /// Checks a calling peer's claims. On first contact this blocks on the disk: the caller's messages may count only
    /// once no other directory can ever use its number.
    pub(crate) fn meet(&self, caller: NodeId, said: Option<Acquaintance>) -> Result<(), Forgetful> {
        let (Some((own, home)), Some(said)) = (&self.own, said) else { return Ok(()) };
        if said.callee.is_some_and(|expected| expected != *own) {
            return Err(Forgetful::Callee);
        }
        let mut known = self.known.lock().expect("nothing panics while it holds this lock");
        if let Some(before) = known.get(&caller) {
            return if *before == said.caller { Ok(()) } else { Err(Forgetful::Caller) };
        }
        if known.len() >= KNOWN_MAX {
            known.pop_first();
        }
        known.insert(caller, said.caller);
        let written = home.write(KNOWN, &encode(&*known));
        if written.is_err() {
            // A full disk must not partition the cluster. The write is retried at the peer's next connection.
            known.remove(&caller);
        }
        drop(known);
        if let Err(error) = written {
            tracing::warn!("cannot write down by which directory node {caller} is known: {error}");
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use engine::ids::{LogIndex, Term};

    const CALLER: NodeId = NodeId(2);
    const MADE_AT: &str = "a:1";

    fn identity(cluster: u8, node: u64) -> Identity {
        let (cluster, members) = (ClusterId([cluster; 16]), vec![(NodeId(node), MADE_AT.into())]);
        Identity::founder(cluster, GroupId(0), NodeId(node), members)
    }

    fn open(data: &Path) -> Result<Claims, ClaimError> {
        Claims::open(data, &identity(1, 1))
    }

    fn own(claims: &Claims) -> Option<Claim> {
        claims.own.as_ref().map(|(claim, _)| *claim)
    }

    fn known(claims: &Claims) -> usize {
        claims.known.lock().unwrap().len()
    }

    fn said(caller: u8, callee: Option<Claim>) -> Option<Acquaintance> {
        Some(Acquaintance { caller: Claim([caller; 16]), callee })
    }

    /// A directory that has met another node.
    fn some_home() -> tempfile::TempDir {
        let home = tempfile::tempdir().unwrap();
        assert_eq!(open(home.path()).unwrap().meet(CALLER, said(7, None)), Ok(()));
        assert_eq!(inspect(home.path(), &identity(1, 1)).len(), 0);
        home
    }

    /// Every single-bit flip and every truncation of a file.
    fn damages(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        let flipped = (0..bytes.len() * 8).map(|bit| {
            let mut bytes = bytes.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        });
        flipped.chain((0..bytes.len()).map(|len| bytes[..len].to_vec()))
    }

    #[test]
    fn a_directory_keeps_its_claim_and_its_address() {
        let home = tempfile::tempdir().unwrap();
        let claim = read_or_make_claim(home.path(), "a:1").unwrap();
        assert_eq!(read_or_make_claim(home.path(), "a:1").unwrap(), claim);
        let error = read_or_make_claim(home.path(), "b:1").unwrap_err().to_string();
        assert!(error.contains("join with --address a:1"), "{error}");
        Claims::clear(home.path()).unwrap();
        assert_ne!(read_or_make_claim(home.path(), "a:1").unwrap(), claim, "wiped, so another");
    }

    #[test]
    fn a_node_keeps_the_claim_by_which_it_got_its_number_and_nobody_else_can_use_it() {
        let home = tempfile::tempdir().unwrap();
        let claim = read_or_make_claim(home.path(), MADE_AT).unwrap();
        assert_eq!(inspect(home.path(), &identity(1, 1)).len(), 0);
        for _ in 0..2 {
            assert_eq!(own(&open(home.path()).unwrap()), Some(claim));
        }
        for other in [identity(1, 2), identity(2, 1)] {
            let error = Claims::open(home.path(), &other).unwrap_err();
            assert!(matches!(error, ClaimError::Damaged { .. }), "{error}");
        }
    }

    #[test]
    fn a_damaged_claim_is_never_taken_for_another() {
        let home = some_home();
        let path = home.path().join(CLAIM.name);
        for damaged in damages(&fs::read(&path).unwrap()) {
            fs::write(&path, &damaged).unwrap();
            let error = open(home.path()).unwrap_err();
            assert!(matches!(error, ClaimError::Damaged { .. }), "{error}: {damaged:x?}");
            assert_eq!(inspect(home.path(), &identity(1, 1)).len(), 1, "{damaged:x?}");
            assert_eq!(fs::read(&path).unwrap(), damaged, "it is left for whoever wants to see");
        }
    }

    #[test]
    fn damaged_memories_of_others_are_made_anew() {
        let home = some_home();
        let path = home.path().join(KNOWN.name);
        let whole = fs::read(&path).unwrap();
        for damaged in damages(&whole) {
            fs::write(&path, &damaged).unwrap();
            assert_eq!(inspect(home.path(), &identity(1, 1)).len(), 1, "{damaged:x?}");
            assert_eq!(known(&open(home.path()).unwrap()), 0, "{damaged:x?}");
        }
        assert_eq!(open(home.path()).unwrap().meet(CALLER, said(7, None)), Ok(()));
        assert_eq!(fs::read(&path).unwrap(), whole);

        let by = BTreeMap::from([(CALLER, LogPosition { term: Term(3), index: LogIndex(70) })]);
        open(home.path()).unwrap().note_vouched(&by);
        assert_eq!(open(home.path()).unwrap().vouched(), by);
        let path = home.path().join(VOUCHED.name);
        for damaged in damages(&fs::read(&path).unwrap()) {
            fs::write(&path, &damaged).unwrap();
            assert_eq!(inspect(home.path(), &identity(1, 1)).len(), 1, "{damaged:x?}");
            assert_eq!(open(home.path()).unwrap().vouched(), BTreeMap::new(), "{damaged:x?}");
        }
    }

    #[test]
    fn files_of_builds_before_the_first_release_and_of_later_ones_are_told_as_such() {
        let home = some_home();
        let path = home.path().join(CLAIM.name);
        let mut bytes = fs::read(&path).unwrap();
        fs::write(&path, "{\"claim\":\"x\",\"address\":\"a:1\"}").unwrap();
        let error = open(home.path()).unwrap_err().to_string();
        assert!(error.contains("before the first release"), "{error}");

        bytes[11] = VERSION + 1;
        let checksum = Home::of(home.path(), &identity(1, 1)).owner.checksum(&bytes[8..]);
        bytes[..8].copy_from_slice(&checksum.to_le_bytes());
        fs::write(&path, bytes).unwrap();
        let error = open(home.path()).unwrap_err().to_string();
        assert!(error.contains("has version 2"), "{error}");
    }

    #[test]
    fn the_first_directory_of_a_number_is_the_only_one_and_is_remembered_through_restarts() {
        let home = tempfile::tempdir().unwrap();
        let claims = open(home.path()).unwrap();
        let own = own(&claims);
        assert_eq!(claims.introduce(CALLER).unwrap().callee, None);
        assert_eq!(claims.meet(CALLER, said(7, None)), Ok(()));
        for claims in [claims, open(home.path()).unwrap()] {
            assert_eq!(claims.introduce(CALLER).unwrap().callee, Some(Claim([7; 16])));
            assert_eq!(claims.meet(CALLER, said(7, own)), Ok(()));
            assert_eq!(claims.meet(CALLER, said(8, own)), Err(Forgetful::Caller));
            let other = Some(Claim([9; 16]));
            assert_eq!(claims.meet(CALLER, said(7, other)), Err(Forgetful::Callee));
            assert_eq!(claims.meet(CALLER, None), Ok(()), "a build that knows of no claims");
        }
    }

    #[test]
    fn a_node_remembers_where_it_has_moved_and_its_claim_can_be_read_by_builds_that_do_not() {
        let home = tempfile::tempdir().unwrap();
        let locate = |given: Option<&str>| {
            let mut claims = open(home.path()).unwrap();
            let located = claims.locate(identity(1, 1), given.map(str::to_owned), []).unwrap();
            assert_eq!(address_of(home.path(), &identity(1, 1)), located.address);
            located.address
        };
        let path = home.path().join(ADDRESS.name);
        assert_eq!(locate(None), MADE_AT);
        assert_eq!(locate(Some(MADE_AT)), MADE_AT);
        assert!(!path.exists(), "nothing has moved");
        assert_eq!(locate(Some("b:1")), "b:1");
        assert_eq!(locate(None), "b:1");
        let whole = fs::read(&path).unwrap();
        assert_eq!(whole[8..], *b"PHA\x01\x03b:1");
        for damaged in damages(&whole) {
            fs::write(&path, &damaged).unwrap();
            assert_eq!(inspect(home.path(), &identity(1, 1)).len(), 1, "{damaged:x?}");
            assert_eq!(locate(None), MADE_AT, "{damaged:x?}");
        }
        assert_eq!(locate(Some(MADE_AT)), MADE_AT);
    }

    #[test]
    fn what_a_caller_says_keeps_its_bytes() {
        let bytes = encode(&said(7, Some(Claim([9; 16]))).unwrap());
        assert_eq!(bytes, [&[7; 16][..], &[1], &[9; 16]].concat());
    }

    #[test]
    fn the_files_keep_their_bytes() {
        let home = some_home();
        Home::of(home.path(), &identity(1, 1)).write_claim(Claim([9; 16]), MADE_AT).unwrap();
        let claim = fs::read(home.path().join(CLAIM.name)).unwrap();
        assert_eq!(claim[8..], [&b"PHC\x01"[..], &[9; 16], b"\x03a:1"].concat());
        let known = fs::read(home.path().join(KNOWN.name)).unwrap();
        assert_eq!(known[8..], [&b"PHK\x01\x01\x02"[..], &[7; 16]].concat());
        let checksums = [claim, known].map(|bytes| bytes[..8].to_vec());
        let expected = [
            [0x65, 0x92, 0x26, 0xb1, 0x5d, 0xf4, 0x3c, 0x60],
            [0x7d, 0xf0, 0x85, 0x1c, 0x01, 0xc8, 0x7d, 0x61],
        ];
        assert_eq!(checksums, expected);
    }

    #[test]
    fn a_full_table_keeps_the_claim_that_it_has_just_learnt() {
        let home = tempfile::tempdir().unwrap();
        let claims = open(home.path()).unwrap();
        let others = (10..).take(KNOWN_MAX).map(|node| (NodeId(node), Claim([1; 16])));
        claims.known.lock().unwrap().extend(others);
        assert_eq!(claims.meet(CALLER, said(7, None)), Ok(()));
        assert_eq!(claims.meet(CALLER, said(8, None)), Err(Forgetful::Caller));
    }
}
