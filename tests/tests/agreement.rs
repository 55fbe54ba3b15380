//! Cluster-wide configuration: the feature level rises once all members are reachable and support it, and the settings
//! that affect the state machine are equal on all nodes, however a node was started.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use engine::agreement::{Agreement, LEVEL_MAX, LEVEL_MIN, LEVEL_SERVED_MIN, SettingsChange};
use engine::api::{Ask, AskError, Rejection, Request, Response, Token};
use engine::ids::NodeId;
use engine::limits::Limits;
use engine::limits::usage::Pool;
use engine::replica::driver::Input;
use engine::time::Micros;
use queues::{Query, fixtures};
use sim::history::CommittedEntry;
use sim::lockstep::run_traced;
use sim::scenario::Scenario;
use sim::trace::Trace;
use tests::cluster::{Cluster, small_limits};

/// A cluster that has agreed on this build's highest feature level.
fn agreed(seed: u64, limits: Limits) -> Cluster {
    let mut cluster = Cluster::of(seed, 3, limits);
    cluster.raise_level(LEVEL_MAX);
    cluster
}

fn window(seconds: u64) -> Ask {
    let mut change = SettingsChange::default();
    change.dedup_window_millis = Some(seconds * 1_000);
    Ask::Settings(change)
}

#[test]
fn the_level_rises_when_every_member_is_there_and_speaks_it() {
    let mut cluster = Cluster::new(1);
    cluster.raise_level(LEVEL_SERVED_MIN);
    cluster.speak(1, LEVEL_MAX);
    cluster.speak(2, LEVEL_MAX);
    cluster.wait(Micros::from_secs(2));
    assert_eq!(cluster.levels(), [LEVEL_SERVED_MIN; 3], "node 3 is older");
    let leader = cluster.leader().unwrap();
    let other = if leader == 3 { 2 } else { 3 };
    cluster.cut_off(other);
    cluster.wait(Micros::from_secs(1));
    cluster.speak(3, LEVEL_MAX);
    cluster.wait(Micros::from_secs(2));
    assert_eq!(
        cluster.levels(),
        [LEVEL_SERVED_MIN; 3],
        "node {other} may come back as an older build"
    );

    cluster.nodes.cut_off.clear();
    cluster.run_until("all agree", |cluster| cluster.levels() == [LEVEL_MAX; 3]);
    let learner = cluster.join();
    cluster.run_until("the learner as well", |cluster| cluster.is_complete(learner));
    assert_eq!(cluster.levels(), [LEVEL_MAX; 4]);
}

#[test]
fn a_learner_that_speaks_less_keeps_the_cluster_where_it_is() {
    let mut cluster = Cluster::new(2);
    cluster.join();
    (1..=3).for_each(|node| cluster.speak(node, LEVEL_MAX));
    cluster.speak(4, LEVEL_SERVED_MIN);
    cluster.wait(Micros::from_secs(2));
    assert_eq!(cluster.levels(), [LEVEL_SERVED_MIN; 4]);
}

#[test]
fn below_level_10_nobody_is_served_and_a_quorum_raises_the_level() {
    let mut cluster = Cluster::new(8);
    cluster.send(1..=5);
    let leader = cluster.leader().unwrap();
    let (follower, down) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.cut_off(down);
    [leader, follower].into_iter().for_each(|node| cluster.speak(node, LEVEL_MAX));
    assert_eq!(cluster.levels(), [LEVEL_MIN; 3]);
    let query = || Query::List { after: None, max: 1 }.encode().into();
    let send = cluster.session.clone().request(&fixtures::encode(&fixtures::send("q", 6..7, 1)));
    for (node, request, leader) in [
        (leader, send, None),
        (leader, Request::Query(query()), None),
        (follower, Request::QueryStale(query()), Some(NodeId(leader))),
    ] {
        let host = cluster.member(node);
        host.handle(Input::Request { token: Token(0), who: None, request });
        let rejection = Response::Rejected(Rejection::NotLeader { leader });
        assert_eq!(host.take_response(Token(0)), Some(rejection));
    }

    cluster.send(6..=7);
    assert_eq!(cluster.browse(leader), [1, 2, 3, 4, 5, 6, 7]);
    cluster.wait(Micros::from_secs(2));
    let level = cluster.member(leader).replica.agreement().level;
    assert_eq!(level, LEVEL_SERVED_MIN, "node {down} may come back with the last release");
}

#[test]
fn settings_outlive_leaders_snapshots_and_what_a_node_is_started_with() {
    let mut cluster = agreed(3, small_limits());
    assert!(matches!(cluster.agree(&window(90)), Ok(Response::Changed { .. })));
    let out_of_range = cluster.agree(&window(0)).unwrap_err();
    assert_eq!(
        out_of_range.to_string(),
        "dedup_window_millis is 0, but it must be from 1000 to 604800000"
    );
    cluster.send(1..=60);
    cluster.run_until("snapshots", |cluster| {
        (1..=3).all(|node| cluster.status(node).first_index.0 > 20)
    });
    let learner = cluster.join();
    cluster.run_until("the learner", |cluster| cluster.is_complete(learner));
    cluster.limits.dedup_window_millis = 1;
    cluster.limits.sessions_max = 1;
    (1..=4).for_each(|node| cluster.crash(node));
    cluster.run_until("all are back", |cluster| (1..=4).all(|node| cluster.is_complete(node)));
    for replica in cluster.nodes.replicas() {
        let settings = replica.agreement().settings;
        assert_eq!(settings.dedup_window_millis, 90_000);
        assert_eq!(settings.sessions_max, small_limits().sessions_max as u64);
    }
}

