//! A user of the cluster, and an administrator who grants and revokes its rights.
//!
//! Owns both actors, and the rule that they check: whichever node leads, no command invoked after a revocation takes
//! effect, and none is refused while the right is held. Each round has a new user, so that duplicate or late requests
//! cannot affect the next round. The commands change no queue, so other clients do not notice them. Sans-IO, like
//! `client`.

use super::client::ClientOutput;
use crate::checkers::oracle::{Rule, Violation};
use crate::history::{Action, History, OpenedSession};
use crate::scenario::Scenario;
use crate::scenario::stalls::STALL_SEEDS;
use crate::scenario::timekeeping::TIMEKEEPING_SEEDS;
use crate::support::streams::Stream;
use crate::worlds::lockstep::node::ClientRequest;
use bytes::Bytes;
use engine::access::{Access, AccessChange, Rights, TokenHash};
use engine::api::{CommandError, Rejection, Response};
use engine::ids::{MessageId, Sequence, SessionId, UserId};
use engine::session::block::BlockBuilder;
use queues::{Command, Reply};

/// The client number that the user and the administrator share, which no ordinary client has.
pub(in crate::worlds::lockstep) const USERS_CLIENT_ID: u64 = u64::MAX - 1;
/// An unanswered request is retried after this many microseconds.
const REQUEST_TIMEOUT_US: u64 = 300_000;
/// The longest pause between requests, microseconds.
const PAUSE_US_MAX: u64 = 40_000;
/// The queue on which the user's permission is granted and revoked. It is never created.
const QUEUE: &str = "guarded";

/// The state of the current user's access right.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PermissionState {
    /// The user does not exist yet.
    Coming,
    /// The user has the permission.
    May(UserId),
    /// The administrator is revoking the permission.
    Losing(UserId),
    /// The revocation was confirmed at this time.
    MayNot(UserId, u64),
}

/// A request in flight.
#[derive(Clone, Copy, Debug)]
struct PendingRequest {
    request: u64,
    sent_us: u64,
}

/// Two simulated actors: a user who sends commands, and an administrator who grants and revokes its access.
#[derive(Debug)]
pub(super) struct AccessControlActors {
    seed: u64,
    machines: u64,
    is_active: bool,
    pause_us_max: u64,
    /// The number of the current user; each round has a new one.
    number: u64,
    standing: PermissionState,
    next_request: u64,
    /// The administrator's request in flight.
    change: Option<PendingRequest>,
    change_us: u64,
    /// The user's request in flight.
    call: Option<PendingRequest>,
    call_us: u64,
    session: Option<SessionId>,
    /// The sequence of the session's latest command, and when it was first sent.
    command: (Sequence, u64),
    block: Bytes,
    /// The target nodes of the administrator and of the user.
    targets: [u64; 2],
}

