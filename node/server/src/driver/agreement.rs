//! Applies and logs the protocol level and settings that the cluster has agreed on, and answers admin requests.

use super::Driver;
use super::audit::AuditEvent;
use crate::driver::service::Service;
use crate::error::NodeError;
use crate::log;
use crate::net::connection::ConnectionId;
use crate::ports::{ClockPort, DiskPort};
use crate::security::Security;
use crate::text::quantities::Span;
use engine::agreement::{Agreement, LEVEL_SERVED_MIN, ReplicatedSettings};
use engine::api::{AskError, Rejection};
use engine::ids::NodeId;
use engine::limits::{self, Limits};
use engine::replica::driver::{Input, LinkEvent};
use engine::time::Micros;
use engine::wire::evidence::Evidence;
use engine::wire::operator::{AdminRequest, AdminResponse};

/// Enough for the other members to dial this one: six times their longest back-off.
const OUTDATED_PEER_PATIENCE: Micros = Micros::from_secs(3);

/// An outdated peer that has not dialled or refused for this long has stopped.
const OUTDATED_PEER_SILENCE: Micros = Micros::from_secs(2);

/// A running peer that allows no level at which this node serves.
#[derive(Clone, Copy, Debug)]
pub(super) struct OutdatedPeer {
    level: u16,
    first_heard: Micros,
    last_heard: Micros,
}

/// The cluster's agreed protocol level and settings, as this node last logged them.
#[derive(Debug)]
pub(super) struct LoggedClusterSettings {
    /// The settings that this node was started with.
    own: ReplicatedSettings,
    last: Option<Agreement>,
    /// The member that was last named for holding back the machine's version.
    holding_back: Option<NodeId>,
}

