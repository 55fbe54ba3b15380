//! Members that run the queues compare their states, and the one that differs stops.

use engine::agreement::LEVEL_MAX;
use engine::api::{Request, Token};
use engine::hlc::Hlc;
use engine::host::Cluster;
use engine::ids::{LogIndex, NodeId, Term};
use engine::limits::Limits;
use engine::queue::{Command, Query, Queues, Retention};
use engine::replica::Input;
use engine::state_machine::{CommandContext, StateMachine};
use engine::time::Micros;

/// Three members without any traffic, after 20 s. The node `odd` has a queue that is not in the log.
fn after_a_comparison(odd: Option<u64>) -> Cluster<Queues> {
    let (limits, mut nodes) = (Limits::default(), 1..);
    let mut cluster = Cluster::in_memory(3, &limits, || {
        let mut queues = Queues::new(&limits);
        if nodes.next() == odd {
            let retention = Retention { max_messages: Some(1), ..Retention::default() };
            let context = CommandContext {
                term: Term::ZERO,
                index: LogIndex::ZERO,
                log_time: Hlc::ZERO,
                offset: 0,
            };
            let mut command = Vec::new();
            Command::Configure { queue: "ghost".into(), retention }.encode_into(&mut command);
            queues.apply(context, &command);
        }
        queues
    });
    for host in cluster.hosts.values_mut() {
        (1..=3).for_each(|node| host.replica.note_level(NodeId(node), LEVEL_MAX));
        host.replica.enable_state_checks();
    }
    while cluster.elapsed() < Micros::from_secs(20) {
        cluster.advance(Micros::from_millis(10));
        cluster.round(|cluster, from| {
            let Some(digest) = cluster.host(from).replica.take_state_digest() else { return };
            for (_, host) in cluster.hosts.iter_mut().filter(|(node, _)| **node != from) {
                host.replica.on_state_digest(from, digest, &mut Vec::new());
            }
        });
    }
    cluster
}

#[test]
fn equal_states_are_confirmed_without_traffic() {
    for replica in after_a_comparison(None).replicas() {
        let checks = replica.state_checks();
        assert!(checks.confirmed_at > LogIndex::ZERO && checks.diverged.is_empty(), "{checks:?}");
    }
}

#[test]
fn a_member_whose_queues_differ_is_named_by_all_and_answers_no_read() {
    for odd in 1..=3 {
        let mut cluster = after_a_comparison(Some(odd));
        for replica in cluster.replicas() {
            assert!(
                matches!(replica.state_checks().diverged[..], [(NodeId(node), _)] if node == odd)
            );
            assert_eq!(replica.diverged_at().is_some(), replica.raft().node() == NodeId(odd));
        }
        let request = Request::QueryStale(Query::List { after: None, max: 9 }.encode().into());
        cluster.with(NodeId(odd), |host| host.step(Input::Client { token: Token(1), request }));
        assert_eq!(cluster.responses, []);
    }
}
