//! Authenticates users: admits them, denies them, and disconnects them when their access is revoked.
//!
//! Denies only on up-to-date state: a node that does not know a user or its credentials first catches up with the
//! leader. So new credentials work on every node at once. Next: `security` for the earlier checks.

use super::Driver;
use crate::driver::service::{ReplyOf, Service};
use crate::net::clients::{AuthMethod, ClientIdentity, PendingClient};
use crate::net::connection::ConnectionId;
use crate::ports::{ClockPort, DiskPort};
use crate::security::{
    PresentedIdentity, Security, accepted_certificate_names, hash_token, matches_any_token_hash,
};
use bytes::Bytes;
use engine::access::{AccessChange, Rights, User, Who};
use engine::api::{AdminChange, Ask, AskError, Request, Response, Token};
use engine::ids::LogIndex;
use engine::replica::driver::Input;
use engine::state_machine::StateMachine;
use engine::wire::access::{Credentials, Denial, SecretKey, SecurityStatus};
use engine::wire::operator::{AdminRequest, AdminResponse};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// The slot number (low 32 bits) in the request tokens that the node uses for its own internal requests. `clients`
/// never allocates such a high slot.
const INTERNAL_REQUEST_SLOT: u64 = u32::MAX as u64 - 1;

/// The state of authentication.
#[derive(Debug, Default)]
pub(super) struct Admission {
    /// Clients whose authentication waits for a linearizable read, keyed by the number of that read.
    unknown: BTreeMap<u64, (PendingClient, PresentedIdentity)>,
    last: u64,
    /// The log index of the last change to the user list. Open connections have been checked against the users as of
    /// this index.
    seen: LogIndex,
}

/// Checksums of the certificate names that authenticate this user.
fn certificate_name_checksums(user: &User) -> impl Iterator<Item = u64> {
    let names = user.rights.certificates.iter().cloned().chain(accepted_certificate_names(user));
    names.map(|name| xxh3_64(name.as_bytes()))
}

