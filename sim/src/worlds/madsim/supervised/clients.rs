//! A producer and a slower consumer. No message is lost or changed, and none returns after its acknowledgement.

use super::checker::Deployment;
use crate::checkers::oracle::Rule;
use crate::worlds::real_nodes::lock;
use client::{MessageId, NewMessage, ReceiveMode};
use engine::probes::Probe;
use madsim_tokio::time::sleep;
use queues::Message;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

const QUEUE: &str = "orders";
const SEND_INTERVAL: Duration = Duration::from_millis(100);

/// How far a call is known to have got.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Effect {
    #[default]
    None,
    Unknown,
    Confirmed,
}

#[derive(Default)]
struct Fate {
    send: Effect,
    ack: Effect,
}

struct Clients {
    deployment: Deployment,
    fates: Mutex<BTreeMap<MessageId, Fate>>,
}

/// Works until all machines vote, and then looks for every message that has to be left.
pub(super) async fn run(deployment: Deployment) {
    let clients = Clients { deployment, fates: Mutex::default() };
    madsim_tokio::join!(clients.produce(), clients.consume());
    clients.verify().await;
}

fn body_of(id: MessageId) -> Vec<u8> {
    id.to_string().into_bytes()
}

impl Clients {
    fn is_over(&self) -> bool {
        let Deployment { cluster, checker } = &self.deployment;
        cluster.is_repaired() && lock(checker).missing_voters(&cluster.shared.lock()).is_empty()
    }

    fn report(&self, rule: Rule, what: String) {
        self.deployment.cluster.shared.lock().report_violation(rule, what);
    }

    fn update<T>(&self, id: MessageId, change: impl FnOnce(&mut Fate) -> T) -> T {
        change(lock(&self.fates).entry(id).or_default())
    }

    async fn produce(&self) {
        let Deployment { cluster, checker } = &self.deployment;
        let client = cluster.connect().await;
        let queue = client.queue(QUEUE);
        while !self.is_over() {
            let id = client.mint_id();
            self.update(id, |it| it.send = Effect::Unknown);
            let message = NewMessage { id: Some(id), body: body_of(id), ..NewMessage::default() };
            if let Some(Ok(_)) = cluster.cancellable(queue.send(message, Default::default())).await
            {
                self.update(id, |it| it.send = Effect::Confirmed);
                lock(checker).acknowledged += 1;
            }
            sleep(SEND_INTERVAL).await;
        }
    }

    async fn consume(&self) {
        let cluster = &self.deployment.cluster;
        let (queue, mut stream) =
            (cluster.connect().await.queue(QUEUE), cluster.stream("consumer"));
        while !self.is_over() {
            sleep(Duration::from_millis(stream.between(1, 600))).await;
            let mode = ReceiveMode::Lease { millis: stream.between(100, 3_000) };
            let receive = queue.receive(stream.between(1, 3) as u32, mode);
            let Some(Ok(received)) = cluster.cancellable(receive).await else { continue };
            for delivery in received.iter().map(|it| &it.delivery) {
                self.on_found(&delivery.message);
                if stream.one_in(5) {
                    continue;
                }
                let ack = match cluster.cancellable(queue.ack(&[delivery.handle])).await {
                    Some(Ok(were_held)) if were_held == [true] => Effect::Confirmed,
                    Some(Ok(_)) => Effect::None,
                    Some(Err(_)) | None => Effect::Unknown,
                };
                Probe("a consumer acknowledges a message among lost volumes")
                    .hit_if(ack == Effect::Confirmed);
                self.update(delivery.message.id, |it| it.ack = it.ack.max(ack));
            }
        }
    }

    fn on_found(&self, Message { id, body, .. }: &Message) {
        let (send, ack) = self.update(*id, |it| (it.send, it.ack));
        if send == Effect::None || *body != body_of(*id) {
            self.report(Rule::Integrity, format!("nobody has sent message {id} with this body"));
        } else if ack == Effect::Confirmed {
            self.report(
                Rule::ExactlyOnce,
                format!("message {id} is back after its acknowledgement"),
            );
        }
        // Whatever its producer has learned, it is stored.
        self.update(*id, |it| it.send = Effect::Confirmed);
    }

    async fn verify(&self) {
        let Deployment { cluster, checker } = &self.deployment;
        let queue = cluster.connect().await.queue(QUEUE);
        let (mut after, mut left) = (None, Vec::new());
        loop {
            let Ok(page) = queue.browse(after, 1_000).await else {
                sleep(SEND_INTERVAL).await;
                continue;
            };
            let Some(last) = page.last() else { break };
            after = Some(last.place);
            page.iter().for_each(|it| self.on_found(&it.message));
            left.extend(page.iter().map(|it| it.message.id));
        }
        left.sort_unstable();
        if let Some([id, _]) = left.array_windows().find(|[one, next]| one == next) {
            self.report(Rule::ExactlyOnce, format!("message {id} is stored twice"));
        }
        let is_lost = |(id, fate): &(&MessageId, &Fate)| {
            (fate.send, fate.ack) == (Effect::Confirmed, Effect::None)
                && left.binary_search(id).is_err()
        };
        let lost = lock(&self.fates).iter().filter(is_lost).count();
        if lost > 0 {
            self.report(
                Rule::NothingLost,
                format!("{lost} messages are gone that nobody has acknowledged"),
            );
        }
        lock(checker).is_verified = true;
    }
}
