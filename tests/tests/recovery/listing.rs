//! Listing a directory's records: every intact record appears, and so does each damaged location.

use super::*;

fn list(disk: &SimDisk, only: Option<u64>) -> Result<Vec<ListedRecord>, StorageError> {
    let mut listed = Vec::new();
    list_records(&mut disk.clone(), only, |record| {
        listed.push(record);
        Ok::<(), StorageError>(())
    })?;
    Ok(listed)
}

#[test]
fn every_record_is_listed_where_it_is_with_what_it_is() {
    let disk = archive::cleaned();
    let all = list(&disk, None).unwrap();
    assert!(all.iter().any(|record| record.content.unwrap().1 == Standing::Archived));
    for record in &all {
        let (head, _) = record.content.unwrap();
        let bytes = disk.contents(FileName::Segment(record.segment)).unwrap();
        let bytes = &bytes[record.offset as usize..][..record.len.unwrap()];
        assert_eq!(Record::verify(ChecksumSeed::of(CLUSTER, GROUP), bytes), Ok(head));
    }
    for segment in Inspection::of(&mut disk.clone()).unwrap().segments {
        let of_one = list(&disk, Some(segment.segment)).unwrap();
        let of_it = all.iter().filter(|record| record.segment == segment.segment);
        assert!(of_one.iter().eq(of_it), "{segment:?}");
        let count = |standing| {
            of_one.iter().filter(|record| record.content.unwrap().1 == standing).count() as u64
        };
        let counted = (count(Standing::Appended), count(Standing::Archived));
        assert_eq!(counted, (segment.entries, segment.archived));
    }
    let missing = list(&disk, Some(1_000)).unwrap_err();
    assert_eq!(missing, StorageError::MissingSegment { file: FileName::Segment(1_000) });
}

#[test]
fn a_flipped_bit_is_listed_as_damage_and_hides_no_record_of_another_flush() {
    let writer = written_log(SEGMENT_BYTES_SMALL);
    let whole = list(&writer.disk, None).unwrap();
    assert!(whole.iter().all(|record| record.content.is_ok()));

    for file in writer.disk.segments() {
        for offset in 0..writer.disk.size(file) {
            let found = list(&writer.disk.flipped(file, offset, 3), None).unwrap();
            let is_torn = writer.is_in_last_header(file, offset);
            let is_damaged = found.iter().any(|record| record.content.is_err());
            assert_eq!(is_damaged, !is_torn, "byte {offset} of {file}: {found:?}");
            // A segment's header belongs to no flush.
            let struck = writer.places.iter().rfind(|(of, start)| *of == file && *start <= offset);
            let is_struck = |record: &ListedRecord| {
                let place = (FileName::Segment(record.segment), record.offset);
                writer.places.iter().rfind(|start| **start <= place) == struck
            };
            for record in whole.iter().filter(|record| !is_struck(record)) {
                assert!(found.contains(record), "byte {offset} of {file} hides {record:?}");
            }
        }
    }
}
