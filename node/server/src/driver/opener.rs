//! Opens the log in a way that shutdown can cancel.
//!
//! A long log is slow to open, and a supervisor kills a stopping node after a few seconds. So the log is opened on its
//! own thread, which gives up at its next disk operation. Next: `opening`, which logs the progress.

use crate::ports::Shutdown;
use bytes::Bytes;
use engine::storage::disk::{Disk, DiskError, DiskOp, FileName};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A shared flag that is set if shutdown is requested while the node is still opening its log.
#[derive(Clone, Debug, Default)]
pub(super) struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    /// Wraps a disk so that this flag cancels its operations.
    pub(super) fn wrap_disk<'a, D>(&self, disk: &'a mut D) -> CancellableDisk<'a, D> {
        CancellableDisk { disk, cancellation: self.clone() }
    }
}

/// A disk whose operations fail after cancellation.
pub(super) struct CancellableDisk<'a, D> {
    disk: &'a mut D,
    cancellation: Cancellation,
}

impl<D: Disk> Disk for CancellableDisk<'_, D> {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError> {
        self.disk.list()
    }

    fn perform(&mut self, op: &DiskOp) -> Result<Bytes, DiskError> {
        if !self.cancellation.0.load(Ordering::Relaxed) {
            return self.disk.perform(op);
        }
        Err(DiskError {
            operation: "opening",
            file: "the log".to_owned(),
            reason: "the node was told to stop".to_owned(),
            is_full: false,
            is_medium: false,
        })
    }
}

/// The result of `open`, or `None` if shutdown came first; the directory is then unlocked.
#[cfg(not(feature = "sim"))]
pub(super) async fn open_unless_stopped<T: Send + 'static>(
    shutdown: &mut Shutdown,
    open: impl FnOnce(&Cancellation) -> T + Send + 'static,
) -> Option<T> {
    let cancellation = Cancellation::default();
    let watched = cancellation.clone();
    let mut opening = tokio::task::spawn_blocking(move || open(&watched));
    let opened = tokio::select! {
        biased;
        () = shutdown => {
            cancellation.0.store(true, Ordering::Relaxed);
            let _ = opening.await;
            return None;
        }
        opened = &mut opening => opened,
    };
    match opened {
        Ok(opened) => Some(opened),
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// In a simulation opening takes no time.
#[cfg(feature = "sim")]
pub(super) async fn open_unless_stopped<T>(
    _: &mut Shutdown,
    open: impl FnOnce(&Cancellation) -> T,
) -> Option<T> {
    Some(open(&Cancellation::default()))
}

#[cfg(all(test, not(feature = "sim")))]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use sim::disk::SimDisk;

    #[test]
    fn a_node_that_is_told_to_stop_does_not_read_the_rest_of_its_log() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let read_without_end = |cancellation: &Cancellation| {
            let mut disk = SimDisk::new();
            while cancellation.wrap_disk(&mut disk).perform(&DiskOp::Space).is_ok() {}
        };
        let mut shutdown: Shutdown = Box::pin(std::future::ready(()));
        assert!(runtime.block_on(open_unless_stopped(&mut shutdown, read_without_end)).is_none());

        let mut shutdown: Shutdown = Box::pin(std::future::pending());
        let open = |cancellation: &Cancellation| cancellation.wrap_disk(&mut SimDisk::new()).list();
        let opened = runtime.block_on(open_unless_stopped(&mut shutdown, open));
        assert_eq!(opened, Some(Ok(Vec::new())));
    }
}