/// The ids of taken messages expire after the dedup window. Nodes with different windows would disagree on whether a
/// resent message is new.
#[test]
fn a_message_that_comes_again_is_judged_alike_by_nodes_that_were_started_with_other_windows() {
    for (seed, restarted_with) in [(4, 1_000), (5, 3_600_000)] {
        let limits = Limits { dedup_window_millis: 60_000, ..small_limits() };
        let mut cluster = agreed(seed, limits);
        cluster.send(1..=5);
        cluster.take_all(1..=5);
        cluster.wait(Micros::from_secs(20));
        cluster.limits.dedup_window_millis = restarted_with;
        for node in 1..=3 {
            cluster.crash(node);
            cluster.run_until("it is back", |cluster| cluster.is_complete(node));
            cluster.send([node]);
        }
        cluster.send(6..=9);
        cluster.run_until("all caught up", |cluster| (1..=3).all(|it| cluster.is_complete(it)));
        let found: Vec<_> = (1..=3).map(|node| cluster.browse(node)).collect();
        assert_eq!(found, vec![vec![6, 7, 8, 9]; 3], "restarted with {restarted_with} ms");
    }
}

#[test]
fn a_member_that_comes_after_the_first_agreement_gets_the_state_and_not_the_log_before() {
    let mut cluster = Cluster::of(6, 3, Limits::default());
    cluster.send(1..=5);
    cluster.raise_level(LEVEL_MAX);
    cluster.limits.dedup_window_millis = 1;
    let learner = cluster.join();
    cluster.run_until("the learner has all", |cluster| {
        let status = cluster.status(learner);
        cluster.is_complete(learner) && status.last_index == status.applied_index
    });
    assert_eq!(cluster.reports(learner).installs, 1);
    assert_eq!(cluster.browse(learner), [1, 2, 3, 4, 5]);
}

/// A node must stop if the cluster agrees on a feature level above its own: it can neither interpret nor ignore that
/// entry.
#[test]
fn a_build_stops_at_an_agreement_on_more_than_it_speaks() {
    let mut cluster = Cluster::new(7);
    cluster.raise_level(LEVEL_MAX + 1);
    let follower = if cluster.leader() == Some(1) { 2 } else { 1 };
    cluster.crash(follower);
    cluster.wait(Micros::from_secs(5));
    let failure = cluster.member(follower).replica.failure().unwrap();
    let next = LEVEL_MAX + 1;
    let expected = format!(
        "the cluster is at feature level {next}, but this build supports only {LEVEL_MAX}; upgrade this node"
    );
    assert!(failure.ends_with(&expected), "{failure}");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn some_simulated_clusters_are_upgraded_while_they_run() {
    let raise = |entry: &CommittedEntry| {
        let agreement = Agreement::read(entry.kind, &entry.payload).unwrap()?;
        (agreement.level == LEVEL_MAX).then_some(entry.index)
    };
    let (mut late, mut never) = (0, 0);
    for seed in 0..60 {
        let run = run_traced(&Scenario::from_seed(seed), Trace::hash_only());
        match run.log.entries().iter().find_map(raise) {
            Some(index) if index.0 > 20 => late += 1,
            Some(_) => {}
            None => never += 1,
        }
    }
    assert!(late > 3 && never > 3, "{late} were upgraded amid their work, and {never} never");
}

#[test]
fn the_bound_on_the_state_follows_the_smallest_member_unless_an_operator_sets_it() {
    const MIB: u64 = 1 << 20;
    let mut cluster = agreed(9, small_limits());
    let tell = |cluster: &mut Cluster, node, bytes| {
        (1..=3).for_each(|to| cluster.member(to).replica.note_memory(NodeId(node), bytes));
    };
    let expect = |cluster: &mut Cluster, bytes| {
        cluster.wait(Micros::from_secs(1));
        let bounds = cluster.nodes.replicas().map(|it| it.usage().pool(Pool::State).unwrap().max);
        assert_eq!(Vec::from_iter(bounds), [bytes; 3]);
    };
    tell(&mut cluster, 1, 600 * MIB);
    tell(&mut cluster, 2, 800 * MIB);
    expect(&mut cluster, 150 * MIB);
    tell(&mut cluster, 1, 1_600 * MIB);
    // The limit on the state's size does not rise: node 3 has not reported its memory size, which may be the smallest.
    expect(&mut cluster, 150 * MIB);
    tell(&mut cluster, 3, 1_600 * MIB);
    expect(&mut cluster, 200 * MIB);

    let refused = cluster.agree(&Ask::StateBytesMax(Some(1))).unwrap_err();
    assert!(matches!(refused, AskError::OutOfRange(_)), "{refused}");
    cluster.agree(&Ask::StateBytesMax(Some(500 * MIB))).unwrap();
    cluster.agree(&window(60)).unwrap();
    expect(&mut cluster, 500 * MIB);
    assert!(
        cluster
            .member(1)
            .replica
            .usage()
            .members_with_too_little_memory()
            .eq([(NodeId(2), 800 * MIB)])
    );
    cluster.agree(&Ask::StateBytesMax(None)).unwrap();
    expect(&mut cluster, 200 * MIB);

    // A new leader that has no memory reports yet keeps the limit on the state's size.
    cluster.send(0..50);
    (1..=3).for_each(|node| cluster.crash(node));
    cluster.send(50..51);
    expect(&mut cluster, 200 * MIB);
}
