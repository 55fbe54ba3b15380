//! Tests of the directory id (claim) files on a real file system, intact and damaged.
#![allow(clippy::unwrap_used, reason = "a test may fail")]

use super::files::{ADDRESS_FILE, OWN_DIRECTORY_ID, VERSION};
use super::*;
use engine::ids::{ClusterId, GroupId, LogIndex, Term};
use std::fs;

const CALLER: NodeId = NodeId(2);
const ORIGINAL_ADDRESS: &str = "a:1";

fn identity(cluster: u8, node: u64) -> Identity {
    let (cluster, members) =
        (ClusterId([cluster; 16]), vec![(NodeId(node), ORIGINAL_ADDRESS.into())]);
    Identity::founder(cluster, GroupId(0), NodeId(node), members)
}

fn open(data: &Path) -> Result<DirectoryIdRegistry, ClaimError> {
    DirectoryIdRegistry::open(data, &identity(1, 1))
}

fn own_directory_id(claims: &DirectoryIdRegistry) -> Option<Claim> {
    claims.own.as_ref().map(|(claim, _)| *claim)
}

fn known_peer_count(claims: &DirectoryIdRegistry) -> usize {
    claims.known.lock().unwrap().len()
}

fn directory_ids(caller: u8, callee: Option<Claim>) -> Option<DirectoryIds> {
    Some(DirectoryIds { caller: Claim([caller; 16]), callee })
}

/// A data directory that has recorded one peer's directory id.
fn directory_with_known_peer() -> tempfile::TempDir {
    let home = tempfile::tempdir().unwrap();
    assert_eq!(open(home.path()).unwrap().meet(CALLER, directory_ids(7, None)), Ok(()));
    assert_eq!(inspect(home.path(), &identity(1, 1)).len(), 0);
    home
}

/// Every single-bit flip and every truncation of a file.
fn corrupted_variants(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let flipped = (0..bytes.len() * 8).map(|bit| {
        let mut bytes = bytes.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes
    });
    flipped.chain((0..bytes.len()).map(|len| bytes[..len].to_vec()))
}

#[test]
fn a_directory_keeps_its_id_and_its_address() {
    let home = tempfile::tempdir().unwrap();
    let claim = read_or_make_claim(home.path(), "a:1").unwrap();
    assert_eq!(read_or_make_claim(home.path(), "a:1").unwrap(), claim);
    let error = read_or_make_claim(home.path(), "b:1").unwrap_err().to_string();
    assert!(error.contains("join with --address a:1"), "{error}");
    DirectoryIdRegistry::clear(home.path()).unwrap();
    assert_ne!(read_or_make_claim(home.path(), "a:1").unwrap(), claim, "wiped, so another");
}

#[test]
fn a_node_keeps_the_directory_id_it_joined_with_and_no_other_node_can_use_it() {
    let home = tempfile::tempdir().unwrap();
    let claim = read_or_make_claim(home.path(), ORIGINAL_ADDRESS).unwrap();
    assert_eq!(inspect(home.path(), &identity(1, 1)).len(), 0);
    for _ in 0..2 {
        assert_eq!(own_directory_id(&open(home.path()).unwrap()), Some(claim));
    }
    for other in [identity(1, 2), identity(2, 1)] {
        let error = DirectoryIdRegistry::open(home.path(), &other).unwrap_err();
        assert!(matches!(error, ClaimError::Damaged { .. }), "{error}");
    }
}

#[test]
fn a_damaged_directory_id_is_never_read_as_a_different_id() {
    let home = directory_with_known_peer();
    let path = home.path().join(OWN_DIRECTORY_ID.name);
    for damaged in corrupted_variants(&fs::read(&path).unwrap()) {
        fs::write(&path, &damaged).unwrap();
        let error = open(home.path()).unwrap_err();
        assert!(matches!(error, ClaimError::Damaged { .. }), "{error}: {damaged:x?}");
        assert_eq!(inspect(home.path(), &identity(1, 1)).len(), 1, "{damaged:x?}");
        assert_eq!(fs::read(&path).unwrap(), damaged, "it is left for whoever wants to see");
    }
}

