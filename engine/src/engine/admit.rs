//! Admission control: decides whether this member can serve a request now, and dispatches it.
//!
//! Enforces the limits on pending requests. Watches are long-lived, so they have separate limits. Next: `propose`
//! for commands, `read` for queries.

use super::{Effect, Effects, Engine};
use crate::access::{AccessError, Who};
use crate::agreement::LEVEL_SERVED_MIN;
use crate::api::{
    AdminChange, Ask, AskError, LimitedResource, Rejection, Request, Response, Token,
};
use crate::limits::bounds::{REQUESTS_MAX, WAITING_BYTES_MAX, WATCHES_MAX};
use crate::limits::usage::{Pool, PoolUse};
use crate::state_machine::StateMachine;
use crate::time::Now;
use alloc::string::ToString;

impl<S: StateMachine> Engine<S> {
    pub(super) fn on_request(
        &mut self,
        now: Now,
        who: Who,
        token: Token,
        request: Request,
        effects: &mut Effects<S>,
    ) {
        let outcome = match self.admit(now, &request) {
            Err(rejection) => Err(Response::Rejected(rejection)),
            Ok(()) => match request {
                Request::Propose(block) => self.propose(now, token, &block, effects),
                // `request_of` passes on only the proposal.
                Request::ProposeWhenReady { block, until } => {
                    return self.propose_when_ready(now, None, (token, block, until), effects);
                }
                Request::Query(query) | Request::QueryHere(query) => {
                    self.queue_until_leadership_confirmed(who, token, Request::Query(query));
                    Ok(())
                }
                Request::QueryStale(query) => self.query_stale(token, &query, effects),
                Request::Change(request) => {
                    self.handle_membership_change(now, token, &request, effects)
                }
                Request::Transfer { to } => {
                    self.handle_leadership_transfer(now, token, to, effects)
                }
                Request::Watch { query, until } => self.register_watch(now, token, &query, until),
                Request::Backup(request) => {
                    self.handle_backup_request(now, token, request, effects)
                }
            },
        };
        if let Err(response) = outcome {
            effects.push(Effect::Respond { token, response });
        }
        // Dispatching the request may have made Raft emit outputs at once, such as a failed read.
        if !self.outputs.is_empty() {
            self.process_raft_outputs(now, effects);
        }
    }

    /// Handles an administrative request.
    ///
    /// # Errors
    /// The reason why the request is refused.
    pub fn ask(&mut self, now: Now, token: Token, ask: &Ask) -> Result<(), AskError> {
        self.check_may_append()?;
        self.check_request_limits()?;
        if self.agreement().level < LEVEL_SERVED_MIN {
            return Err(AskError::Pending);
        }
        match ask {
            Ask::Settings(change) => self.make_change(now, token, &AdminChange::Settings(*change)),
            Ask::Move { node, address } => self.change_member_address(now, token, *node, address),
            Ask::StateBytesMax(bytes) => {
                self.make_change(now, token, &AdminChange::StateBytesMax(*bytes))
            }
            Ask::Access(change) => {
                match self.make_change(now, token, &AdminChange::Access(change.clone(), None)) {
                    // A client that sends no conditions cannot decode these.
                    Err(AskError::Access(
                        error @ (AccessError::HasDependents { .. }
                        | AccessError::MayHaveDependents { .. }),
                    )) => Err(AskError::Denied(error.to_string())),
                    made => made,
                }
            }
            Ask::AsOf { seen, change } => {
                self.check_not_outdated(*seen, change)?;
                self.make_change(now, token, change)
            }
            Ask::Time(request) => self.change_time(now, token, *request),
        }
    }

