//! Access control: every member knows all users despite leader changes and disk faults, and a revoked right is never
//! honoured.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod changes;

use engine::access::{AccessChange, Denied, Rights, TokenHash, Who};
use engine::agreement::LEVEL_MAX;
use engine::api::{Ask, AskError, CommandError, Request, Response};
use engine::host::Session;
use engine::ids::{LogIndex, MessageId, SessionId, UserId};
use engine::session::block::BlockBuilder;
use engine::time::Micros;
use queues::fixtures::message;
use queues::{Command, Message, Query, Reply};
use tests::cluster::Cluster;
use tests::commands::proposal;

/// A cluster whose feature level supports users, and a user who may send to `q`.
fn with_shop(seed: u64) -> (Cluster, Who) {
    let mut cluster = Cluster::new(seed);
    cluster.raise_level(LEVEL_MAX);
    let (name, token) = ("shop".into(), TokenHash([1; 32]));
    change(&mut cluster, AccessChange::Add { name, rights: to_send("q"), token });
    (cluster, Who::User(UserId(1)))
}

fn to_send(queue: &str) -> Rights {
    let mut rights = Rights::default();
    rights.send = vec![queue.into()];
    rights
}

fn change(cluster: &mut Cluster, change: AccessChange) {
    let ask = Ask::Access(change);
    let mut changed = cluster.agree(&ask);
    // Retry: a new leader refuses the change until it has heard from the other members.
    while changed == Err(AskError::Pending) {
        cluster.pass();
        changed = cluster.agree(&ask);
    }
    let changed = changed.unwrap();
    assert!(matches!(changed, Response::Changed { .. }), "{changed:?}");
}

/// Submits a request to the leader on behalf of `who` and waits for the response.
fn ask(cluster: &mut Cluster, who: Who, request: Request) -> Response<Reply> {
    let leader = cluster.elect();
    cluster.nodes.responses.clear();
    cluster.request_of(leader, who, request);
    cluster.run_until("an answer", |cluster| !cluster.nodes.responses.is_empty());
    cluster.nodes.responses.pop().unwrap().1
}

/// The denial in a response, if access was denied.
fn denied(response: &Response<Reply>) -> Option<Denied> {
    let Response::Rejected(rejection) = response else { return None };
    rejection.as_denial()
}

fn open(cluster: &mut Cluster, who: Who) -> SessionId {
    Session::from_response(&ask(cluster, who, Session::open_request())).id
}

fn send(session: SessionId, sequence: u64) -> Request {
    let message = Message {
        id: MessageId([sequence as u8; 16]),
        from: "shop".into(),
        ..message("q", 0, Vec::new())
    };
    proposal(session, sequence, 1, &[Command::Send { messages: vec![message] }])
}

fn is_applied(response: &Response<Reply>) -> bool {
    matches!(response, Response::Applied { results, .. } if results[0].is_ok())
}

#[test]
fn users_outlive_leaders_snapshots_and_restarts() {
    let (mut cluster, shop) = with_shop(1);
    let session = open(&mut cluster, shop);
    cluster.send(1..=60);
    cluster.run_until("snapshots", |cluster| {
        (1..=3).all(|node| cluster.status(node).first_index.0 > 20)
    });
    let learner = cluster.join();
    cluster.run_until("the learner", |cluster| cluster.is_complete(learner));
    (1..=4).for_each(|node| cluster.crash(node));
    cluster.run_until("all are back", |cluster| (1..=4).all(|node| cluster.is_complete(node)));
    let first = cluster.member(1).replica.access().clone();
    assert_eq!(first.named("shop").unwrap().rights, to_send("q"));
    assert!(cluster.nodes.replicas().all(|replica| *replica.access() == first));
    assert!(is_applied(&ask(&mut cluster, shop, send(session, 1))), "the session is still its own");
}

#[test]
fn no_leader_goes_by_a_right_that_was_withdrawn_before_the_request() {
    for seed in 0..20 {
        let (mut cluster, shop) = with_shop(seed);
        let session = open(&mut cluster, shop);
        assert!(is_applied(&ask(&mut cluster, shop, send(session, 1))));
        change(&mut cluster, AccessChange::SetRights { name: "shop".into(), rights: to_send("r") });
        // The next leader has the entry, but may not know yet that it is committed.
        let leader = cluster.leader().unwrap();
        cluster.cut_off(leader);
        cluster.run_until("the next leader", |cluster| cluster.leader().is_some());
        cluster.nodes.responses.clear();
        for sequence in 2..200 {
            let leader = cluster.leader().unwrap();
            cluster.request_of(leader, shop, send(session, sequence));
            cluster.pass();
        }
        let is_taken = |response: &Response<Reply>| matches!(response, Response::Applied { .. });
        assert!(
            !cluster.nodes.responses.iter().any(|(_, response)| is_taken(response)),
            "seed {seed}"
        );
        let denied = denied(&ask(&mut cluster, shop, send(session, 2))).unwrap();
        assert_eq!(denied.command, Some(0));
        assert!(denied.reason.starts_with("`shop` may not send to `q`, only r;"), "{denied}");
    }
}

