//! Client requests: passed to the engine, answered locally, or refused because the node is stopping or removed.

use super::audit::AuditEvent;
use super::{Driver, role_name};
use crate::driver::service::Service;
use crate::net::connection::ConnectionId;
use crate::net::proposal_room::ProposalReservation;
use crate::ports::{ClockPort, DiskPort};
use bytes::Bytes;
use engine::access::{User, Who};
use engine::api::{Rejection, Request, Response};
use engine::limits::WAITING_BLOCK_BYTES_MAX;
use engine::replica::driver::Input;
use engine::wire::client::{Call, ClientFrame, NodeStatus};
use queues::wire::ServerFrame;

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    pub(super) fn on_client_frame(
        &mut self,
        connection: ConnectionId,
        frame: ClientFrame,
        tail: Bytes,
        share: &mut ProposalReservation,
    ) {
        let (request, call) = match frame {
            ClientFrame::Ping(number) => {
                return self.clients.send(connection, &ServerFrame::Pong(number));
            }
            ClientFrame::Call { request, call } => (request, call),
        };
        let asked = match call {
            Call::ProposeWhenReady { timeout } if tail.len() <= WAITING_BLOCK_BYTES_MAX => {
                Request::ProposeWhenReady { block: tail, until: self.now.monotonic + timeout }
            }
            Call::Propose | Call::ProposeWhenReady { .. } => Request::Propose(tail),
            Call::EndWait => {
                let token = self.clients.token_of(connection, request);
                return token.into_iter().for_each(|token| self.step(Input::EndWait { token }));
            }
            Call::Query => Request::Query(tail),
            Call::QueryHere => Request::QueryHere(tail),
            Call::QueryStale => Request::QueryStale(tail),
            Call::Change(change) => Request::Change(change),
            Call::Transfer { to } => Request::Transfer { to },
            Call::Watch { timeout } => {
                Request::Watch { query: tail, until: self.now.monotonic + timeout }
            }
            Call::Backup(request) => Request::Backup(request),
            Call::Status => return self.send_status(connection, request),
        };
        let Some(token) = self.clients.on_call(connection, request) else { return };
        if let Request::Propose(block) = &asked {
            self.clients.hold_reservation(token, share.split(block.len()));
        }
        if self.is_removed || self.stopping.is_some() {
            // The client then picks another node from the members that it knows.
            return self.respond(token, Response::Rejected(Rejection::ShuttingDown));
        }
        let may_wait = matches!(asked, Request::Watch { .. } | Request::ProposeWhenReady { .. });
        self.audit(connection, &AuditEvent::Request(&asked));
        let who = self.clients.principal(connection);
        if who == Who::Anybody && self.dialling.security.is_none() {
            self.step(Input::Request { token, who: None, request: asked });
        } else {
            self.handle(Input::Request { token, who: Some(who), request: asked });
        }
        if may_wait && let Some(query) = self.replica.watched_query(token) {
            self.service.on_watch(token, query);
        }
    }

    fn send_status(&mut self, connection: ConnectionId, request: u64) {
        let who = self.clients.principal(connection);
        let Err(denied) = self.replica.check(who, User::check_observe) else {
            let status = Box::new(self.node_status());
            return self.clients.send(connection, &ServerFrame::Status { request, status });
        };
        let Some(token) = self.clients.on_call(connection, request) else { return };
        self.respond(token, Response::Rejected(denied.into()));
    }

    fn node_status(&self) -> NodeStatus {
        let status = self.replica.status();
        let (segments, log_bytes) = self.replica.store_size();
        let (messages, queues) = S::count(self.replica.machine());
        NodeStatus {
            node: status.node,
            cluster: self.cluster,
            role: role_name(status.role).to_owned(),
            term: status.term,
            leader: status.leader,
            first_index: status.first_index,
            last_index: status.last_index,
            durable_index: status.durable_index,
            commit_index: status.commit_index,
            applied_index: status.applied_index,
            log_time: self.log_time.0,
            messages,
            queues,
            sessions: status.sessions as u64,
            segments,
            log_bytes,
            membership: status.membership,
            membership_index: status.membership_index,
            is_removed: status.is_removed,
            is_fit: status.is_fit,
            missing: status.missing,
            lost: status.lost,
            snapshot_index: status.snapshot_index,
            followers: status.followers,
            transfer: status.transfer,
            priority: self.priority,
            uptime: self.now.monotonic,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            room: status.room,
            wear: self.replica.wear(),
        }
    }
}