impl Admission {
    pub(super) fn on_closed(&mut self, connection: ConnectionId) {
        self.unknown.retain(|_, (newcomer, _)| newcomer.connection != connection);
    }
}

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    /// Authenticates a new client by the identity that it presents.
    pub(super) fn on_client_identity(
        &mut self,
        newcomer: PendingClient,
        claimed: PresentedIdentity,
    ) {
        match claimed {
            PresentedIdentity::Nobody => self.admit_client(newcomer, ClientIdentity::Anybody),
            PresentedIdentity::Administrator => {
                self.admit_client(newcomer, ClientIdentity::Administrator)
            }
            PresentedIdentity::User(_) | PresentedIdentity::Certified(..) => {
                match self.authenticate_presented_identity(&claimed) {
                    Ok(standing) => self.admit_client(newcomer, standing),
                    Err(_) => self.recheck_after_read(newcomer, claimed),
                }
            }
        }
    }

    fn admit_client(&mut self, newcomer: PendingClient, standing: ClientIdentity) {
        let welcome = self.welcome_message(newcomer.protocol);
        let connection = newcomer.connection;
        self.clients.on_opened(
            self.now.monotonic,
            newcomer,
            standing,
            welcome,
            &self.dialling.machine,
        );
        self.audit_login(connection);
    }

    fn authenticate_presented_identity(
        &self,
        claimed: &PresentedIdentity,
    ) -> Result<ClientIdentity, Denial> {
        let (user, certificate, token) = match claimed {
            PresentedIdentity::User(Credentials { user, token }) => (user, None, token),
            PresentedIdentity::Certified(user, certificate) => (user, Some(certificate), &[0; 32]),
            PresentedIdentity::Nobody | PresentedIdentity::Administrator => {
                return Err(Denial::Unknown);
            }
        };
        let known = self.replica.access().named(user);
        let known = known.ok_or_else(|| Denial::NoSuchUser { user: user.clone() })?;
        let proof = match certificate {
            None if matches_any_token_hash(&known.tokens, token) => AuthMethod::Token(*token),
            None => {
                let security = self.dialling.security.as_ref();
                let behind =
                    security.and_then(|security| security.token_for_access_key(known, token));
                AuthMethod::SecretKey(
                    behind.ok_or_else(|| Denial::OldToken { user: user.clone() })?,
                )
            }
            Some(certificate) => {
                let name = certificate.name_of(known);
                let name = name.ok_or_else(|| Denial::OtherCertificate { user: user.clone() })?;
                AuthMethod::Certificate(xxh3_64(name.as_bytes()))
            }
        };
        Ok(ClientIdentity::User(known.id, proof))
    }

    /// Defers authentication until a linearizable read has completed, because this node's copy of the users may be
    /// stale.
    fn recheck_after_read(&mut self, newcomer: PendingClient, claimed: PresentedIdentity) {
        self.admission.last = self.admission.last.wrapping_add(1) & u64::from(u32::MAX);
        let number = self.admission.last;
        self.admission.unknown.insert(number, (newcomer, claimed));
        let request = Request::QueryHere(Bytes::new());
        self.step(Input::Request {
            token: Token(number << 32 | INTERNAL_REQUEST_SLOT),
            who: None,
            request,
        });
    }

    /// Handles the response if `token` belongs to a request of this module, and returns whether it does.
    pub(super) fn handle_admission_response(
        &mut self,
        token: Token,
        response: &Response<ReplyOf<S>>,
    ) -> bool {
        if token.0 & u64::from(u32::MAX) != INTERNAL_REQUEST_SLOT {
            return false;
        }
        let Some((newcomer, claimed)) = self.admission.unknown.remove(&(token.0 >> 32)) else {
            return true;
        };
        match (response, self.authenticate_presented_identity(&claimed)) {
            (_, Ok(standing)) => self.admit_client(newcomer, standing),
            (Response::Answer { .. }, Err(denial)) => {
                if let Some(security) = &self.dialling.security {
                    security.counters().count_refusal(&denial);
                }
                self.clients.deny(self.now.monotonic, &newcomer, &denial);
            }
            // The read failed. Close without a denial, so that the client tries another node.
            (_, Err(_)) => newcomer.outbound.finish(),
        }
        true
    }

    /// If the cluster was secured before its first start, records in the log that authentication is required. Backups
    /// then carry the requirement, and consumers know that the senders of messages are authenticated. Only founders do
    /// so: a node that joined cannot know whether authentication is still being rolled out to the other nodes.
    fn require_authentication(&mut self) {
        let Some(security) = &self.dialling.security else { return };
        if self.replica.access().admits_strangers.is_none()
            && !security.is_gradual()
            && self.dialling.identity.is_founder()
            && self.replica.raft().is_leader()
        {
            let ask = Ask::Access(AccessChange::AdmitStrangers(false));
            // If the request fails, it is retried in the next loop iteration.
            let _asked = self.replica.ask(self.now, Token(INTERNAL_REQUEST_SLOT), &ask);
        }
    }

    /// Disconnects clients whose access is revoked in the applied state.
    pub(super) fn enforce_access_changes(&mut self) {
        self.require_authentication();
        if let Some(security) = &self.dialling.security {
            security.counters().set_unauthenticated(self.clients.unauthenticated_count());
        }
        let access = self.replica.access();
        if access.changed_at == self.admission.seen {
            return;
        }
        self.admission.seen = access.changed_at;
        let Some(security) = &self.dialling.security else { return };
        if let Some(admits) = access.admits_strangers {
            security.set_allow_unauthenticated(admits);
        }
        let admits_strangers = security.is_gradual();
        self.clients.disconnect_unless(|standing| match standing {
            ClientIdentity::Anybody => admits_strangers,
            ClientIdentity::Administrator => true,
            ClientIdentity::User(id, proof) => access.user(id).is_some_and(|user| match proof {
                AuthMethod::Token(token) => matches_any_token_hash(&user.tokens, &token),
                AuthMethod::SecretKey(token) => user.tokens.contains(&token),
                AuthMethod::Certificate(name) => {
                    certificate_name_checksums(user).any(|known| known == name)
                }
            }),
        });
    }

    /// Takes out of a response what its user may not see.
    pub(super) fn redact(&self, token: Token, response: &mut Response<ReplyOf<S>>) {
        let Some((Who::User(id), _)) = self.clients.caller(token) else { return };
        let Some(machine) = self.replica.machine().accounting() else { return };
        let none = Rights::default();
        let rights = self.replica.access().user(id).map_or(&none, |user| &user.rights);
        match response {
            Response::Applied { results, .. } => {
                results.iter_mut().flatten().for_each(|reply| machine.redact(rights, reply));
            }
            Response::Answer { reply, .. } | Response::Stale { reply, .. } => {
                machine.redact(rights, reply);
            }
            _ => {}
        }
    }

    pub(super) fn security_status(&self) -> SecurityStatus {
        let security = self.dialling.security.as_ref();
        let mut status = SecurityStatus::default();
        status.fingerprint = security.map(Security::fingerprint);
        status.admits_strangers = security.is_none_or(|security| security.is_gradual());
        status.certificate_ends_at = security.and_then(Security::certificate_ends_at);
        status.strangers = self.clients.unauthenticated_addresses();
        status
    }

    /// The secret key of a client that authenticated with a token. A client that authenticated with a secret key gets
    /// none: otherwise it could trade its key for one derived from the next cluster secret, and keep access after a
    /// rotation.
    pub(super) fn secret_key(&self, connection: ConnectionId) -> AdminResponse {
        match self.dialling.security.as_ref().zip(self.clients.presented_token(connection)) {
            Some((security, token)) => AdminResponse::SecretKey(SecretKey(*security.secret_key(&hash_token(&token)))),
            None => AdminResponse::Refused(AskError::Denied(
                "access keys require a user token, and this client has none; use a credentials file from `posthaste \
                 user add` or `posthaste user renew`"
                    .to_owned(),
            )),
        }
    }

    /// Checks that a client is authorised to make this admin request.
    pub(super) fn authorize_admin_request(
        &self,
        connection: ConnectionId,
        question: &AdminRequest,
    ) -> Result<(), AskError> {
        let who = self.clients.principal(connection);
        let is_about_users = matches!(
            question,
            AdminRequest::Users
                | AdminRequest::Ask(
                    Ask::Access(_) | Ask::AsOf { change: AdminChange::Access(..), .. }
                )
        );
        if is_about_users && who == Who::Anybody {
            // Changes by an unauthenticated client would remain after authentication becomes required.
            return Err(AskError::Denied(
                "only an administrator can view and change users; use admin.pass from a node's data directory. If \
                 there is none, the cluster is unsecured; see `posthasted secure --help`"
                    .to_owned(),
            ));
        }
        let checked = match question {
            AdminRequest::Users | AdminRequest::Ask(_) | AdminRequest::Dismiss(_) => {
                self.replica.check(who, User::check_administer)
            }
            AdminRequest::Security
            | AdminRequest::Holders(_)
            | AdminRequest::Receivers(_)
            | AdminRequest::Timeout
            | AdminRequest::StateChecks
            | AdminRequest::MachineHealth
            | AdminRequest::Election
            | AdminRequest::Condition
            | AdminRequest::Usage => self.replica.check(who, User::check_observe),
            _ => Ok(()),
        };
        checked.map_err(|denied| AskError::Denied(denied.reason))
    }
}