    /// Checks that this member can serve the request now.
    pub(super) fn admit(&self, now: Now, request: &Request) -> Result<(), Rejection> {
        match request {
            Request::Propose(_)
            | Request::Query(_)
            | Request::QueryHere(_)
            | Request::QueryStale(_)
            | Request::Watch { .. }
                if self.is_below_served_level() =>
            {
                let leader = self.raft.leader().filter(|_| !self.raft.is_leader());
                return Err(Rejection::NotLeader { leader });
            }
            Request::Propose(_)
                if self.raft.is_leader() && self.is_waiting_for_cluster_time(now) =>
            {
                crate::probes::Probe("a leader refuses a command until its log time is set").hit();
                return Err(Rejection::NotLeader { leader: None });
            }
            Request::Propose(_) if self.is_migration_pending() => {
                return Err(Rejection::NotLeader { leader: None });
            }
            Request::Propose(_) | Request::Change(_) => self.check_may_append()?,
            Request::Query(_) | Request::Transfer { .. } => self.check_is_leader()?,
            // A machine on another thread cannot tell at once whether a watch has to wait.
            Request::Watch { .. } if self.machine.detached().is_some() => {
                return self.check_is_leader().and_then(|()| self.check_watch_limits());
            }
            Request::Watch { .. } => return self.check_is_leader(),
            Request::ProposeWhenReady { .. } => return Ok(()),
            Request::QueryHere(_) | Request::QueryStale(_) if self.stalls.is_worker_stalled => {
                self.check_is_leader()?
            }
            Request::QueryHere(_) | Request::QueryStale(_) | Request::Backup(_) => {}
        }
        self.check_request_limits()
    }

    fn check_is_leader(&self) -> Result<(), Rejection> {
        let not_leader = || Rejection::NotLeader { leader: self.raft.leader() };
        self.raft.is_leader().then_some(()).ok_or_else(not_leader)
    }

    pub(super) fn check_may_append(&self) -> Result<(), Rejection> {
        self.check_is_leader()?;
        // Refuse during a leadership transfer: the target would have to replicate each new entry first, which delays
        // it.
        self.raft.transferring_to().map_or(Ok(()), |to| Err(Rejection::Transferring { to }))
    }

    pub(super) fn check_request_limits(&self) -> Result<(), Rejection> {
        if REQUESTS_MAX.note_if(self.request_pool_usage().is_full()) {
            return Err(self.busy_rejection());
        }
        // The byte limit covers both pending queries and responses that wait for disk reads.
        self.check_waiting_bytes_limit(
            self.reads.waiting_bytes() as u64 + self.bodies.waiting_bytes(),
        )
    }

    pub(super) fn check_watch_limits(&self) -> Result<(), Rejection> {
        let watches = self.watch_pool_usage();
        if WATCHES_MAX.note_if(watches.is_full()) {
            return Err(too_many_requests(watches));
        }
        self.check_waiting_bytes_limit(self.reads.watches_bytes() as u64)
    }

    pub(super) fn watch_pool_usage(&self) -> PoolUse {
        let max = WATCHES_MAX.get().min(self.limits.waiting_requests_max as u64);
        PoolUse::new(Pool::Watches, self.reads.watches_len() as u64, max)
    }

    pub(super) fn request_pool_usage(&self) -> PoolUse {
        let max = REQUESTS_MAX.get().min(self.limits.waiting_requests_max as u64);
        let used = self.waiting_requests() - self.reads.watches_len();
        PoolUse::new(Pool::Requests, used as u64, max)
    }

    fn check_waiting_bytes_limit(&self, used: u64) -> Result<(), Rejection> {
        let max = self.limits.waiting_bytes_max as u64;
        if WAITING_BYTES_MAX.note_if(used >= max) {
            return Err(Rejection::Full { what: LimitedResource::WaitingBytes, used, max });
        }
        Ok(())
    }

    pub(super) fn waiting_requests(&self) -> usize {
        self.proposals.pending_request_count()
            + self.reads.pending_request_count()
            + self.bodies.pending_request_count()
            + self.held.len()
            + self.backups.pending_request_count()
            + self.changes.pending_request_count()
            + self.agreeing.pending_request_count()
    }

    /// A rejection that makes the client retry shortly.
    pub(super) fn busy_rejection(&self) -> Rejection {
        too_many_requests(self.request_pool_usage())
    }
}

fn too_many_requests(PoolUse { used, max, .. }: PoolUse) -> Rejection {
    Rejection::Full { what: LimitedResource::WaitingRequests, used, max }
}
