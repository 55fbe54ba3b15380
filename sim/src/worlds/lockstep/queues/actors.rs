//! Drives the simulated actors (clients, operator and access-control users): fires their timers and delivers their
//! responses.
//!
//! An actor is known by its client number. Next: `client`, `admin` and `users` for what each does.

use super::applications::APPLICATIONS_ID;
use super::client::{Client, ClientContext, ClientOutput};
use super::peers::Payload;
use super::users::USERS_CLIENT_ID;
use super::{QueueTest, QueueTestEvent};
use crate::checkers::oracle::Rule;
use crate::scenario::leaps::HOLD_PATIENCE_US;
use crate::scenario::tape::Address;
use crate::scenario::{Fault, LogTimeRemedy};
use crate::trace::Party;
use crate::workloads::workload::{body_of, mint};
use crate::worlds::lockstep::node::node_index;
use crate::worlds::lockstep::world::{CheckResult, World, kind};
use engine::api::{Response, Token};
use engine::hlc::Hlc;
use engine::ids::{MessageId, NodeId};
use engine::replica::Replica;
use queues::{Command, Message, ReceiveMode, Reply};

/// The operator's client number, which no ordinary client has.
pub(super) const OPERATOR_CLIENT_ID: u64 = u64::MAX;

/// The queue reserved for the probe client, which checks at the end that the cluster serves requests.
const PROBE_QUEUE: &str = "probe";

/// The client number in the ids of the messages of `Fault::Send`. No scenario has so many clients.
const EXTRA_SENDER: u64 = 9_999;

fn small_message(id: MessageId, from: &str, to: &str) -> Message {
    Message {
        id,
        from: from.to_owned(),
        to: to.to_owned(),
        sent_at: Hlc::ZERO,
        headers: Vec::new(),
        body: body_of(id, 16),
    }
}

fn address_of(actor: u64) -> Address {
    if actor == OPERATOR_CLIENT_ID { Address::Operator } else { Address::Client(actor) }
}

