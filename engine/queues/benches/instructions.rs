//! A fixed amount of work for callgrind: three engines in memory send, lease and acknowledge 4,096 plain messages, in
//! batches of the environment variable `BATCH`. docs/reference/measurements.md has the command.

use engine::agreement::LEVEL_MAX;
use engine::api::Response;
use engine::host::{Cluster, Session};
use engine::ids::NodeId;
use engine::limits::Limits;
use queues::fixtures::{encode, send};
use queues::{Command, LeaseRef, Queues, ReceiveMode, Reply};

const MESSAGES: u64 = 4_096;

fn main() {
    let batch = std::env::var("BATCH").map_or(1, |it| it.parse().expect("BATCH must be a number"));
    let limits = Limits::default();
    let mut cluster = Cluster::in_memory(3, &limits, || Queues::new(&limits));
    for host in cluster.hosts.values_mut() {
        host.checks_invariants = false;
        (1..=3).for_each(|node| host.replica.note_level(NodeId(node), LEVEL_MAX));
    }
    cluster.run_until("the newest level", |it| {
        it.replicas().all(|it| it.agreement().level == LEVEL_MAX)
    });
    let session = Session::from_response(&cluster.ask_leader(&Session::open_request()));
    exchange(&mut cluster, session, batch);
}

#[inline(never)]
fn exchange(cluster: &mut Cluster<Queues>, mut session: Session, max: u32) {
    let mut apply = |command| match cluster.ask_leader(&session.request(&encode(&command))) {
        Response::Applied { mut results, .. } => results.remove(0).expect("it takes effect"),
        other => panic!("{other:?}"),
    };
    for first in (0..MESSAGES).step_by(max as usize) {
        apply(send("q", first..first + u64::from(max), 100));
        let receive = Command::Receive {
            queue: "q".into(),
            max,
            mode: ReceiveMode::Lease { millis: 30_000 },
        };
        let Reply::Received { token, deliveries, .. } = apply(receive) else {
            panic!("no messages")
        };
        let held = deliveries.iter().map(|it| LeaseRef { position: it.position, token }).collect();
        assert_eq!(
            apply(Command::Acknowledge { queue: "q".into(), held }),
            Reply::Settled(vec![true; max as usize])
        );
    }
}