#[test]
fn nobody_uses_a_session_of_somebody_else() {
    let (mut cluster, shop) = with_shop(3);
    let (name, token) = ("other".into(), TokenHash([2; 32]));
    change(&mut cluster, AccessChange::Add { name, rights: to_send("*"), token });
    let other = Who::User(UserId(2));
    let session = open(&mut cluster, shop);
    for (who, session) in [
        (other, session),
        (Who::Administrator, session),
        (Who::Anybody, session),
        // The id of the next session to be opened.
        (other, session.next()),
    ] {
        let answer = ask(&mut cluster, who, send(session, 1));
        let expired = Err(CommandError::SessionExpired);
        assert!(
            matches!(&answer, Response::Applied { results, .. } if results[..] == [expired]),
            "{who:?}: {answer:?}"
        );
        let close = Request::Propose(BlockBuilder::close_session(session).into());
        assert_eq!(ask(&mut cluster, who, close), Response::SessionClosed);
    }
    assert!(is_applied(&ask(&mut cluster, shop, send(session, 1))));
    let stolen = Request::Propose(BlockBuilder::open_session_of(UserId(7)).into());
    let refused = ask(&mut cluster, Who::Anybody, stolen);
    assert!(matches!(refused, Response::Rejected(_)), "{refused:?}");
}

#[test]
fn an_answer_goes_by_the_rights_as_of_its_own_moment() {
    let (mut cluster, shop) = with_shop(4);
    let browse =
        || Request::Query(Query::Browse { queue: "q".into(), after: None, max: 1 }.encode().into());
    let refused = ask(&mut cluster, shop, browse());
    assert!(denied(&refused).unwrap().reason.starts_with("`shop` may not browse `q`"));
    let mut rights = to_send("q");
    rights.browse = vec!["*".into()];
    change(&mut cluster, AccessChange::SetRights { name: "shop".into(), rights });
    let answer = ask(&mut cluster, shop, browse());
    assert!(matches!(answer, Response::Answer { .. }), "{answer:?}");
    change(&mut cluster, AccessChange::Remove { name: "shop".into() });
    assert!(denied(&ask(&mut cluster, shop, browse())).is_some());
}

#[test]
fn a_leader_that_others_have_left_behind_refuses_nothing_that_is_allowed_since() {
    let (mut cluster, shop) = with_shop(6);
    let old = cluster.leader().unwrap();
    cluster.cut_off(old);
    change(&mut cluster, AccessChange::SetRights { name: "shop".into(), rights: to_send("*") });
    let (name, token) = ("late".into(), TokenHash([3; 32]));
    change(&mut cluster, AccessChange::Add { name, rights: to_send("*"), token });
    let session = open(&mut cluster, shop);
    cluster.nodes.responses.clear();
    for (who, request) in [
        (shop, send(session, 1)),
        (Who::User(UserId(2)), Session::open_request()),
        (
            Who::User(UserId(2)),
            Request::QueryStale(Query::Available { queue: "q".into() }.encode().into()),
        ),
    ] {
        cluster.request_of(old, who, request);
        cluster.wait(Micros::from_secs(1));
        let answers = std::mem::take(&mut cluster.nodes.responses);
        let is_no = |response: &Response<Reply>| {
            denied(response).is_some() || matches!(response, Response::Applied { .. })
        };
        assert!(!answers.iter().any(|(_, response)| is_no(response)), "{answers:?}");
    }
}

fn verified_since(cluster: &Cluster) -> Vec<Option<LogIndex>> {
    cluster.nodes.replicas().map(|replica| replica.verified_senders().since).collect()
}

#[test]
fn nothing_of_a_stranger_comes_behind_the_entry_that_sends_strangers_away() {
    let mut taken_of_strangers = 0;
    for seed in 0..40 {
        let (mut cluster, _) = with_shop(seed);
        let session = open(&mut cluster, Who::Anybody);
        cluster.nodes.responses.clear();
        for sequence in 1..120 {
            let Some(leader) = cluster.leader() else {
                cluster.pass();
                continue;
            };
            cluster.request_of(leader, Who::Anybody, send(session, sequence));
            if sequence >= 30 {
                let away = Ask::Access(AccessChange::AdmitStrangers(false));
                // Ignore a refusal: a new leader may not have heard from its peers yet, and the next iteration asks
                // again.
                let _asked = cluster.begin_to_agree(leader, &away);
                cluster.request_of(leader, Who::Anybody, send(session, sequence + 1_000));
            }
            if sequence == 32 && seed % 2 == 0 {
                cluster.cut_off(leader);
            }
            // Advance time only now and then, so that some requests arrive in the same event loop turn.
            if sequence % (1 + seed % 4) == 0 {
                cluster.pass();
            }
        }
        cluster.nodes.cut_off.clear();
        cluster
            .run_until("all know", |cluster| verified_since(cluster).iter().all(Option::is_some));
        let since = verified_since(&cluster);
        assert_eq!(since, [since[0]; 3], "seed {seed}");
        for (_, answer) in &cluster.nodes.responses {
            let Response::Applied { index, results, .. } = answer else { continue };
            if results[0].is_ok() {
                taken_of_strangers += 1;
                assert!(Some(*index) < since[0], "seed {seed}: {index} is not before {since:?}");
            }
        }
    }
    assert!(taken_of_strangers > 400, "{taken_of_strangers}");
}

#[test]
fn since_when_senders_are_known_outlives_snapshots_and_ends_when_strangers_come_back() {
    let (mut cluster, _) = with_shop(8);
    change(&mut cluster, AccessChange::AdmitStrangers(false));
    let since = verified_since(&cluster)[0].unwrap();
    // Refusing unauthenticated callers a second time must not change since when messages' senders count as verified.
    change(&mut cluster, AccessChange::AdmitStrangers(false));
    cluster.send(1..=60);
    let learner = cluster.join();
    cluster.run_until("the learner", |cluster| cluster.is_complete(learner));
    assert_eq!(verified_since(&cluster), [Some(since); 4]);
    change(&mut cluster, AccessChange::AdmitStrangers(true));
    cluster.run_until("all know", |cluster| verified_since(cluster) == [None; 4]);
    change(&mut cluster, AccessChange::AdmitStrangers(false));
    assert!(verified_since(&cluster).iter().flatten().all(|later| *later > since));
}