impl World<'_, QueueTest> {
    /// Schedules an actor's next wake-up, unless an earlier one is scheduled.
    pub(super) fn schedule_wake(&mut self, actor: u64) {
        let next_us = match actor {
            OPERATOR_CLIENT_ID => self.own.admin.next_wake_us(),
            USERS_CLIENT_ID => self.own.users.next_wake_us(),
            APPLICATIONS_ID => self.own.applications.as_ref().and_then(|it| it.next_wake_us()),
            client => self.own.clients[client as usize].next_wake_us(),
        };
        let Some(at_us) = next_us.map(|at_us| at_us.max(self.now_us + 1)) else { return };
        if self.own.wakes.get(&actor).is_none_or(|scheduled_us| at_us < *scheduled_us) {
            self.wake_after(at_us - self.now_us, actor);
        }
    }

    /// Replaces an actor's scheduled wake-up.
    pub(super) fn wake_after(&mut self, span_us: u64, actor: u64) {
        self.own.wakes.insert(actor, self.now_us + span_us);
        self.schedule_after(span_us, QueueTestEvent::Wake { actor });
    }

    pub(super) fn on_wake(&mut self, actor: u64) -> CheckResult {
        let now_us = self.now_us;
        if self.own.wakes.get(&actor) != Some(&now_us) {
            return Ok(());
        }
        self.own.wakes.remove(&actor);
        self.add_to_trace_hash(kind::WAKE_TAG, actor, [0, 0]);
        let QueueTest { admin, users, clients, history, wishes, judge, .. } = &mut self.own;
        match actor {
            OPERATOR_CLIENT_ID => {
                admin.wake(now_us, self.committed.memberships().newest().1, wishes)
            }
            USERS_CLIENT_ID => users.wake(now_us, history, wishes),
            APPLICATIONS_ID => return self.wake_applications(),
            client => {
                let model = &judge.model().queues;
                let mut around = ClientContext { now_us, model, history, wishes };
                clients[client as usize].wake(&mut around);
            }
        }
        self.perform_outputs(actor);
        Ok(())
    }

    fn wake_applications(&mut self) -> CheckResult {
        self.back_up_applications_if_due()?;
        let Some(applications) = &mut self.own.applications else { return Ok(()) };
        let replicas = self.nodes.iter().filter_map(|node| node.latest_replica());
        let newest = replicas.max_by_key(|replica| replica.applied_index());
        let timeline = newest.map(|it| *it.timeline()).unwrap_or_default();
        let result = applications.wake(self.now_us, timeline, &self.committed);
        let steps = applications.steps.as_mut().map(std::mem::take).unwrap_or_default();
        let outputs = std::mem::take(&mut applications.outputs);
        steps
            .into_iter()
            .for_each(|(client, what)| self.trace_with_role(Party::Client(client), what));
        outputs.into_iter().for_each(|(client, output)| self.perform_output(client, output));
        self.schedule_wake(APPLICATIONS_ID);
        // The messages that a hold hides would never leave their queues.
        if timeline.hold().is_some() && self.now_us > self.scenario.healed_us() + HOLD_PATIENCE_US {
            self.on_fault(Fault::DecideOnTime { decision: LogTimeRemedy::Release })?;
        }
        result
    }

    /// Delivers to an actor the response to its request `number`. `life` is the incarnation of the `node` that
    /// answered.
    pub(super) fn on_response(
        &mut self,
        actor: u64,
        number: u64,
        node: u64,
        life: u64,
        response: Response<Reply>,
    ) -> CheckResult {
        let now_us = self.now_us;
        self.add_to_trace_hash(kind::TAG_RESPONSE, actor, [number, 0]);
        let QueueTest { admin, users, clients, applications, history, wishes, judge, .. } =
            &mut self.own;
        match actor {
            OPERATOR_CLIENT_ID => admin.handle_response(now_us, number, response, history)?,
            USERS_CLIENT_ID => {
                let access = self.nodes[node_index(node)].replica.as_ref().map(Replica::access);
                users.handle_response(now_us, node, number, &response, access, history)?;
            }
            client => {
                if let Some(applications) = applications {
                    applications.handle_response(now_us, client, number, response)?;
                    return self.wake_applications();
                }
                let model = &judge.model().queues;
                let mut around = ClientContext { now_us, model, history, wishes };
                clients[client as usize].handle_response(number, life, response, &mut around)?;
                judge.check_new_entries(now_us, history, self.committed.log())?;
            }
        }
        self.perform_outputs(actor);
        Ok(())
    }

    /// Sends an actor's pending requests and disconnects, and schedules its next wake-up.
    fn perform_outputs(&mut self, actor: u64) {
        let mut wishes = std::mem::take(&mut self.own.wishes);
        wishes.drain(..).for_each(|output| self.perform_output(actor, output));
        self.own.wishes = wishes;
        self.schedule_wake(actor);
    }

    fn perform_output(&mut self, actor: u64, output: ClientOutput) {
        let (to, payload) = match output {
            ClientOutput::Send { to, request, call } => (to, Payload::Call(request, call)),
            ClientOutput::Disconnect { from } => (from, Payload::Disconnect),
        };
        self.send(address_of(actor), Address::Node(to), payload);
    }

    /// Checks a response against the model, if it answers a read.
    fn check_read_response(
        &mut self,
        client: u64,
        number: u64,
        response: &Response<Reply>,
    ) -> CheckResult {
        let (Response::Answer { at, reply, .. } | Response::Stale { at, reply, .. }) = response
        else {
            return Ok(());
        };
        let client = usize::try_from(client).ok().and_then(|client| self.own.clients.get(client));
        // If the client no longer tracks this request, it ignores the response, so there is nothing to check.
        let Some(read) = client.and_then(|client| client.operation_id_of_read(number)) else {
            return Ok(());
        };
        self.own.judge.check_read(self.now_us, &self.own.history, read, *at, reply)
    }

    pub(super) fn respond(
        &mut self,
        node: u64,
        token: Token,
        response: Response<Reply>,
    ) -> CheckResult {
        let now_us = self.now_us;
        if let Response::Applied { index, .. }
        | Response::Answer { at: index, .. }
        | Response::Stale { at: index, .. } = &response
            && *index > self.committed.log().last_index()
        {
            let explanation =
                format!("node {node} answers from entry {index} before it applies it");
            return self.fail(Rule::NothingLost, explanation);
        }
        if let Response::Changed { index, .. } = &response {
            self.check_change_is_committed(node, *index)?;
        }
        let machine = self.node(node);
        machine.seen.wake_ups.answered(now_us, NodeId(node), token, &response)?;
        let life = machine.life;
        if let Some((client, number)) = machine.resolve_token(now_us, token)? {
            self.check_read_response(client, number, &response)?;
            let payload = Payload::Response(number, life, response);
            self.send(Address::Node(node), address_of(client), payload);
        }
        Ok(())
    }

    pub(super) fn send_extra_message(&mut self) {
        let Some(client) = self.own.clients.first_mut() else { return };
        self.own.extra_sends += 1;
        let message = small_message(mint(EXTRA_SENDER, self.own.extra_sends), "user", "q0");
        client.submit(Command::Send { messages: vec![message] });
        self.wake_after(1, 0);
    }

    /// Starts the probe: a fresh client that sends a message and receives it, to show that the cluster serves clients.
    pub(super) fn send_probe(&mut self) {
        let client = self.own.clients.len() as u64;
        let message = small_message(mint(client, 1), "probe", PROBE_QUEUE);
        let queue = PROBE_QUEUE.to_owned();
        let script = vec![
            Command::Send { messages: vec![message] },
            Command::Receive { queue, max: 100, mode: ReceiveMode::Take },
        ];
        self.own.clients.push(Client::scripted(self.scenario, client, script));
        self.wake_after(1, client);
    }
}
