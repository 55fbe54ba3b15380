//! The file of a simulated machine's store. When the power fails, each page that was not synced is kept or lost.

use crate::storage::{FileIo, Place, Storage, StoreFile};
use sim::streams::Stream;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

const PAGE_BYTES: usize = 4_096;
/// While there are faults, the power fails during one sync in so many.
const SYNCS_PER_POWER_FAILURE: u32 = 60;

#[derive(Default, Debug)]
struct Contents {
    /// Names the file among the random decisions.
    name: [u64; 2],
    bytes: Vec<u8>,
    synced_len: usize,
    /// The pages that were written since the last sync, as they were before.
    undo: BTreeMap<usize, Vec<u8>>,
    /// Handles of another generation belong to a process that has ended.
    generation: u64,
    syncs: u64,
    may_fail_in_sync: bool,
    has_failed_in_sync: bool,
}

impl Contents {
    fn range(&self, offset: u64, len: usize) -> io::Result<Range<usize>> {
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let end = start.checked_add(len).filter(|end| *end <= self.bytes.len());
        Ok(start..end.ok_or(io::ErrorKind::UnexpectedEof)?)
    }

    fn save_for_undo(&mut self, range: Range<usize>) {
        for page in range.start / PAGE_BYTES..range.end.min(self.synced_len).div_ceil(PAGE_BYTES) {
            let (start, len) = (page * PAGE_BYTES, self.bytes.len());
            self.undo.entry(page).or_insert_with(|| {
                self.bytes[start.min(len)..len.min(start + PAGE_BYTES)].to_vec()
            });
        }
    }

    fn resize(&mut self, len: usize) {
        if len < self.bytes.len() {
            self.save_for_undo(len..self.bytes.len());
        }
        self.bytes.resize(len, 0);
    }

    fn lose_power(&mut self) {
        self.generation += 1;
        let [seed, node] = self.name;
        let decide = |page: usize| {
            Stream::decision(seed, "page of a store", [node, self.generation, page as u64])
        };
        // All is lost, all is kept, or each page has a fate of its own.
        let lost_ppm = decide(usize::MAX).pick(&[1_000_000, 0, 500_000]);
        let is_lost = |page| decide(page).chance(lost_ppm);
        self.bytes.resize(self.bytes.len().max(self.synced_len), 0);
        let added = self.bytes[self.synced_len..]
            .chunks_mut(PAGE_BYTES)
            .zip(self.synced_len / PAGE_BYTES..);
        added.filter(|(_, page)| is_lost(*page)).for_each(|(bytes, _)| bytes.fill(0));
        for (page, old) in
            std::mem::take(&mut self.undo).into_iter().filter(|(page, _)| is_lost(*page))
        {
            let len = old.len().min(self.bytes.len() - page * PAGE_BYTES);
            self.bytes[page * PAGE_BYTES..][..len].copy_from_slice(&old[..len]);
        }
        self.synced_len = self.bytes.len();
    }
}

/// A node's file, which outlives its processes.
#[derive(Clone, Default, Debug)]
pub(crate) struct SimulatedFile(Arc<Mutex<Contents>>);

impl SimulatedFile {
    pub(crate) fn new(seed: u64, node: u64) -> Self {
        Self(Arc::new(Mutex::new(Contents { name: [seed, node], ..Contents::default() })))
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }

    /// Opens the file for a new process. What the last one still does has no effect.
    pub(crate) fn open(&self) -> Storage {
        let mut contents = self.contents();
        contents.generation += 1;
        Storage(Place::Simulated(StoreFile(Arc::new(OpenFile {
            file: self.clone(),
            generation: contents.generation,
        }))))
    }

    pub(crate) fn lose_power(&self) {
        self.contents().lose_power();
    }

    /// Runs `work`, during whose syncs the power may fail, and returns whether it has.
    pub(crate) fn with_power_failures(&self, may_fail: bool, work: impl FnOnce()) -> bool {
        self.contents().may_fail_in_sync = may_fail;
        work();
        let mut contents = self.contents();
        contents.may_fail_in_sync = false;
        std::mem::take(&mut contents.has_failed_in_sync)
    }

    pub(crate) fn has_failed_in_sync(&self) -> bool {
        self.contents().has_failed_in_sync
    }
}

#[derive(Debug)]
struct OpenFile {
    file: SimulatedFile,
    generation: u64,
}

impl OpenFile {
    fn contents(&self) -> io::Result<MutexGuard<'_, Contents>> {
        Some(self.file.contents())
            .filter(|it| it.generation == self.generation)
            .ok_or_else(|| io::Error::other("the process has ended"))
    }
}

impl FileIo for OpenFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.contents()?.bytes.len() as u64)
    }

    fn set_size(&self, bytes: u64) -> io::Result<()> {
        self.contents()?.resize(usize::try_from(bytes).map_err(io::Error::other)?);
        Ok(())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let contents = self.contents()?;
        out.copy_from_slice(&contents.bytes[contents.range(offset, out.len())?]);
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.set_size(self.size()?.max(offset + bytes.len() as u64))?;
        let mut contents = self.contents()?;
        let range = contents.range(offset, bytes.len())?;
        contents.save_for_undo(range.clone());
        contents.bytes[range].copy_from_slice(bytes);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut contents = self.contents()?;
        contents.syncs += 1;
        let [seed, node] = contents.name;
        if contents.may_fail_in_sync
            && Stream::decision(seed, "sync of a store", [node, contents.syncs])
                .one_in(SYNCS_PER_POWER_FAILURE)
        {
            contents.lose_power();
            contents.has_failed_in_sync = true;
            return Err(io::Error::other("the power has failed"));
        }
        (contents.synced_len, contents.undo) = (contents.bytes.len(), BTreeMap::new());
        Ok(())
    }
}