impl AccessControlActors {
    /// Creates the user and the administrator. They are active in a third of the scenarios, but never in `gentle` ones,
    /// whose workload is sized to the links' bandwidth.
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            seed: scenario.seed,
            machines: scenario.machines(),
            is_active: Stream::new(scenario.seed, "users")
                .one_in(if scenario.is_dense() && scenario.nodes == 1 { 12 } else { 3 })
                && !scenario.fault_outlook().has_only_restart_faults
                && !TIMEKEEPING_SEEDS.contains(&scenario.seed)
                && !STALL_SEEDS.contains(&scenario.seed)
                && !scenario.runs(crate::scenario::WorkloadKind::Liveness),
            // The pace of a quiet run, whose events would otherwise be nearly all of these two.
            pause_us_max: PAUSE_US_MAX * if scenario.faults_ms < 100_000 { 1 } else { 250 },
            number: 1,
            standing: PermissionState::Coming,
            next_request: 1,
            change: None,
            change_us: 1_000,
            call: None,
            call_us: 1_000,
            session: None,
            command: (Sequence::ZERO, 0),
            block: Bytes::new(),
            targets: [1, 1],
        }
    }

    /// Stops sending requests.
    pub(super) fn stop(&mut self) {
        self.is_active = false;
    }

    /// The time at which [`wake`](Self::wake) should next be called.
    pub(super) fn next_wake_us(&self) -> Option<u64> {
        let due = |asked: Option<PendingRequest>, next_us: u64| match asked {
            Some(asked) => asked.sent_us + REQUEST_TIMEOUT_US,
            None => next_us,
        };
        let user = due(self.call, self.call_us);
        let both = match self.standing {
            PermissionState::Coming => due(self.change, self.change_us),
            _ => due(self.change, self.change_us).min(user),
        };
        self.is_active.then_some(both)
    }

    fn decision_stream(&self) -> Stream {
        Stream::decision(self.seed, "after a user's request", [self.next_request])
    }

    fn name(&self) -> String {
        format!("user-{}", self.number)
    }

    /// The administrator's next change to the user or its permission.
    fn next_access_change(&self) -> AccessChange {
        let name = self.name();
        let mut rights = Rights::default();
        if self.standing == PermissionState::Coming {
            rights.manage = vec![QUEUE.to_owned()];
            return AccessChange::Add { name, rights, token: TokenHash([1; 32]) };
        }
        if self.number.is_multiple_of(2) {
            return AccessChange::Remove { name };
        }
        AccessChange::SetRights { name, rights }
    }

    /// Sends the requests and retries that are due.
    pub(super) fn wake(
        &mut self,
        now_us: u64,
        history: &mut History,
        wishes: &mut Vec<ClientOutput>,
    ) {
        if !self.is_active {
            return;
        }
        if self.change.is_some_and(|asked| asked.sent_us + REQUEST_TIMEOUT_US <= now_us) {
            (self.change, self.targets[0]) =
                (None, self.decision_stream().between(1, self.machines));
        }
        if self.change.is_none() && self.change_us <= now_us {
            if let PermissionState::May(id) = self.standing {
                self.standing = PermissionState::Losing(id);
            }
            if let PermissionState::MayNot(..) = self.standing {
                (self.standing, self.session, self.call) = (PermissionState::Coming, None, None);
                self.block = Bytes::new();
                self.number += 1;
            }
            let call = ClientRequest::Access(self.next_access_change().into());
            self.change = Some(self.send(now_us, self.targets[0], call, wishes));
        }
        self.wake_user(now_us, history, wishes);
    }

    fn wake_user(&mut self, now_us: u64, history: &mut History, wishes: &mut Vec<ClientOutput>) {
        let (PermissionState::May(id)
        | PermissionState::Losing(id)
        | PermissionState::MayNot(id, _)) = self.standing
        else {
            return;
        };
        if self.call.is_some_and(|asked| asked.sent_us + REQUEST_TIMEOUT_US <= now_us) {
            (self.call, self.targets[1]) = (None, self.decision_stream().between(1, self.machines));
        }
        if self.call.is_some() || self.call_us > now_us {
            return;
        }
        if self.block.is_empty() {
            self.block = match self.session {
                None => BlockBuilder::open_session().into(),
                Some(session) => self.next_command(session, now_us, history),
            };
        }
        let call = ClientRequest::OfUser(id, self.block.clone());
        self.call = Some(self.send(now_us, self.targets[1], call, wishes));
    }

    fn next_command(&mut self, session: SessionId, now_us: u64, history: &mut History) -> Bytes {
        let sequence = self.command.0.next();
        self.command = (sequence, now_us);
        let ids = vec![MessageId([7; 16])];
        let command = Command::Delete { queue: QUEUE.to_owned(), ids };
        let mut block = BlockBuilder::commands(session, sequence, sequence);
        block.push_with(|out| command.encode_into(out));
        history.invoke(
            USERS_CLIENT_ID,
            now_us,
            Some((session, sequence)),
            Action::Command(command.into()),
        );
        block.finish().into()
    }

    fn send(
        &mut self,
        now_us: u64,
        to: u64,
        call: ClientRequest,
        wishes: &mut Vec<ClientOutput>,
    ) -> PendingRequest {
        let request = self.next_request;
        self.next_request += 1;
        wishes.push(ClientOutput::Send { to, request, call });
        PendingRequest { request, sent_us: now_us }
    }

    /// Handles a response. `access` holds the users known to the responding node, if it still runs.
    ///
    /// # Errors
    /// [`Rule::Linearizability`].
    pub(super) fn handle_response(
        &mut self,
        now_us: u64,
        from: u64,
        request: u64,
        response: &Response<Reply>,
        access: Option<&Access>,
        history: &mut History,
    ) -> Result<(), Violation> {
        let pause_us = self.decision_stream().skewed(1, self.pause_us_max);
        if self.change.is_some_and(|asked| asked.request == request) {
            self.change = None;
            self.change_us = now_us + pause_us;
            if let Response::Changed { .. } = response {
                self.on_change_confirmed(now_us, access);
            } else {
                self.targets[0] = self.next_target_node(from, response);
            }
            return Ok(());
        }
        let Some(asked) = self.call.take_if(|asked| asked.request == request) else {
            return Ok(());
        };
        self.call_us = now_us + pause_us;
        match response {
            Response::SessionOpened(session) if self.session.is_none() => {
                let session = *session;
                history.sessions.push(OpenedSession {
                    client: USERS_CLIENT_ID,
                    at_us: now_us,
                    session,
                });
                (self.session, self.command) = (Some(session), (Sequence::ZERO, 0));
                self.block = Bytes::new();
                Ok(())
            }
            Response::Applied { results, .. } => {
                self.block = Bytes::new();
                if results.contains(&Err(CommandError::SessionExpired)) {
                    self.session = None;
                    return Ok(());
                }
                self.check_command_was_allowed(now_us)
            }
            Response::Rejected(Rejection::Malformed { reason }) => {
                // An earlier copy of the command may still take effect, so continue in a new session.
                (self.session, self.block) = (None, Bytes::new());
                self.check_refusal_was_justified(now_us, asked, reason)
            }
            other => {
                self.targets[1] = self.next_target_node(from, other);
                Ok(())
            }
        }
    }

    fn on_change_confirmed(&mut self, now_us: u64, access: Option<&Access>) {
        self.standing = match self.standing {
            PermissionState::Coming => match access.and_then(|access| access.named(&self.name())) {
                Some(user) => PermissionState::May(user.id),
                // The node that confirmed the change has since stopped, so the user's id is unknown.
                None => PermissionState::Coming,
            },
            PermissionState::May(id)
            | PermissionState::Losing(id)
            | PermissionState::MayNot(id, _) => PermissionState::MayNot(id, now_us),
        };
    }

    fn check_command_was_allowed(&self, now_us: u64) -> Result<(), Violation> {
        match self.standing {
            PermissionState::MayNot(id, since_us) if since_us < self.command.1 => {
                let (sequence, asked_us) = self.command;
                let explanation = format!(
                    "command {sequence} of user {id} took effect; it was asked for at {asked_us} us, and the right to it \
                     was gone at {since_us} us"
                );
                Err(Violation::new(Rule::Linearizability, now_us, explanation))
            }
            _ => Ok(()),
        }
    }

    fn check_refusal_was_justified(
        &self,
        now_us: u64,
        asked: PendingRequest,
        why: &str,
    ) -> Result<(), Violation> {
        let PermissionState::May(id) = self.standing else { return Ok(()) };
        let explanation = format!(
            "user {id} had its right all along, and was refused what it asked at {} us: {why}",
            asked.sent_us
        );
        Err(Violation::new(Rule::Linearizability, now_us, explanation))
    }

    /// The node to try after this response.
    fn next_target_node(&self, from: u64, response: &Response<Reply>) -> u64 {
        match response {
            Response::Rejected(Rejection::NotLeader { leader: Some(leader) })
                if (1..=self.machines).contains(&leader.0) =>
            {
                leader.0
            }
            // An overloaded node is still the leader.
            Response::Rejected(Rejection::Full { .. }) => from,
            _ => self.decision_stream().between(1, self.machines),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::scenario::Scenario;
    use crate::trace::Trace;
    use crate::worlds::lockstep::run_traced;
    use engine::access::ResolvedAccessChange;
    use engine::ids::SessionId;
    use engine::session::block;

    #[test]
    #[cfg_attr(debug_assertions, ignore = "long")]
    fn in_some_clusters_users_come_and_go_and_do_what_they_may() {
        let (mut users, mut commands) = (0, 0);
        for seed in 0..60 {
            let run = run_traced(&Scenario::from_seed(seed), Trace::hash_only());
            let opened =
                run.history.sessions.iter().filter(|it| it.client == super::USERS_CLIENT_ID);
            let sessions: Vec<SessionId> = opened.map(|it| it.session).collect();
            for entry in run.log.entries() {
                let decided = ResolvedAccessChange::read(entry.kind, &entry.payload);
                users += usize::from(matches!(decided, Ok(Some(ResolvedAccessChange::User(_)))));
                if entry.kind == engine::record::EntryKind::Commands {
                    let blocks = block::in_payload(&entry.payload).filter_map(Result::ok);
                    commands += blocks.filter(|(_, it)| sessions.contains(&it.session)).count();
                }
            }
        }
        assert!(users > 50 && commands > 200, "{users} users, {commands} commands");
    }
}