impl LoggedClusterSettings {
    pub(super) fn new(own: ReplicatedSettings) -> Self {
        Self { own, last: None, holding_back: None }
    }
}

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    /// When the cluster's agreed protocol level or settings change, updates the level for handshakes and logs the
    /// change.
    pub(super) fn sync_agreed_level_and_settings(&mut self) {
        let agreement = *self.replica.agreement();
        let version = agreement.machine_version;
        if let Some(node) = self.replica.member_holding_back_machine(self.now.monotonic)
            && self.logged_agreement.holding_back.replace(node) != Some(node)
        {
            log::info!(
                "the state machine stays at version {version} until node {node} is upgraded and reachable, or removed"
            );
        }
        if self.logged_agreement.last == Some(agreement) {
            return;
        }
        let before = self.logged_agreement.last.replace(agreement);
        self.dialling.levels.set_agreed(agreement.level);
        if before.is_some_and(|before| before.level != agreement.level) {
            let level = agreement.level;
            log::info!(level, "the cluster is now at feature level {level}");
        }
        if before.is_some_and(|before| before.machine_version != version) {
            log::info!("the members now agree on version {version} of the state machine");
        }
        if agreement.level >= LEVEL_SERVED_MIN {
            for difference in
                describe_overridden_settings(&self.logged_agreement.own, &agreement.settings)
            {
                log::warn!("{difference}");
            }
        }
    }

    /// Takes the level of a handshake as the peer's, unless that is only this node's hold and the peer has said more.
    pub(super) fn on_negotiated_level(&mut self, peer: NodeId, level: u16) {
        let is_known = || {
            let members = self.replica.agreement_status(self.now).members;
            members.iter().any(|it| it.node == peer && it.level.is_some())
        };
        if !(self.dialling.levels.is_limited_by_hold(level) && is_known()) {
            self.on_announced_level(peer, level);
        }
    }

    pub(super) fn on_announced_level(&mut self, peer: NodeId, level: u16) {
        self.on_link(peer, LinkEvent::Level(level));
        if level < LEVEL_SERVED_MIN {
            let last_heard = self.now.monotonic;
            let first_heard =
                self.outdated_peers.get(&peer).map_or(last_heard, |it| it.first_heard);
            self.outdated_peers.insert(peer, OutdatedPeer { level, first_heard, last_heard });
        } else {
            self.outdated_peers.remove(&peer);
        }
    }

    /// Stops a node that could serve only by raising the level behind a running member. It first applies what it has,
    /// and hears the others, so that no such member stops a cluster that is past it.
    pub(super) fn check_outdated_peers(&mut self) -> Result<(), NodeError> {
        let now = self.now.monotonic;
        let has_stopped = |it: &OutdatedPeer| now.since(it.last_heard) >= OUTDATED_PEER_SILENCE;
        while let Some((&peer, _)) = self.outdated_peers.iter().find(|it| has_stopped(it.1)) {
            self.outdated_peers.remove(&peer);
            self.on_link(peer, LinkEvent::UnknownLevel);
        }
        let membership = self.replica.raft().membership();
        let found = self.outdated_peers.iter().find(|(peer, it)| {
            it.last_heard.since(it.first_heard) >= OUTDATED_PEER_PATIENCE
                && (membership.contains(**peer) || !membership.contains(self.replica.raft().node()))
        });
        let Some((peer, OutdatedPeer { level, .. })) = found else { return Ok(()) };
        if self.dialling.levels.highest_known() >= LEVEL_SERVED_MIN
            || self.replica.applied_index() < self.replica.raft().commit_index()
        {
            return Ok(());
        }
        Err(NodeError::refused(format!(
            "node {peer} allows only feature level {level}, and this release serves from level {LEVEL_SERVED_MIN} on. \
             Start this node with its previous release again. Then either run 0.1.3 without a hold on all nodes first, \
             or stop all nodes and start them with this release"
        )))
    }

    pub(super) fn on_admin_request(
        &mut self,
        connection: ConnectionId,
        request: u64,
        question: &AdminRequest,
    ) {
        if let Err(error) = self.authorize_admin_request(connection, question) {
            return self.clients.send_admin_response(
                connection,
                request,
                &AdminResponse::Refused(error),
            );
        }
        let told = match question {
            // Only the leader knows which members are up.
            AdminRequest::Agreement if !self.replica.raft().is_leader() => {
                let leader = self.replica.raft().leader();
                AdminResponse::Refused(Rejection::NotLeader { leader }.into())
            }
            AdminRequest::Agreement => {
                AdminResponse::Agreement(Box::new(self.replica.agreement_status(self.now)))
            }
            AdminRequest::Now => AdminResponse::Now(self.replica.cluster_time(self.now)),
            AdminRequest::Senders => AdminResponse::Senders(self.replica.verified_senders()),
            AdminRequest::Time
            | AdminRequest::Usage
            | AdminRequest::Users
            | AdminRequest::Me
            | AdminRequest::Stamps(_)
            | AdminRequest::Holders(_)
            | AdminRequest::Receivers(_)
                if !self.replica.raft().is_leader() =>
            {
                let leader = self.replica.raft().leader();
                AdminResponse::Refused(Rejection::NotLeader { leader }.into())
            }
            AdminRequest::Stamps(positions) => {
                let machine = self.replica.machine();
                // Look up no more positions than one receive can return, so that no client can stall the loop.
                let positions = positions.iter().take(limits::MESSAGES_PER_RECEIVE_MAX);
                let stamps =
                    positions.map(|position| S::leased_or_delayed_timestamp(machine, *position));
                AdminResponse::Stamps(stamps.collect())
            }
            AdminRequest::Holders(tokens) => {
                let tokens = tokens.iter().take(limits::MESSAGES_PER_RECEIVE_MAX);
                AdminResponse::Holders(tokens.map(|token| self.holder(*token)).collect())
            }
            AdminRequest::Receivers(queue) => AdminResponse::Receivers(self.receivers(queue)),
            // Cancelling a watch has no response.
            AdminRequest::Unwatch { request } => {
                let forgotten = self.clients.forget(connection, *request);
                return forgotten.into_iter().for_each(|token| self.step(Input::Cancel { token }));
            }
            AdminRequest::Timeout => AdminResponse::Timeout(self.replica.raft().timeout_status()),
            AdminRequest::Usage => AdminResponse::Usage(Box::new(self.replica.usage())),
            AdminRequest::StateChecks => AdminResponse::StateChecks(self.replica.state_checks()),
            AdminRequest::Election => {
                AdminResponse::Election(self.replica.raft().election_status(self.now.monotonic))
            }
            AdminRequest::MachineHealth => {
                AdminResponse::MachineHealth(self.replica.machine_health())
            }
            AdminRequest::Condition => AdminResponse::Condition(self.condition.clone()),
            AdminRequest::Dismiss(facts) => {
                self.audit(connection, &AuditEvent::Dismissal);
                self.add_evidence(Evidence::dismissing(facts.iter().cloned()));
                AdminResponse::Condition(self.condition.clone())
            }
            AdminRequest::Http => AdminResponse::Http(self.http_url.clone()),
            AdminRequest::Users => {
                AdminResponse::Users(self.replica.access().users().cloned().collect())
            }
            AdminRequest::Me => AdminResponse::Me(
                self.replica.user(self.clients.principal(connection)).map(Box::new),
            ),
            AdminRequest::Security => AdminResponse::Security(self.security_status()),
            AdminRequest::SecretKey => self.secret_key(connection),
            AdminRequest::Authority => AdminResponse::Authority(
                self.dialling.security.as_ref().map(Security::ca_and_root_certificates),
            ),
            AdminRequest::Time => AdminResponse::Time(Box::new(self.replica.time_status(self.now))),
            AdminRequest::Timeline => {
                AdminResponse::Timeline(Box::new(self.replica.timeline_status(self.now)))
            }
            AdminRequest::Ask(ask) => {
                let Some(token) = self.clients.on_call(connection, request) else { return };
                let asked = match self.is_removed || self.stopping.is_some() {
                    true => Err(AskError::from(Rejection::ShuttingDown)),
                    false => self.replica.ask(self.now, token, ask),
                };
                // Audit only accepted requests: refused ones are retried many times a second.
                let Err(error) = asked else {
                    return self.audit(connection, &AuditEvent::Ask(ask));
                };
                return self.clients.refuse(token, error);
            }
            _ => AdminResponse::Refused(AskError::Unknown),
        };
        self.clients.send_admin_response(connection, request, &told);
    }
}

