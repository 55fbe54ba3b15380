//! The process group of one job, and how it ends.

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process_group, test_kill_process_group, waitid,
};
use std::time::Duration;
use tokio::process::Child;
use tokio::time::{sleep, timeout};

/// How long processes have to exit before they are killed: after SIGTERM, or after their program has exited.
pub(super) const TERMINATION_TIMEOUT: Duration = Duration::from_secs(2);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);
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

    /// Gives the processes time to exit, such as a `tee` that still writes the program's log. Returns whether all did.
    pub(super) async fn wait_for_exit(&self, leader: &mut Child) -> bool {
        let exited = async {
            let _status = leader.wait().await;
            while test_kill_process_group(self.0).is_ok() {
                sleep(EXIT_POLL_INTERVAL).await;
            }
        };
        timeout(TERMINATION_TIMEOUT, exited).await.is_ok()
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
