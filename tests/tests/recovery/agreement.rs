//! Reading the agreed feature level and settings from a stopped node's data directory.

use super::*;
use engine::agreement::Agreement;
use engine::storage::read_agreement;

#[test]
fn an_agreement_whose_entry_was_replaced_does_not_count() {
    let Writer { mut store, mut disk, .. } = Writer::new(SimDisk::new(), SEGMENT_BYTES_LARGE);
    let (before, agreed) = (read_agreement(&mut disk), Agreement::newest(&Limits::default()));
    // The entry's payload is a format version followed by the agreed level and settings.
    let entry = record_of(EntryKind::Control, 1, 1, &engine::wire::encode(&(2_u8, agreed)));
    for (io, entry, expected) in [(1, entry, Ok(agreed)), (2, record(1, 2, 8), before)] {
        let hard_state = HardState { term: entry.term(), ..HardState::default() };
        store.persist(Persist { io: IoId(io), hard_state, reset: None, records: vec![entry] });
        write_all(&mut store, &mut disk);
        assert_eq!(read_agreement(&mut disk), expected, "after persist {io}");
    }
}
