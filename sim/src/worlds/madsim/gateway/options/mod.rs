//! A client that varies the options of SQS, SNS and the plain API together, under the faults of an ordinary run.
//!
//! It has three queues and a topic to itself, and receives through any API what it has sent through any other. Each
//! answer is checked at once: exactly the invalid calls and entries are refused, digests are right, duplicates get
//! their originals' ids, and messages come back whole, with the attributes that were asked for.
//!
//! Next: `generator` for the calls, `validity` and `message` for what must follow, `ledger` for the checks.

mod call;
mod generator;
mod ledger;
mod message;
mod setup;
mod swarm;
#[cfg(test)]
mod tests;
mod validity;

use super::super::world::kind;
use super::balancer;
use super::context::{Context, Phase};
use super::http::{Connection, Request, Response};
use super::sdk::{is_transient, signed};
use crate::checkers::oracle::Rule;
use crate::trace::{Party, TraceEventKind};
use crate::worlds::real_nodes::pause::pause_us;
use call::{Answer, Api, Call, items};
use engine::agreement::LEVEL_MAX;
use generator::{Generator, plain_path};
use ledger::{Finding, Ledger, check_refusals};
use madsim_tokio::time::timeout;
use serde_json::{Value, json};
use setup::{Destination, Queue, SIZE_LIMITS, Setup};
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// Longest pause between two rounds, and between two attempts.
const PAUSE_US_MAX: u64 = 100_000;
const FIRST_TIMEOUT: Duration = Duration::from_millis(500);
const TIMEOUT_MAX: Duration = Duration::from_secs(8);
/// The code for a receipt handle whose message is gone or no longer in flight.
const STALE_HANDLE: &str = "InvalidParameterValue";

struct Client {
    context: Context,
    number: u64,
    setup: Setup,
    generator: Generator,
    ledger: Ledger,
    pool: BTreeMap<u64, Connection>,
    /// Whether an attempt at a send may still be on its way. Under another size limit it could have another result.
    has_stray_send: bool,
}

/// A finding ends the client, and the run.
type Step<T = ()> = Result<T, Reported>;

struct Reported;

/// Runs the client of this number until its queues are empty.
pub(super) async fn run(context: Context, number: u64) {
    context.wait_for_phase(Phase::Working).await;
    let mut setup = Setup::draw(context.seed, context.pass.as_ref().map(|it| it.user.clone()));
    // Below feature level 11, `DelaySeconds` does not apply to the plain API.
    setup.has_delay &= context.shared.lock().agreed == LEVEL_MAX;
    let (generator, ledger, pool) =
        (Generator::new(context.seed), Ledger::default(), BTreeMap::new());
    let mut client =
        Client { context, number, setup, generator, ledger, pool, has_stray_send: false };
    let (Ok(()) | Err(Reported)) = client.work().await;
}

impl Client {
    async fn work(&mut self) -> Step {
        self.set_up().await?;
        while self.context.phase() == Phase::Working {
            pause_us(self.generator.swarm.stream.between(0, PAUSE_US_MAX)).await;
            let to = self.generator.swarm.pick(&[Destination::Queue, Destination::Topic]);
            if self.generator.swarm.stream.one_in(10) && !self.has_stray_send {
                self.change_size_limit(to).await?;
            }
            let call = self.generator.send(&self.setup, to);
            let answer = self.insist(&call).await;
            self.has_stray_send |= answer.is_retry;
            let stored = self.ledger.on_sent(&self.setup, to, &call, &answer);
            let stored = self.check(&call, &answer, stored)?;
            for &queue in to.queues().iter().filter(|_| stored > 0) {
                let may_wait = self.ledger.has_unseen(queue);
                let call = self.generator.receive(&self.setup, queue, may_wait);
                self.consume(queue, call).await?;
            }
        }
        for queue in Queue::ALL {
            self.drain(queue).await?;
        }
        Ok(())
    }

