//! Passes the cluster's agreement on to handshakes and the log, and answers operator requests.

use super::Driver;
use super::audit::Deed;
use crate::connection::ConnectionId;
use crate::log;
use crate::ports::{ClockPort, DiskPort};
use crate::quantities::Span;
use crate::security::Security;
use crate::service::Service;
use engine::access::User;
use engine::agreement::{Agreement, LEVEL_SETTINGS, ReplicatedSettings};
use engine::api::{AskError, Rejection};
use engine::limits::{self, Limits};
use engine::replica::Input;
use engine::time::Micros;
use engine::wire::operator::{Question, Told};

/// The agreement as this node last logged it.
#[derive(Debug)]
pub(super) struct LoggedAgreement {
    /// The settings that this node was started with.
    own: ReplicatedSettings,
    last: Option<Agreement>,
}

impl LoggedAgreement {
    pub(super) fn new(own: ReplicatedSettings) -> Self {
        Self { own, last: None }
    }
}

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    /// When the agreement changes, updates the level for handshakes and logs the change.
    pub(super) fn watch_agreement(&mut self) {
        let agreement = *self.replica.agreement();
        if self.logged_agreement.last == Some(agreement) {
            return;
        }
        let before = self.logged_agreement.last.replace(agreement);
        self.dialling.levels.set_agreed(agreement.level);
        if before.is_some_and(|before| before.level != agreement.level) {
            let level = agreement.level;
            log::info!(level, "all members speak level {level}, and the cluster does from now on");
        }
        if agreement.level >= LEVEL_SETTINGS {
            for difference in differences(&self.logged_agreement.own, &agreement.settings) {
                log::warn!("{difference}");
            }
        }
    }

    pub(super) fn on_question(
        &mut self,
        connection: ConnectionId,
        request: u64,
        question: &Question,
    ) {
        if let Err(error) = self.check_question(connection, question) {
            return self.clients.tell(connection, request, &Told::Refused(error));
        }
        let told = match question {
            // Only the leader knows which members are up.
            Question::Agreement if !self.replica.raft().is_leader() => {
                let leader = self.replica.raft().leader();
                Told::Refused(Rejection::NotLeader { leader }.into())
            }
            Question::Agreement => {
                Told::Agreement(Box::new(self.replica.agreement_status(self.now)))
            }
            Question::Now => Told::Now(self.replica.cluster_time(self.now)),
            Question::Senders => Told::Senders(self.replica.verified_senders()),
            Question::Time
            | Question::Usage
            | Question::Users
            | Question::Me
            | Question::Stamps(_)
            | Question::Holders(_)
                if !self.replica.raft().is_leader() =>
            {
                let leader = self.replica.raft().leader();
                Told::Refused(Rejection::NotLeader { leader }.into())
            }
            Question::Stamps(positions) => {
                let machine = self.replica.machine();
                // Limit it to the size of one receive, so that no client can stall the loop.
                let positions = positions.iter().take(limits::MESSAGES_PER_RECEIVE_MAX);
                let stamps = positions.map(|position| S::stamp_of_held(machine, *position));
                Told::Stamps(stamps.collect())
            }
            Question::Holders(tokens) => {
                let tokens = tokens.iter().take(limits::MESSAGES_PER_RECEIVE_MAX);
                Told::Holders(tokens.map(|token| self.holder(*token)).collect())
            }
            // It has no answer.
            Question::Unwatch { request } => {
                let forgotten = self.clients.forget(connection, *request);
                return forgotten.into_iter().for_each(|token| self.step(Input::Forget { token }));
            }
            Question::Timeout => Told::Timeout(self.replica.raft().timeout_status()),
            Question::Usage => Told::Usage(Box::new(self.replica.usage())),
            Question::Http => Told::Http(self.http_url.clone()),
            Question::Users => {
                Told::Users(self.replica.access().users().map(User::without_tokens).collect())
            }
            Question::Me => Told::Me(self.replica.user(self.clients.who(connection)).map(Box::new)),
            Question::Security => Told::Security(self.security_status()),
            Question::SecretKey => self.secret_key(connection),
            Question::Authority => {
                Told::Authority(self.dialling.security.as_ref().map(Security::authority_and_roots))
            }
            Question::Time => Told::Time(Box::new(self.replica.time_status(self.now))),
            Question::Timeline => Told::Timeline(Box::new(self.replica.timeline_status(self.now))),
            Question::Ask(ask) => {
                let Some(token) = self.clients.on_call(connection, request) else { return };
                let asked = match self.is_removed || self.stopping.is_some() {
                    true => Err(AskError::from(Rejection::ShuttingDown)),
                    false => self.replica.ask(self.now, token, ask),
                };
                // Audit only accepted requests: refused ones are retried many times a second.
                let Err(error) = asked else { return self.audit(connection, &Deed::Ask(ask)) };
                return self.clients.refuse(token, error);
            }
            _ => Told::Refused(AskError::Unknown),
        };
        self.clients.tell(connection, request, &told);
    }
}

/// A line for each local setting that the agreement overrides, unless it was left at its default.
fn differences(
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
                "{setting} is {own} on this node, and {agreed} counts, on which the cluster has agreed; \
                 `posthaste settings set {setting}={own}` changes it for all"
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
    fn a_setting_that_counts_otherwise_is_told_with_the_command_that_changes_it() {
        let lines: Vec<String> = differences(&settings(3_600_000), &settings(90_000)).collect();
        assert_eq!(
            lines,
            ["dedup_window is 1h on this node, and 90s counts, on which the cluster has agreed; \
              `posthaste settings set dedup_window=1h` changes it for all"]
        );
        let default = ReplicatedSettings::of(&Limits::default());
        assert_eq!(differences(&default, &settings(90_000)).count(), 0);
        assert_eq!(differences(&settings(90_000), &settings(90_000)).count(), 0);
    }
}
