//! How long a log takes to open, and the CPU cost of a flush.
//!
//! Uses an in-memory disk, so that only the store's CPU work is measured: reading, checksums, and the map of entries.
//! `cargo bench -p engine --bench storage`.

use bytes::Bytes;
use divan::counter::BytesCount;
use engine::hlc::Hlc;
use engine::host::{CLUSTER, GROUP, MemoryDisk, formatted, founder};
use engine::ids::{LogIndex, NodeId, Term};
use engine::limits::Limits;
use engine::record::{ChecksumSeed, EntryKind, Record, RecordBuilder};
use engine::storage::disk::{Disk, DiskError, DiskOp, FileName, JobId};
use engine::storage::{HardState, IoId, Persist, Store};

const MESSAGES: u64 = 1_000_000;
const MESSAGE_BYTES: usize = 256;
const NODE: NodeId = NodeId(1);

fn main() {
    divan::main();
}

/// A mock disk that copies every write into one reused buffer, to model the cost of a copy into the page cache. Growing
/// files would cost more than the work being measured.
#[derive(Default)]
struct PageCache {
    page: Vec<u8>,
}

impl Disk for PageCache {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError> {
        unreachable!("only written to")
    }

    fn perform(&mut self, op: &DiskOp) -> Result<Bytes, DiskError> {
        if let DiskOp::Write { parts, .. } = op {
            self.page.clear();
            for part in parts {
                self.page.extend_from_slice(part);
            }
        }
        Ok(Bytes::new())
    }
}

fn open(disk: &mut MemoryDisk) -> Store {
    let (store, _) = Store::open(disk, CLUSTER, GROUP, NODE, &Limits::default())
        .expect("the benchmark wrote it");
    store
}

fn formatted_disk() -> MemoryDisk {
    formatted(MemoryDisk::default(), &founder(NODE.0, 1))
}

fn record(index: u64, messages: usize) -> Record {
    let mut builder = RecordBuilder::with_capacity(messages * MESSAGE_BYTES);
    let payload_len = messages * MESSAGE_BYTES;
    builder.payload_mut().extend((0..payload_len).map(|at| (at as u64 * index) as u8));
    let seed = ChecksumSeed::of(CLUSTER, GROUP);
    builder.seal(seed, GROUP, LogIndex(index), Term(1), Hlc(index), EntryKind::Commands)
}

fn flush(store: &mut Store, disk: &mut impl Disk, io: u64, records: Vec<Record>) {
    let hard_state = HardState { term: Term(1), voted_for: Some(NODE), commit: LogIndex(io) };
    store.persist(Persist { io: IoId(io), hard_state, reset: None, records });
    let job = store.next_write(JobId(io)).expect("something is queued");
    job.perform(disk).result.expect("memory does not fail");
    store.write_done();
}

/// A log of a million messages, `batch` per entry and one entry per flush: the worst case for header overhead.
fn disk_with_a_million_messages(batch: usize) -> MemoryDisk {
    let mut disk = formatted_disk();
    let mut store = open(&mut disk);
    for index in 1..=MESSAGES / batch as u64 {
        flush(&mut store, &mut disk, index, vec![record(index, batch)]);
    }
    disk
}

/// Opens a log of a million messages of 256 bytes.
#[divan::bench(args = [1, 100], sample_count = 10, sample_size = 1)]
fn open_a_million_messages(bencher: divan::Bencher<'_, '_>, batch: usize) {
    let mut disk = disk_with_a_million_messages(batch);
    let bytes: usize = disk.files.values().map(Vec::len).sum();
    bencher.counter(BytesCount::new(bytes)).bench_local(|| open(&mut disk));
}

/// Flushes batches without disk latency: the cost of headers, the map and the copy into the page cache, on the writer's
/// and the engine's threads.
#[divan::bench(args = [1, 100, 4_000])]
fn flush_a_batch(bencher: divan::Bencher<'_, '_>, messages: usize) {
    let mut disk = formatted_disk();
    let mut store = open(&mut disk);
    let mut cache = PageCache::default();
    let mut index = 0;
    bencher
        .counter(divan::counter::ItemsCount::new(messages))
        .with_inputs(|| {
            index += 1;
            record(index, messages)
        })
        .bench_local_values(|record| {
            flush(&mut store, &mut cache, record.index().0, vec![record]);
        });
}