    async fn set_up(&mut self) -> Step {
        for queue in Queue::ALL {
            let api = self.generator.sqs_api();
            self.require(Call::new(api, "CreateQueue", self.setup.queue_parameters(queue))).await?;
        }
        self.require(Call::new(Api::Sns, "CreateTopic", self.setup.topic_parameters())).await?;
        for &queue in Destination::Topic.queues() {
            let input = self.setup.subscription_parameters(queue);
            self.require(Call::new(Api::Sns, "Subscribe", input)).await?;
        }
        Ok(())
    }

    /// The other gateways still have the old limit in their caches.
    async fn change_size_limit(&mut self, to: Destination) -> Step {
        let (name, bytes) = ("MaximumMessageSize", self.generator.swarm.pick(&SIZE_LIMITS));
        self.setup.bytes_max[to as usize] = bytes;
        let call = match to {
            Destination::Queue => {
                let attributes = json!([{"Name": name, "Value": bytes.to_string()}]);
                let input =
                    json!({"QueueUrl": self.setup.url(Queue::Direct), "Attributes": attributes});
                Call::new(self.generator.sqs_api(), "SetQueueAttributes", input)
            }
            Destination::Topic => {
                let arn = self.setup.topic_arn();
                let input =
                    json!({"TopicArn": arn, "AttributeName": name, "AttributeValue": bytes});
                Call::new(Api::Sns, "SetTopicAttributes", input)
            }
        };
        self.require(call).await.map(drop)
    }

    /// Makes a receive, and removes what it returns. Returns whether that was anything.
    async fn consume(&mut self, queue: Queue, receive: Call) -> Step<bool> {
        let answer = self.insist(&receive).await;
        let received = self.ledger.on_received(&self.setup, queue, &receive, &answer);
        let received = self.check(&receive, &answer, received)?;
        let handles = Vec::from_iter(received.iter().filter_map(|it| it.1.clone()));
        let are_removed = match receive.api {
            _ if handles.is_empty() => vec![true; received.len()],
            Api::Plain => self.acknowledge(queue, &handles).await?,
            Api::SqsJson | Api::SqsQuery | Api::SqsQueryWithJson | Api::Sns => {
                self.delete(queue, &handles).await?
            }
        };
        for ((body, _), _) in received.iter().zip(are_removed).filter(|it| it.1) {
            self.ledger.on_removed(queue, body);
        }
        Ok(!received.is_empty())
    }

    async fn acknowledge(&mut self, queue: Queue, handles: &[String]) -> Step<Vec<bool>> {
        let path = plain_path(&self.setup, queue, "ack");
        let call = Call::new(Api::Plain, path, json!({"handles": handles}));
        let answer = self.insist(&call).await;
        let are_done =
            Vec::from_iter(items(&answer.output["results"]).iter().map(|it| it == "done"));
        let is_right = are_done.len() == handles.len()
            && answer.response.status == if are_done.contains(&false) { 409 } else { 200 };
        let finding = || (Rule::Integrity, "the status and the results must agree".to_owned());
        self.check(&call, &answer, is_right.then_some(are_done).ok_or_else(finding))
    }

    /// Deletes the messages, sometimes after a generated settlement.
    async fn delete(&mut self, queue: Queue, handles: &[String]) -> Step<Vec<bool>> {
        if self.generator.swarm.uses("settlements") {
            let call = self.generator.settlement(&self.setup, queue, handles);
            self.settle(&call, handles).await?;
        }
        let entry =
            |(at, handle): (usize, _)| json!({"Id": at.to_string(), "ReceiptHandle": handle});
        let entries = Value::from_iter(handles.iter().enumerate().map(entry));
        let input = json!({"QueueUrl": self.setup.url(queue), "Entries": entries});
        let call = Call::new(self.generator.sqs_api(), "DeleteMessageBatch", input);
        self.settle(&call, handles).await
    }

    async fn settle(&mut self, call: &Call, handles: &[String]) -> Step<Vec<bool>> {
        let (answer, validity) = (self.insist(call).await, validity::of_settlement(call, handles));
        let results = check_refusals(call, &validity, &answer, Some(STALE_HANDLE));
        Ok(self.check(call, &answer, results)?.iter().map(Option::is_some).collect())
    }