#[test]
fn a_damaged_file_of_peer_directory_ids_is_rebuilt() {
    let home = directory_with_known_peer();
    let path = home.path().join(PEER_DIRECTORY_IDS.name);
    let whole = fs::read(&path).unwrap();
    for damaged in corrupted_variants(&whole) {
        fs::write(&path, &damaged).unwrap();
        assert_eq!(inspect(home.path(), &identity(1, 1)).len(), 1, "{damaged:x?}");
        assert_eq!(known_peer_count(&open(home.path()).unwrap()), 0, "{damaged:x?}");
    }
    assert_eq!(open(home.path()).unwrap().meet(CALLER, directory_ids(7, None)), Ok(()));
    assert_eq!(fs::read(&path).unwrap(), whole);

    let by = BTreeMap::from([(CALLER, LogPosition { term: Term(3), index: LogIndex(70) })]);
    open(home.path()).unwrap().save_log_positions(&by).unwrap();
    assert_eq!(open(home.path()).unwrap().saved_log_positions(), by);
    let path = home.path().join(MEMBER_LOG_POSITIONS.name);
    for damaged in corrupted_variants(&fs::read(&path).unwrap()) {
        fs::write(&path, &damaged).unwrap();
        assert_eq!(inspect(home.path(), &identity(1, 1)).len(), 1, "{damaged:x?}");
        assert_eq!(
            open(home.path()).unwrap().saved_log_positions(),
            BTreeMap::new(),
            "{damaged:x?}"
        );
    }
}

#[test]
fn files_of_prerelease_and_newer_builds_are_reported_as_such() {
    let home = directory_with_known_peer();
    let path = home.path().join(OWN_DIRECTORY_ID.name);
    let mut bytes = fs::read(&path).unwrap();
    fs::write(&path, "{\"claim\":\"x\",\"address\":\"a:1\"}").unwrap();
    let error = open(home.path()).unwrap_err().to_string();
    assert!(error.contains("before the first release"), "{error}");

    bytes[11] = VERSION + 1;
    let checksum =
        NodeDirectory::for_directory(home.path(), &identity(1, 1)).owner.checksum(&bytes[8..]);
    bytes[..8].copy_from_slice(&checksum.to_le_bytes());
    fs::write(&path, bytes).unwrap();
    let error = open(home.path()).unwrap_err().to_string();
    assert!(error.contains("unsupported version 2"), "{error}");
}

#[test]
fn only_the_first_directory_id_of_a_peer_is_accepted_even_after_restarts() {
    let home = tempfile::tempdir().unwrap();
    let claims = open(home.path()).unwrap();
    let own = own_directory_id(&claims);
    assert_eq!(claims.directory_ids_for(CALLER).unwrap().callee, None);
    assert_eq!(claims.meet(CALLER, directory_ids(7, None)), Ok(()));
    for claims in [claims, open(home.path()).unwrap()] {
        assert_eq!(claims.directory_ids_for(CALLER).unwrap().callee, Some(Claim([7; 16])));
        assert_eq!(claims.meet(CALLER, directory_ids(7, own)), Ok(()));
        assert_eq!(claims.meet(CALLER, directory_ids(8, own)), Err(DirectoryMismatch::Caller));
        let other = Some(Claim([9; 16]));
        assert_eq!(claims.meet(CALLER, directory_ids(7, other)), Err(DirectoryMismatch::Callee));
        assert_eq!(claims.meet(CALLER, None), Ok(()), "a build that knows of no claims");
    }
}

