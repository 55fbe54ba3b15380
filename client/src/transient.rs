//! Whether the cluster accepts *transient* ids: those that it forgets as soon as their message leaves its queue.
//!
//! An id that [`Queue::push`](crate::Queue::push) generates is never shown to its caller, and the library repeats a
//! send only within its session. So no sender can repeat it. A cluster accepts such sends from feature level 8 on, and
//! its level never decreases.

use crate::error::CallError;
use crate::handover::{AdminOutcome, IdempotentRequest, WaitingCaller};
use engine::agreement::LEVEL_IDEMPOTENT_CALLS;
use engine::wire::operator::{AdminRequest, AdminResponse};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The client requests the cluster's feature level once per this many generated ids, so a client that sends few
/// messages never does.
const IDS_BETWEEN_FEATURE_LEVEL_CHECKS: usize = 1_024;

/// Whether the cluster is known to accept transient message ids, which it need not remember for deduplication; shared
/// by a client and its clones.
#[derive(Default, Debug)]
pub(crate) struct TransientIdSupport {
    is_taken: AtomicBool,
    asking: Mutex<FeatureLevelProbe>,
}

#[derive(Default, Debug)]
struct FeatureLevelProbe {
    /// The number of message ids generated since the cluster's feature level was last requested.
    minted: usize,
    answer: Option<oneshot::Receiver<Result<AdminOutcome, CallError>>>,
}

impl TransientIdSupport {
    /// Whether the cluster is known to accept transient ids. If not, counts `count` newly generated ids and
    /// occasionally requests the cluster's feature level, without waiting for the answer.
    pub(crate) fn poll_cluster_support(
        &self,
        count: usize,
        asks: &mpsc::Sender<IdempotentRequest>,
        timeout: Duration,
    ) -> bool {
        if self.is_taken.load(Relaxed) {
            return true;
        }
        let mut asking = self.asking.lock().unwrap_or_else(PoisonError::into_inner);
        asking.minted += count;
        if let Some(answer) = &mut asking.answer {
            match answer.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => return false,
                Ok(Ok(AdminOutcome::Told(AdminResponse::Agreement(status)))) => {
                    self.is_taken.store(status.agreement.level >= LEVEL_IDEMPOTENT_CALLS, Relaxed);
                }
                Ok(_) | Err(oneshot::error::TryRecvError::Closed) => {}
            }
            asking.answer = None;
        } else if asking.minted >= IDS_BETWEEN_FEATURE_LEVEL_CHECKS {
            let (caller, answer) = WaitingCaller::new(timeout, None);
            let ask = IdempotentRequest::Operate {
                question: AdminRequest::Agreement.into(),
                node: None,
                unanswered: 0,
                caller,
            };
            *asking = FeatureLevelProbe {
                minted: 0,
                answer: asks.try_send(ask).is_ok().then_some(answer),
            };
        }
        self.is_taken.load(Relaxed)
    }
}