    async fn drain(&mut self, queue: Queue) -> Step {
        let url = self.setup.url(queue);
        let receive = json!({
            "QueueUrl": url,
            "MaxNumberOfMessages": 10,
            "VisibilityTimeout": 10,
            "AttributeNames": ["All"],
            "MessageAttributeNames": ["All"],
        });
        let describe = json!({"QueueUrl": url, "AttributeNames": ["All"]});
        let describe = Call::new(Api::SqsJson, "GetQueueAttributes", describe);
        loop {
            let receive = Call::new(self.generator.sqs_api(), "ReceiveMessage", receive.clone());
            if self.consume(queue, receive).await? {
                continue;
            }
            let answer = self.require(describe.clone()).await?;
            let is_drained = self.ledger.is_drained(queue, &answer.output["Attributes"]);
            if self.check(&describe, &answer, is_drained)? {
                return Ok(());
            }
            pause_us(3 * PAUSE_US_MAX).await;
        }
    }

    /// Makes a call that must succeed.
    async fn require(&mut self, call: Call) -> Step<Answer> {
        let answer = self.insist(&call).await;
        let result = check_refusals(&call, &Default::default(), &answer, None).map(drop);
        self.check(&call, &answer, result).map(|()| answer)
    }

    fn check<T>(&self, call: &Call, answer: &Answer, result: Result<T, Finding>) -> Step<T> {
        result.map_err(|(rule, why)| {
            let Response { status, body, .. } = &answer.response;
            let what = format!("{why}: `{call}` is answered {status} {}", body.trim());
            self.context.shared.lock().report_violation(rule, what);
            Reported
        })
    }

    /// Repeats a call until it is answered. Its attempts have one id and no numbers, so at most one takes effect.
    async fn insist(&mut self, call: &Call) -> Answer {
        let id = format!("options-{}", self.generator.next_serial());
        let name = if call.api == Api::Plain { "idempotency-key" } else { "amz-sdk-invocation-id" };
        let (mut call, mut patience, mut is_retry) = (call.clone(), FIRST_TIMEOUT, false);
        call.headers.push((name, id));
        self.trace(|| call.to_string());
        loop {
            let node = balancer::pick_ready_node(&self.context, &mut self.generator.swarm.stream);
            let (request, pass) = (call.request().with_host_of(node), self.context.pass.as_deref());
            let request = match call.api {
                Api::Plain => request.with_bearer_token(pass),
                Api::Sns => signed(&self.context, request, "sns"),
                Api::SqsJson | Api::SqsQuery | Api::SqsQueryWithJson => {
                    signed(&self.context, request, "sqs")
                }
            };
            match timeout(patience, self.exchange(node, &request)).await {
                Ok(Ok(response)) if !is_transient(response.status) => {
                    let hash = xxh3_64(response.body.as_bytes());
                    self.context.shared.lock().hash_event(kind::ANSWER, self.number, [node, hash]);
                    self.trace(|| format!("n{node} answers {}", response.body.trim()));
                    return call.answer(response, is_retry);
                }
                Ok(failure) => self.trace(|| format!("n{node} fails: {failure:?}")),
                Err(_) => patience = TIMEOUT_MAX.min(2 * patience),
            }
            // A retry of a long poll could find nothing, and would outlast every timeout.
            for wait in ["wait", "WaitTimeSeconds"] {
                call.input
                    .get_mut(wait)
                    .filter(|it| validity::is_longest_wait(it))
                    .map(Value::take);
            }
            is_retry = true;
            pause_us(self.generator.swarm.stream.between(1, PAUSE_US_MAX)).await;
        }
    }

    async fn exchange(&mut self, node: u64, request: &Request) -> io::Result<Response> {
        let mut connection = match self.pool.remove(&node) {
            Some(connection) => connection,
            None => Connection::open(node, self.context.pass.as_deref()).await?,
        };
        let response = connection.exchange(request).await?;
        self.pool.extend((!response.closes).then_some((node, connection)));
        Ok(response)
    }

    fn trace(&self, words: impl FnOnce() -> String) {
        let who = Party::Client(self.number);
        self.context.shared.lock().trace_step(who, || TraceEventKind::Words(words()));
    }
}