#[test]
fn a_new_address_is_persisted_and_older_builds_can_still_read_the_directory_id() {
    let home = tempfile::tempdir().unwrap();
    let locate = |given: Option<&str>| {
        let mut claims = open(home.path()).unwrap();
        let located = claims.locate(identity(1, 1), given.map(str::to_owned), []);
        claims.record_move(&located);
        assert_eq!(address_of(home.path(), &identity(1, 1)), located.address);
        located.address
    };
    let path = home.path().join(ADDRESS_FILE.name);
    assert_eq!(locate(None), ORIGINAL_ADDRESS);
    assert_eq!(locate(Some(ORIGINAL_ADDRESS)), ORIGINAL_ADDRESS);
    assert!(!path.exists(), "nothing has moved");
    assert_eq!(locate(Some("b:1")), "b:1");
    assert_eq!(locate(None), "b:1");
    let whole = fs::read(&path).unwrap();
    assert_eq!(whole[8..], *b"PHA\x01\x03b:1");
    for damaged in corrupted_variants(&whole) {
        fs::write(&path, &damaged).unwrap();
        assert_eq!(inspect(home.path(), &identity(1, 1)).len(), 1, "{damaged:x?}");
        assert_eq!(locate(None), ORIGINAL_ADDRESS, "{damaged:x?}");
    }
    assert_eq!(locate(Some(ORIGINAL_ADDRESS)), ORIGINAL_ADDRESS);
}

#[test]
fn the_encoding_of_directory_ids_in_the_handshake_is_stable() {
    let bytes = encode(&directory_ids(7, Some(Claim([9; 16]))).unwrap());
    assert_eq!(bytes, [&[7; 16][..], &[1], &[9; 16]].concat());
}

#[test]
fn the_metadata_file_formats_are_stable() {
    let home = directory_with_known_peer();
    NodeDirectory::for_directory(home.path(), &identity(1, 1))
        .write_directory_id(Claim([9; 16]), ORIGINAL_ADDRESS)
        .unwrap();
    let claim = fs::read(home.path().join(OWN_DIRECTORY_ID.name)).unwrap();
    assert_eq!(claim[8..], [&b"PHC\x01"[..], &[9; 16], b"\x03a:1"].concat());
    let known = fs::read(home.path().join(PEER_DIRECTORY_IDS.name)).unwrap();
    assert_eq!(known[8..], [&b"PHK\x01\x01\x02"[..], &[7; 16]].concat());
    let checksums = [claim, known].map(|bytes| bytes[..8].to_vec());
    let expected = [
        [0x65, 0x92, 0x26, 0xb1, 0x5d, 0xf4, 0x3c, 0x60],
        [0x7d, 0xf0, 0x85, 0x1c, 0x01, 0xc8, 0x7d, 0x61],
    ];
    assert_eq!(checksums, expected);
}

#[test]
fn a_full_peer_table_keeps_the_newest_directory_id() {
    let home = tempfile::tempdir().unwrap();
    let claims = open(home.path()).unwrap();
    let others = (10..).take(KNOWN_PEERS_MAX).map(|node| (NodeId(node), Claim([1; 16])));
    claims.known.lock().unwrap().extend(others);
    assert_eq!(claims.meet(CALLER, directory_ids(7, None)), Ok(()));
    assert_eq!(claims.meet(CALLER, directory_ids(8, None)), Err(DirectoryMismatch::Caller));
}

#[cfg(not(feature = "sim"))]
#[test]
fn a_hanging_write_holds_up_only_the_handshakes_of_new_peers_and_one_thread() {
    use std::time::Duration;
    use tokio::time::timeout;
    let home = directory_with_known_peer();
    let claims = Arc::new(open(home.path()).unwrap());
    // Opening a FIFO for writing blocks until it has a reader.
    let fifo = home.path().join(format!("{}.tmp", PEER_DIRECTORY_IDS.name));
    assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().max_blocking_threads(2).build().unwrap().block_on(async {
        let new_peer = || claims.verify_peer(NodeId(3), directory_ids(9, None));
        for _retry in 0..3 {
            assert!(timeout(Duration::from_millis(20), new_peer()).await.is_err());
        }
        assert_eq!(claims.verify_peer(CALLER, directory_ids(7, None)).await, Ok(()));
        assert_eq!(claims.directory_ids_for(NodeId(3)).unwrap().callee, None);
        let other_work = timeout(Duration::from_secs(10), tokio::task::spawn_blocking(|| ())).await;
        let _reader = fs::File::open(&fifo).unwrap();
        fs::remove_file(&fifo).unwrap();
        assert!(other_work.is_ok(), "the retries hold all blocking threads");
        assert_eq!(new_peer().await, Ok(()));
    });
}
