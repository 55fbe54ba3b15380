//! Graceful shutdown: a leader first transfers leadership, which saves the cluster an election timeout. Then
//! the log is sealed.

use super::Driver;
use crate::driver::service::{ReplyOf, Service};
use crate::log;
use crate::ports::{ClockPort, DiskPort};
use engine::api::{Request, Response, Token};
use engine::engine::RoleName;
use engine::replica::Shutdown;
use engine::replica::driver::Input;
use engine::storage::disk::JobDone;
use engine::time::Micros;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;

/// A leader stops after this time even if the transfer has not finished, plus the allowances for far links and slow
/// disks.
const HANDOVER_TIMEOUT: Micros = Micros::from_secs(1);
/// How long a stalled disk may delay the shutdown, plus the allowance for a slow one.
const SEAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The request token of the leadership transfer at shutdown. `clients` never allocates a token this high.
const HANDOVER_TOKEN: Token = Token(u64::MAX);

/// The state of a graceful shutdown in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stopping {
    /// The deadline by which the node stops.
    until: Micros,
}

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    /// Handles the shutdown signal. From now on client requests are refused.
    pub(super) fn begin_to_stop(&mut self) {
        let now = self.now.monotonic;
        let status = self.replica.status();
        if status.role != RoleName::Leader
            || status.membership.voters().all(|voter| voter == status.node)
        {
            self.stopping = Some(Stopping { until: now });
            return;
        }
        log::info!("transferring leadership before shutdown");
        let raft = self.replica.raft();
        let until = now + HANDOVER_TIMEOUT + raft.distance_allowance() + raft.disk_allowance();
        self.stopping = Some(Stopping { until });
        self.step(Input::Request {
            token: HANDOVER_TOKEN,
            who: None,
            request: Request::Transfer { to: None },
        });
    }

    /// Handles the response if `token` belongs to the node's own transfer request, and returns whether it does.
    pub(super) fn handle_handover_response(
        &mut self,
        token: Token,
        response: &Response<ReplyOf<S>>,
    ) -> bool {
        if token != HANDOVER_TOKEN {
            return false;
        }
        if let Response::Rejected(rejection) = response {
            log::info!("the leadership transfer failed: {rejection}");
            self.stopping = Some(Stopping { until: self.now.monotonic });
        }
        true
    }

    /// Whether the node may stop: another node leads, no voter is connected, or the deadline has passed. Stepping down
    /// is not enough, because the next leader may need this node's vote.
    pub(super) fn is_stopped(&self) -> bool {
        let Some(stopping) = self.stopping else { return false };
        let status = self.replica.status();
        let is_led = status.leader.is_some_and(|leader| leader != status.node);
        let is_alone = !status.membership.voters().any(|voter| self.peers.is_connected(voter));
        is_led || is_alone || self.now.monotonic >= stopping.until
    }

    /// The deadline at which [`is_stopped`](Self::is_stopped) becomes true in any case.
    pub(super) fn stop_deadline(&self) -> Option<Micros> {
        self.stopping.map(|stopping| stopping.until)
    }
}

pub(super) async fn seal_log(
    mut shutdown: Shutdown,
    allowance: Micros,
    disk: &mut impl DiskPort,
    done: &mut UnboundedReceiver<JobDone>,
) {
    let sealing = async {
        while shutdown.outcome().is_none() {
            shutdown.next_job().into_iter().for_each(|job| disk.submit(job));
            shutdown.on_disk(&done.recv().await?);
        }
        shutdown.outcome()
    };
    let limit = SEAL_TIMEOUT + Duration::from_micros(allowance.0);
    if !matches!(timeout(limit, sealing).await, Ok(Some(true))) {
        log::warn!(
            "the log is not sealed, because the disk is full, slow or failing; the next start recovers as after a crash"
        );
    }
}
