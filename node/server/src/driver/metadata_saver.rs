//! Saves the node's address and the members' log positions on another thread, so that the event loop never waits for them.
//!
//! The positions reveal a stale data directory even after all nodes crashed. Next: `engine::raft::promises`.

use super::Driver;
use super::service::Service;
use crate::disk::claims::DirectoryIdRegistry;
use crate::log;
use crate::ports::{ClockPort, DiskPort};
use engine::ids::NodeId;
use engine::raft::LogPosition;
use engine::time::Micros;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

const SAVE_INTERVAL: Micros = Micros::from_secs(10);

type Positions = BTreeMap<NodeId, LogPosition>;

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    pub(super) fn warn_of_shunned_addresses(&self) {
        let own = self.peers.own_address();
        for address in self.peers.shunned_addresses().iter().filter(|it| *it != own) {
            log::warn!(
                "this node has moved with a member list that lacks {address}, and does not connect there unless a \
                 listed member does; if a member is still there, list it"
            );
        }
    }

    /// Waits for the disk, but only during a move.
    pub(super) fn save_shunned_addresses(&mut self) {
        if *self.peers.shunned_addresses() != self.shunned_addresses {
            self.shunned_addresses.clone_from(self.peers.shunned_addresses());
            self.dialling.claims.save_shunned_addresses(&self.shunned_addresses);
        }
    }
}

pub(super) struct MetadataSaver {
    directory: Arc<DirectoryIdRegistry>,
    due_at: Micros,
    positions: Positions,
    address: String,
    /// Returns the positions if it has saved any.
    saving: Option<JoinHandle<Option<Positions>>>,
}

impl MetadataSaver {
    /// `address` is the one that the directory has.
    pub(super) fn new(directory: Arc<DirectoryIdRegistry>, address: String, now: Micros) -> Self {
        let (due_at, positions) = (now + SAVE_INTERVAL, Positions::new());
        Self { directory, due_at, positions, address, saving: None }
    }

    /// Saves a new address at once, and positions at intervals. If those fail, as on a full disk, the next one tries again.
    pub(super) fn save_if_due(&mut self, now: Micros, address: &str, positions: &Positions) {
        let has_moved = address != self.address;
        if now < self.due_at && !has_moved
            || self.saving.as_ref().is_some_and(|it| !it.is_finished())
            || !self.directory.is_on_disk()
        {
            return;
        }
        self.join();
        let directory = self.directory.clone();
        if has_moved {
            let moved = address.to_owned();
            self.spawn(move || {
                directory.persist_address(&moved);
                None
            });
            if self.saving.is_some() {
                address.clone_into(&mut self.address);
            }
            return;
        }
        self.due_at = now + SAVE_INTERVAL;
        if positions.len() > 1 && *positions != self.positions {
            let positions = positions.clone();
            self.spawn(move || directory.save_log_positions(&positions).ok().map(|()| positions));
        }
    }

    pub(super) fn save_at_shutdown(mut self, address: &str, positions: &Positions) {
        self.join();
        if address != self.address {
            self.directory.persist_address(address);
        }
        if let Err(error) = self.directory.save_log_positions(positions) {
            log::warn!("cannot save the log positions of the members: {error}");
        }
    }

    fn spawn(&mut self, save: impl FnOnce() -> Option<Positions> + Send + 'static) {
        self.saving = Builder::new().name("metadata".into()).spawn(save).ok();
    }

    fn join(&mut self) {
        if let Some(Ok(Some(saved))) = self.saving.take().map(JoinHandle::join) {
            self.positions = saved;
        }
    }
}

impl Drop for MetadataSaver {
    /// No write may outlive the lock on the directory.
    fn drop(&mut self) {
        self.join();
        self.directory.close();
    }
}
