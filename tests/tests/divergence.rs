//! Members that run the queues compare their states, and the one that differs stops.

use engine::agreement::LEVEL_MAX;
use engine::api::{Request, Token};
use engine::hlc::Hlc;
use engine::host::Cluster;
use engine::ids::{LogIndex, NodeId, Term};
use engine::limits::Limits;
use engine::replica::driver::Input;
use engine::state_machine::unstable::Capabilities;
use engine::state_machine::{CommandContext, StateMachine};
use engine::time::Micros;
use queues::{Command, Query, Queues, Retention};

/// Three members without any traffic, after 20 s. The node `odd` has a queue that is not in the log.
fn after_a_comparison(odd: Option<u64>) -> Cluster<Queues> {
    after_a_comparison_with_upgraded(odd, &[])
}

/// As [`after_a_comparison`], but the builds of the nodes `upgraded` support the next level.
fn after_a_comparison_with_upgraded(odd: Option<u64>, upgraded: &[u64]) -> Cluster<Queues> {
    let level_of = |node| LEVEL_MAX + u16::from(upgraded.contains(&node));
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
        (1..=3).for_each(|node| host.replica.note_level(NodeId(node), level_of(node)));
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
        cluster.with(NodeId(odd), |host| {
            host.step(Input::Request { token: Token(1), who: None, request })
        });
        assert_eq!(cluster.responses, []);
    }
}

/// The extra queue stands for any difference between the snapshots of two builds.
#[test]
fn builds_of_different_levels_do_not_stop_each_other() {
    for odd in 1..=3 {
        let others = Vec::from_iter((1..=3).filter(|node| *node != odd));
        for upgraded in [&[odd][..], &others] {
            for replica in after_a_comparison_with_upgraded(Some(odd), upgraded).replicas() {
                let checks = replica.state_checks();
                assert_eq!((&checks.diverged[..], checks.disputed_at), (&[][..], None));
                let is_of_old_majority = upgraded == [odd] && replica.raft().node() != NodeId(odd);
                assert_eq!(checks.confirmed_at > LogIndex::ZERO, is_of_old_majority);
            }
        }
    }
}

#[test]
fn upgraded_members_are_compared_once_the_level_has_risen() {
    for replica in after_a_comparison_with_upgraded(Some(2), &[1, 2, 3]).replicas() {
        assert!(matches!(replica.state_checks().diverged[..], [(NodeId(2), _)]));
    }
}

/// No entry is applied until a digest has begun.
#[test]
fn a_digest_of_many_queues_begins_at_once_and_ignores_later_commands() {
    let mut queues = Queues::new(&Limits::default());
    let configure = |queues: &mut Queues, index: u64, queue: u64| {
        let retention = Retention { max_messages: Some(index), ..Retention::default() };
        let command =
            queues::fixtures::encode(&Command::Configure { queue: queue.to_string(), retention });
        queues.advance(LogIndex(index), Hlc(index));
        queues.apply(
            CommandContext {
                term: Term(1),
                index: LogIndex(index),
                log_time: Hlc(index),
                offset: 0,
            },
            &command,
        );
    };
    (1..=10_000).for_each(|number| configure(&mut queues, number, number));
    let (mut expected, mut pieces, mut index) = (Vec::new(), Vec::new(), 10_000);
    queues.snapshot(&mut expected);
    queues.take_work();
    queues.begin_snapshot();
    assert!(queues.take_work().units < 10);
    while !queues.snapshot_piece(1_024, &mut pieces) {
        index += 1;
        configure(&mut queues, index, index * 7_919 % 12_000);
    }
    assert!(pieces == expected && index > 11_000);
}
