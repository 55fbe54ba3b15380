//! Saves how far each member's log has reached, so that a stale data directory is noticed even after all nodes crashed.
//!
//! Next: `engine::raft::promises` for how the positions are used.

use crate::disk::claims::DirectoryIdRegistry;
use crate::log;
use engine::ids::NodeId;
use engine::raft::LogPosition;
use engine::time::Micros;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

const SAVE_INTERVAL: Micros = Micros::from_secs(10);

type Positions = BTreeMap<NodeId, LogPosition>;

pub(super) struct PositionSaver {
    directory: Arc<DirectoryIdRegistry>,
    due_at: Micros,
    saved: Positions,
    saving: Option<JoinHandle<io::Result<Positions>>>,
}

impl PositionSaver {
    pub(super) fn new(directory: Arc<DirectoryIdRegistry>, now: Micros) -> Self {
        Self { directory, due_at: now + SAVE_INTERVAL, saved: Positions::new(), saving: None }
    }

    /// Saves on another thread. After a failure, as on a full disk, the next interval tries again.
    pub(super) fn save_if_due(&mut self, now: Micros, positions: &Positions) {
        if now < self.due_at || self.saving.as_ref().is_some_and(|it| !it.is_finished()) {
            return;
        }
        self.due_at = now + SAVE_INTERVAL;
        self.join();
        if self.directory.is_on_disk() && positions.len() > 1 && *positions != self.saved {
            let (directory, positions) = (self.directory.clone(), positions.clone());
            let save = move || directory.save_log_positions(&positions).map(|()| positions);
            self.saving = Builder::new().name("log-positions".into()).spawn(save).ok();
        }
    }

    pub(super) fn save_at_shutdown(mut self, positions: &Positions) {
        self.join();
        if let Err(error) = self.directory.save_log_positions(positions) {
            log::warn!("cannot save the log positions of the members: {error}");
        }
    }

    fn join(&mut self) {
        if let Some(Ok(Ok(saved))) = self.saving.take().map(JoinHandle::join) {
            self.saved = saved;
        }
    }
}

impl Drop for PositionSaver {
    /// No write may outlive the lock on the directory.
    fn drop(&mut self) {
        self.join();
    }
}
