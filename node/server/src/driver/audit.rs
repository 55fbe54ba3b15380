//! The audit log: who connected, and who changed what.
//!
//! These lines have the target `audit`. Refusals and denials are logged where they happen.

use super::Driver;
use crate::driver::service::Service;
use crate::net::connection::ConnectionId;
use crate::ports::{ClockPort, DiskPort};
use engine::access::{Access, AccessChange, Denied, Dependents, User, Who};
use engine::api::{AdminChange, Ask, BackupRequest, Request};
use engine::ids::NodeId;
use engine::session::block::Block;
use engine::state_machine::unstable::Capabilities;
use std::fmt;

/// An action of a client.
pub(super) enum AuditEvent<'a> {
    Request(&'a Request),
    Ask(&'a Ask),
    Dismissal,
}

impl AuditEvent<'_> {
    /// Whether the action is audited. Message traffic is not.
    fn is_audited(&self) -> bool {
        match self {
            Self::Ask(_) | Self::Dismissal => true,
            // Only the request for the first chunk of a backup is audited.
            Self::Request(Request::Backup(BackupRequest::State { offset, .. })) => *offset == 0,
            Self::Request(request) => {
                matches!(request, Request::Change(_) | Request::Transfer { .. })
            }
        }
    }
}

impl fmt::Display for AuditEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request(Request::Change(change)) => write!(f, "changes the members: {change:?}"),
            Self::Request(Request::Transfer { to: Some(NodeId(node)) }) => {
                write!(f, "transfers leadership to node {node}")
            }
            Self::Request(Request::Transfer { to: None }) => f.write_str("transfers leadership"),
            Self::Request(_) => f.write_str("takes a backup"),
            Self::Dismissal => f.write_str("dismisses reports of lost data"),
            Self::Ask(Ask::Access(change)) => match change {
                AccessChange::Add { name, .. } => write!(f, "creates the user `{name}`"),
                AccessChange::SetRights { name, .. } => {
                    write!(f, "changes the permissions of `{name}`")
                }
                AccessChange::Renew { name, .. } => write!(f, "renews the credentials of `{name}`"),
                AccessChange::Remove { name } => write!(f, "removes the user `{name}`"),
                AccessChange::AdmitStrangers(true) => f.write_str("allows unauthenticated clients"),
                _ => f.write_str("requires authentication"),
            },
            Self::Ask(Ask::AsOf { change, .. }) => {
                AuditEvent::Ask(&change.without_conditions()).fmt(f)?;
                f.write_str(match change {
                    AdminChange::Access(_, Some(Dependents::End)) => " and ends its dependents",
                    AdminChange::Access(_, Some(Dependents::Keep)) => " and keeps its dependents",
                    _ => "",
                })
            }
            Self::Ask(Ask::Move { node, address }) => write!(f, "moves node {node} to {address}"),
            Self::Ask(Ask::Time(request)) => write!(f, "adjusts the log time: {request:?}"),
            Self::Ask(ask) => write!(f, "changes settings of the cluster: {ask:?}"),
        }
    }
}

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    /// Logs a client's action, if it is of an audited kind. An unsecured cluster has no identities, and logs nothing.
    pub(super) fn audit(&mut self, connection: ConnectionId, deed: &AuditEvent<'_>) {
        if self.dialling.security.is_none() {
            return;
        }
        if let AuditEvent::Request(
            Request::Propose(block) | Request::ProposeWhenReady { block, .. },
        ) = deed
            && let Ok(block) = Block::parse(block)
        {
            for (_, command) in block.commands() {
                let Some(deed) = S::describe_for_audit(command) else { continue };
                let check = |user: &User| self.replica.machine().authorise_command(user, command);
                if self.is_leader_and_authorized(connection, check) {
                    self.write_audit_line(connection, &deed);
                }
            }
            return;
        }
        let is_done = match deed {
            AuditEvent::Request(Request::Change(_) | Request::Transfer { .. }) => {
                self.is_leader_and_authorized(connection, User::check_administer)
            }
            AuditEvent::Ask(_) | AuditEvent::Request(_) | AuditEvent::Dismissal => true,
        };
        if deed.is_audited() && is_done {
            self.write_audit_line(connection, deed);
        }
    }

    /// Whether the request will be executed: this node is the leader and the client is authorised. Denials are logged
    /// separately.
    fn is_leader_and_authorized(
        &self,
        connection: ConnectionId,
        check: impl FnOnce(&User) -> Result<(), Denied>,
    ) -> bool {
        let who = self.clients.principal(connection);
        self.replica.raft().is_leader() && self.replica.check(who, check).is_ok()
    }

    pub(super) fn audit_login(&mut self, connection: ConnectionId) {
        if self.dialling.security.is_some() {
            let name = name_of(self.clients.principal(connection), self.replica.access());
            self.clients.audit_login(self.now.monotonic, connection, name);
        }
    }

    fn write_audit_line(&mut self, connection: ConnectionId, deed: &dyn fmt::Display) {
        let name = name_of(self.clients.principal(connection), self.replica.access());
        self.clients.audit(connection, &format_args!("{name} {deed}"));
    }
}

fn name_of(who: Who, access: &Access) -> &str {
    match who {
        Who::Anybody => "somebody",
        Who::Administrator => "admin",
        Who::User(id) => access.user(id).map_or("a former user", |user| user.name.as_str()),
    }
}
