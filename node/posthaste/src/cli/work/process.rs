//! The process group of one job, and how it ends.

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process_group, test_kill_process_group, waitid,
};
use std::fs::{self, DirEntry};
use std::time::Duration;
use tokio::process::Child;
use tokio::time::{sleep, timeout};

/// How long processes have to exit before they are killed: after SIGTERM, or after their program has failed.
pub(super) const TERMINATION_TIMEOUT: Duration = Duration::from_secs(2);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);
const EXIT_POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
const SUSPENSION_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Kills all processes of a group when it is dropped. Signals to a group that is empty fail, and are ignored.
pub(super) struct ProcessGroup(Pid);

impl ProcessGroup {
    pub(super) fn of(leader: &Child) -> Self {
        let id = leader.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        Self(id.expect("a child has an id until it is waited for"))
    }

    pub(super) fn terminate(&self) {
        // A suspended process acts on no other signal until it continues.
        let _sent = [Signal::TERM, Signal::CONT].map(|signal| kill_process_group(self.0, signal));
    }

    /// Gives the processes time to exit, such as a `tee` that still writes the program's log.
    pub(super) async fn wait_for_exit(&self, leader: &mut Child) {
        let _has_exited = timeout(TERMINATION_TIMEOUT, self.emptied(leader)).await;
    }

    /// Completes when all processes have exited.
    pub(super) async fn emptied(&self, leader: &mut Child) {
        let _status = leader.wait().await;
        let mut pause = EXIT_POLL_INTERVAL;
        loop {
            // As process 1 of a container, the worker inherits the orphans.
            let (group, exited) = (Some(self.0), WaitIdOptions::EXITED | WaitIdOptions::NOHANG);
            while let Ok(Some(_)) = waitid(WaitId::Pgid(group), exited) {}
            let is_late = pause == EXIT_POLL_INTERVAL_MAX;
            if test_kill_process_group(self.0).is_err() || is_late && self.has_only_zombies() {
                return;
            }
            sleep(pause).await;
            pause = (pause * 2).min(EXIT_POLL_INTERVAL_MAX);
        }
    }

    /// Orphans that have exited stay in their group for ever if process 1 does not reap them, as in some containers.
    fn has_only_zombies(&self) -> bool {
        let group = self.0.as_raw_nonzero().to_string();
        let is_zombie = |process: DirEntry| {
            let stat = fs::read_to_string(process.path().join("stat")).ok()?;
            // After the name come the state, the parent and the group; see proc_pid_stat(5).
            let mut fields = stat.rsplit_once(") ")?.1.split(' ');
            let state = fields.next()?;
            (fields.nth(1)? == group).then_some(state == "Z")
        };
        let mut members =
            fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(is_zombie);
        members.next() == Some(true) && members.all(|is_zombie| is_zombie)
    }

    /// Completes when the system has suspended the leader, as it does with one that reads from the terminal.
    pub(super) async fn suspended(&self) {
        while !matches!(
            waitid(WaitId::Pid(self.0), WaitIdOptions::STOPPED | WaitIdOptions::NOHANG),
            Ok(Some(_))
        ) {
            sleep(SUSPENSION_POLL_INTERVAL).await;
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let _killed = kill_process_group(self.0, Signal::KILL);
    }
}