/// A log line for each local setting that the cluster's agreed settings override, unless it was left at its default.
fn describe_overridden_settings(
    own: &ReplicatedSettings,
    agreed: &ReplicatedSettings,
) -> impl Iterator<Item = String> {
    let default = ReplicatedSettings::of(&Limits::default());
    let window = |settings: &ReplicatedSettings| {
        Span(Micros::from_millis(settings.dedup_window_millis)).to_string()
    };
    let count = |settings: &ReplicatedSettings| settings.sessions_max.to_string();
    let all = [
        ("dedup_window", window(own), window(agreed), window(&default)),
        ("sessions_max", count(own), count(agreed), count(&default)),
    ];
    all.into_iter().filter(|(_, own, agreed, default)| own != agreed && own != default).map(
        |(setting, own, agreed, _)| {
            format!(
                "{setting} is {own} on this node, but the cluster-wide value {agreed} applies; `posthaste settings \
                 set {setting}={own}` changes it for all nodes"
            )
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(dedup_window_millis: u64) -> ReplicatedSettings {
        let limits = Limits { dedup_window_millis, ..Limits::default() };
        ReplicatedSettings::of(&limits)
    }

    #[test]
    fn an_overridden_setting_is_logged_with_the_command_that_changes_it() {
        let lines: Vec<String> =
            describe_overridden_settings(&settings(3_600_000), &settings(90_000)).collect();
        assert_eq!(
            lines,
            ["dedup_window is 1h on this node, but the cluster-wide value 90s applies; \
              `posthaste settings set dedup_window=1h` changes it for all nodes"]
        );
        let default = ReplicatedSettings::of(&Limits::default());
        assert_eq!(describe_overridden_settings(&default, &settings(90_000)).count(), 0);
        assert_eq!(describe_overridden_settings(&settings(90_000), &settings(90_000)).count(), 0);
    }
}
