//! What a delivery costs the queue machine, by the number of tenants: `cargo bench -p queues --bench tenants`.

mod queues;

use ::queues::{
    Action, Command, LeaseRef, Message, Operation, QueueSettings, Queues, ReceiveMode, Reply,
    TENANT_HEADER, fixtures,
};
use engine::host::Feeder;
use std::time::Instant;

const BACKLOG: usize = 1_000_000;
const DELIVERIES: usize = 100_000;

fn main() {
    println!("tenants  ns for a receive and its acknowledgement");
    for tenants in [0, 10, 1_000, 10_000, 100_000] {
        let mut it = backlog(|number| number.checked_rem(tenants));
        let mut pass = || {
            let start = Instant::now();
            (0..DELIVERIES).for_each(|_| _ = deliver(&mut it));
            start.elapsed().as_nanos() / DELIVERIES as u128
        };
        println!("{tenants:>7}  {}", pass().min(pass()).min(pass()));
    }

    let mut it = backlog(|_| Some(0));
    let held = receive(&mut it);
    let Reply::SentOne(late) = send(&mut it, [(BACKLOG, Some(1))].into_iter()) else {
        panic!("refused")
    };
    assert!(held.position < late.receipt.position && deliver(&mut it) == late.receipt.position);
    println!("behind {BACKLOG} messages of one tenant, another's was in the next receive");
}

fn backlog(tenant_of: impl Fn(usize) -> Option<usize>) -> Feeder<Queues> {
    let (mut it, mut settings) = (queues::empty_queues_feeder(), QueueSettings::default());
    settings.tenant_concurrency = Some(3);
    let mut create = Vec::new();
    Operation::new("orders", Action::Create(settings.into())).encode_into(&mut create);
    it.apply(&create);
    for first in (0..BACKLOG).step_by(1_000) {
        let sent = send(&mut it, (first..first + 1_000).map(|number| (number, tenant_of(number))));
        assert!(matches!(sent, Reply::SentMany(_)), "{sent:?}");
    }
    it
}

fn send(it: &mut Feeder<Queues>, all: impl Iterator<Item = (usize, Option<usize>)>) -> Reply {
    let message = |(number, tenant): (usize, Option<usize>)| {
        let header = tenant.map(|it| (TENANT_HEADER.to_owned(), format!("customer-{it}")));
        Message { headers: Vec::from_iter(header), ..queues::message(number) }
    };
    it.begin_entry(it.context.log_time.next());
    it.apply(&fixtures::encode(&Command::Send { messages: all.map(message).collect() }))
}

fn receive(it: &mut Feeder<Queues>) -> LeaseRef {
    it.begin_entry(it.context.log_time.next());
    match it.apply(&queues::receive(1, ReceiveMode::Lease { millis: 30_000 })) {
        Reply::Received { token, deliveries, .. } => {
            LeaseRef { position: deliveries[0].position, token }
        }
        other => panic!("{other:?}"),
    }
}

fn deliver(it: &mut Feeder<Queues>) -> engine::ids::Position {
    let held = receive(it);
    it.apply(&fixtures::encode(&Command::Acknowledge { queue: "orders".into(), held: vec![held] }));
    held.position
}
