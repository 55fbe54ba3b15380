//! The workload of SNS: clients publish to one topic and receive from its queues, while its owner changes a filter policy.
//!
//! Next: `sns` for the requests, `judge::fan_out` for the rules.

use super::context::Phase;
use super::history::{
    Action, Content, Invocation, Reply, Settlement, Subscriber, TestQueue, TopicAction,
};
use super::sdk::{ClientBehaviour, HttpApi, Sdk};
use super::sqs::Protocol;
use super::workload::{Workload, drain_queue};
use crate::support::streams::Stream;
use crate::worlds::real_nodes::pause::pause_us;

const PUBLISHERS: u64 = 2;
const CUSTOMERS: u64 = 3;
/// The longest pause between two changes of the filter policy.
const CHANGE_PAUSE_US_MAX: u64 = 2_000_000;
const DIALECT: HttpApi = HttpApi::Sqs(Protocol::Json);
const EVERYTHING: TestQueue = TestQueue::Subscriber(Subscriber::Everything);

/// Runs the topic's owner, which is the client of this number, and the publishers, which have the next numbers. Returns
/// when the topic's queues are empty.
pub(super) async fn run(workload: Workload, client: u64) {
    let context = workload.context.clone();
    context.wait_for_phase(Phase::Working).await;
    let sdk = Sdk::new(&context, client, ClientBehaviour::well_behaved(DIALECT));
    let mut owner = Owner { sdk, workload: workload.clone() };
    owner.insist(EVERYTHING, Action::Topic(TopicAction::Create)).await;
    owner.subscribe(Subscriber::Everything, None).await;
    owner.subscribe(Subscriber::Steady, Some(0)).await;
    let subscription_arn = owner.subscribe(Subscriber::Changing, Some(1)).await;

    let start = |number| madsim::task::spawn(run_publisher(workload.clone(), client + number));
    let publishers = Vec::from_iter((1..=PUBLISHERS).map(start));
    let stream = &mut Stream::new(context.seed, "filter policies");
    while context.phase() == Phase::Working {
        pause_us(stream.between(0, CHANGE_PAUSE_US_MAX)).await;
        let (subscription_arn, customer) =
            (subscription_arn.clone(), stream.between(0, CUSTOMERS - 1));
        let change = Action::Topic(TopicAction::SetFilter { subscription_arn, customer });
        owner.insist(TestQueue::Subscriber(Subscriber::Changing), change).await;
    }
    for publisher in publishers {
        publisher.await.expect("a client that panics ends the run");
    }
    for subscriber in Subscriber::ALL {
        drain_queue(&mut owner.sdk, TestQueue::Subscriber(subscriber)).await;
    }
}

struct Owner {
    sdk: Sdk,
    workload: Workload,
}

impl Owner {
    /// Repeats a call under one invocation id until it is answered, so that no attempt takes effect later.
    async fn insist(&mut self, queue: TestQueue, action: Action) -> Reply {
        let invocation = Invocation { id: self.workload.next_number(), is_numbered: false };
        loop {
            if let Some(reply) = self.sdk.call(queue, action.clone(), Some(invocation)).await {
                return reply;
            }
        }
    }

    async fn subscribe(&mut self, subscriber: Subscriber, customer: Option<u64>) -> String {
        let queue = TestQueue::Subscriber(subscriber);
        self.insist(queue, Action::CreateQueue).await;
        match self.insist(queue, Action::Topic(TopicAction::Subscribe { customer })).await {
            Reply::Subscribed(arn) => arn,
            other => unreachable!("{other} is no answer to a subscription"),
        }
    }
}

async fn run_publisher(workload: Workload, client: u64) {
    let stream = &mut Stream::of(workload.context.seed, "publisher", client);
    let mut sdk = Sdk::new(&workload.context, client, ClientBehaviour::draw(stream, DIALECT));
    // A retry matters only after an attempt that was stored and not answered, so publishers hang up often.
    sdk.habits.hang_up_ppm = stream.pick(&[200_000, 500_000]);
    let (sends_id, is_numbered) = (!stream.one_in(4), !stream.one_in(4));
    while workload.context.phase() == Phase::Working {
        pause_us(stream.between(0, workload.pause_us)).await;
        if stream.one_in(4) {
            consume(&mut sdk, TestQueue::Subscriber(stream.pick(&Subscriber::ALL))).await;
            continue;
        }
        let bodies = Vec::from_iter((0..stream.pick(&[1, 1, 3])).map(|_| workload.next_number()));
        let invocation = sends_id.then(|| Invocation { id: workload.next_number(), is_numbered });
        let first = stream.between(0, CUSTOMERS - 1);
        // Sometimes a second call differs only in its attributes, as that of a forked process would.
        for fork in 0..stream.pick(&[1, 1, 1, 1, 2]) {
            let content =
                |&body| Content { body, customer: (first + fork + body) % CUSTOMERS, group: None };
            let publish = TopicAction::Publish(bodies.iter().map(content).collect());
            sdk.call(EVERYTHING, Action::Topic(publish), invocation).await;
        }
    }
}

async fn consume(sdk: &mut Sdk, queue: TestQueue) {
    let receive = Action::Receive { max: 10, visibility_s: 1, wait_s: 0 };
    if let Some(Reply::Received(deliveries)) = sdk.call(queue, receive, None).await
        && !deliveries.is_empty()
    {
        sdk.call(queue, Action::Settle(Settlement::Delete, deliveries), None).await;
    }
}
