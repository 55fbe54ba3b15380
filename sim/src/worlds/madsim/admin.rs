//! The simulated cluster operator (administrator) of madsim runs. It makes requests through the real client library.
//!
//! A change that adds a node is retried, because the node id that the log assigns must match the machine at that
//! address. Next: `crate::admin` for the requests.

use super::hosts::{Subnet, address};
use super::world::{SharedWorld, kind};
use crate::history::ChangeAnswer;
use crate::scenario::Scenario;
use crate::scenario::leaps::HOLD_PATIENCE_US;
use crate::support::streams::Stream;
use crate::trace::{Party, format};
use crate::workloads::admin::{Operator, OperatorAction};
use crate::worlds::real_nodes::pause::pause_us;
use client::{CallError, Client, Options};
use engine::raft::{ChangeRequest, Leave, Membership, Step};
use engine::timekeeping::TimeRequest;
use madsim::runtime::NodeHandle;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Pause before a retry, in microseconds.
const PAUSE_US: u64 = 100_000;
/// After this many failed attempts to add a node, the operator adds no further nodes.
const TRIES_MAX: u32 = 20;
/// Timeout of one call.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The simulated administrator, who requests membership changes and leadership transfers.
pub(super) struct Admin {
    shared: SharedWorld,
    pub(super) host: NodeHandle,
    is_active: AtomicBool,
    is_busy: AtomicBool,
}

impl Admin {
    /// Starts the operator of the scenario, if it has one.
    pub(super) fn start(shared: &SharedWorld) -> Arc<Self> {
        let host = Subnet::Visitors.host(1, "operator");
        let has_deeds = shared.lock().scenario.admin.pause_ms > 0;
        let (is_active, is_busy) = (has_deeds.into(), has_deeds.into());
        let admin = Arc::new(Self { shared: shared.clone(), host, is_active, is_busy });
        if has_deeds {
            admin.host.spawn(Arc::clone(&admin).run_requests());
        }
        admin
    }

    /// Stops making requests, except the one that ends a joint-consensus phase that does not end automatically.
    pub(super) fn stop(&self) {
        self.is_active.store(false, Ordering::Relaxed);
    }

    /// Whether the operator is still running.
    pub(super) fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Relaxed)
    }

    /// Sends an operator's request to set log time or to resume message expiry, without retrying.
    pub(super) fn send_time_request(self: &Arc<Self>, request: TimeRequest) {
        let admin = Arc::clone(self);
        self.host.spawn(async move {
            let scenario = admin.shared.lock().scenario.clone();
            // The result is ignored: the oracles check what reaches the log.
            drop(admin.connect(&scenario).await.admin().change_time(request).await);
        });
    }

    /// Ends every hold that outlasts the faults, since the messages that it hides would never leave their queues.
    pub(super) fn resume_expiry_from_now_on(self: &Arc<Self>) {
        let admin = Arc::clone(self);
        self.host.spawn(async move {
            pause_us(HOLD_PATIENCE_US).await;
            let scenario = admin.shared.lock().scenario.clone();
            let client = admin.connect(&scenario).await;
            loop {
                if client.timeline_status(None).await.is_ok_and(|it| it.timeline.hold().is_some()) {
                    drop(client.admin().change_time(TimeRequest::Release).await);
                }
                pause_us(1_000_000).await;
            }
        });
    }

    fn membership(&self) -> Membership {
        self.shared.lock().committed.memberships().newest().1.clone()
    }

    async fn run_requests(self: Arc<Self>) {
        let scenario: Scenario = self.shared.lock().scenario.clone();
        let mut operator = Operator::new(&scenario, address);
        let client = self.connect(&scenario).await;
        while self.is_active.load(Ordering::Relaxed) {
            pause_us(operator.draw_pause_us()).await;
            if scenario.admin.until_ms.is_some_and(|it| it * 1_000 <= self.shared.lock().now_us()) {
                continue;
            }
            let Some(deed) = operator.draw(&self.membership()) else { continue };
            self.request_with_retries(&client, &mut operator, deed).await;
        }
        while self.membership().is_joint() && self.membership().leave() == Leave::Explicit {
            // Ignore the result: the next iteration checks whether the joint configuration has ended.
            drop(self.send_request(&client, OperatorAction::Change(ChangeRequest::Leave)).await);
            pause_us(PAUSE_US).await;
        }
        self.is_busy.store(false, Ordering::Relaxed);
    }

    async fn connect(&self, scenario: &Scenario) -> Client {
        let mut seeds = Stream::new(scenario.seed, "operator's library");
        loop {
            let seed = Some(seeds.next_u64());
            let options = Options { timeout: TIMEOUT, seed, ..Options::default() };
            if let Some(client) = self.shared.connect(options).await {
                return client;
            }
        }
    }

    async fn request_with_retries(
        &self,
        client: &Client,
        operator: &mut Operator,
        deed: OperatorAction,
    ) {
        let adds = matches!(&deed, OperatorAction::Change(ChangeRequest::Change(change))
            if change.steps.iter().any(|step| matches!(step, Step::Add { .. })));
        for _ in 0..TRIES_MAX {
            if self.send_request(client, deed.clone()).await.is_ok() || !adds {
                return;
            }
            pause_us(PAUSE_US).await;
        }
        operator.forget_spares();
    }

    async fn send_request(&self, client: &Client, deed: OperatorAction) -> Result<(), CallError> {
        let asked_us = {
            let mut world = self.shared.lock();
            world.hash_event(kind::CALL, u64::MAX, [0, 0]);
            world.trace_text(
                Party::Operator,
                format_args!("request: {}", format::operator_action(&deed)),
            );
            world.now_us()
        };
        let result = match deed {
            OperatorAction::Change(change) => {
                client.admin().change_membership(change).await.map(Some)
            }
            OperatorAction::Transfer(to) => client.admin().transfer(to).await.map(|_| None),
        };
        let mut world = self.shared.lock();
        let at_us = world.now_us();
        world.hash_event(kind::ANSWER, u64::MAX, [u64::from(result.is_ok()), 0]);
        let response = match &result {
            Ok(Some(changed)) => {
                format!(
                    "configuration of entry {}: {}",
                    changed.index,
                    format::members(&changed.membership)
                )
            }
            Ok(None) => "leadership transferred".to_owned(),
            Err(error) => format!("failed: {error}"),
        };
        world.trace_text(Party::Operator, format_args!("response: {response}"));
        if let Some(changed) = result? {
            let (index, membership) = (changed.index, changed.membership);
            world.changes.push(ChangeAnswer { asked_us, at_us, index, membership });
        }
        Ok(())
    }
}
