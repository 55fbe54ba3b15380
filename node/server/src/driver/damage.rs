//! Log lines about damage found at start-up or later, and about its repair.
//!
//! Owns the wording of these lines. Never repairs: the engine does. Next: `engine::replica`, which counts the damage
//! for `posthaste status`.

use super::Driver;
use crate::driver::service::Service;
use crate::log;
use crate::monitor::DISK_STALLED;
use crate::ports::{ClockPort, DiskPort};
use crate::text::program::program;
use engine::api::DamageStats;
use engine::ids::LogIndex;
use engine::storage::{Damage, Damaged};
use engine::time::Micros;

/// The maximum number of damaged regions that are logged individually at start-up; further ones are only counted.
const DAMAGE_LINES_MAX: usize = 20;

/// The time after a start within which the other voters are expected to be heard.
pub(super) const AWAITED_VOTERS_PATIENCE: Micros = Micros::from_secs(3);
/// How often a lasting problem is logged.
const WARNING_INTERVAL: Micros = Micros::from_secs(30);

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    pub(super) fn warn_of_stalled_disk(&mut self) {
        let (raft, now) = (self.replica.raft(), self.now.monotonic);
        if !raft.is_fit() && now >= self.stalled_disk_warning_at && raft.has_stalled_disk(now) {
            self.stalled_disk_warning_at = now + WARNING_INTERVAL;
            log::warn!("{DISK_STALLED}");
        }
    }

    pub(super) fn warn_of_awaited_voters(&mut self) {
        let (raft, now) = (self.replica.raft(), self.now.monotonic);
        let awaited: Vec<String> = raft.awaited_voters().map(|node| node.to_string()).collect();
        let is_intact = awaited.is_empty() && !raft.is_healing();
        if is_intact || raft.leader().is_some() || now < self.awaited_voters_warning_at {
            return;
        }
        self.awaited_voters_warning_at = now + WARNING_INTERVAL;
        if raft.is_healing() {
            log::error!(
                "there is no leader, and this node cannot lead: entry {} is corrupt or missing. Keep this data \
                 directory, and start all members. If none has an intact copy, see `{} salvage --help`",
                raft.last_index().next(),
                program()
            );
        }
        if awaited.is_empty() {
            return;
        }
        log::error!(
            "no leader can be elected safely: this node's last write is torn or corrupt, and node {} may have the only \
             copy. Start that node. If it is lost for good, or its own log is corrupt, stop this one and run \
             `{} discard-torn-write`",
            awaited.join(" or "),
            program()
        );
    }
}

/// Logs the torn writes and the corruption that recovery found.
pub(super) fn log_damage_found_in_recovery(
    damaged: &[Damaged],
    wear: &DamageStats,
    has_uncertain_tail: bool,
) {
    let torn_bytes = wear.torn_bytes;
    if has_uncertain_tail {
        log::warn!(
            torn_bytes,
            "truncated the log: its last write is torn or corrupt, and may have been acknowledged; it is fetched \
             from any node that has it. Unless the node crashed or lost power, check the disk"
        );
    } else if torn_bytes > 0 {
        log::info!(
            torn_bytes,
            "truncated the log: a write was in flight when the node crashed; none of it was acknowledged"
        );
    }
    for place in damaged.iter().take(DAMAGE_LINES_MAX) {
        log::error!(file = %place.file, "disk corruption in {place}");
    }
    if !damaged.is_empty() {
        let places = damaged.len();
        log::error!(
            places,
            "corruption was found in the data directory; missing data is fetched from the other nodes; check the disk"
        );
    }
}

/// Logs a damaged record or snapshot.
pub(super) fn log_damaged(index: LogIndex, is_snapshot: bool) {
    let what = if is_snapshot { "snapshot" } else { "entry" };
    log::error!(%index, "{what} {index} is corrupt or unreadable, and is being repaired; check the disk");
}

/// Logs damage to a file that has not caused the loss of any log entry.
pub(super) fn log_file_damaged(damaged: &Damaged) {
    let file = damaged.file;
    let remedy = if damaged.damage == Damage::Identity {
        "replace this node before you stop it, and check the disk"
    } else {
        "nothing is lost: check the disk"
    };
    log::error!(%file, "disk corruption in {damaged}; {remedy}");
}

/// Logs the end of a repair.
pub(super) fn log_repaired(entries: u64) {
    log::info!(entries, "repair is finished: all entries that other nodes have were recovered");
}
