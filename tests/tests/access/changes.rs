//! Changes of users and settings that come late or twice, and what outlives a revocation.

use super::{ask, change, denied, is_applied, open, to_send, with_shop};
use engine::access::{
    AccessChange, AccessError, Dependents, Rights, TokenHash, Who, topic_pattern,
};
use engine::agreement::{LEVEL_DROPPED_MESSAGES, LEVEL_MAX, SettingsChange};
use engine::api::{AdminChange, Ask, AskError, Request, Response};
use engine::ids::{Sequence, SessionId, UserId};
use engine::session::block::BlockBuilder;
use engine::state_machine::StateMachine;
use engine::time::Micros;
use queues::{
    Action, Inquiry, Operation, Outcome, ScheduleAction, ScheduleSettings, SeekTo,
    SubscriptionSettings, SubscriptionsOf, TopicAction, TopicInquiry, TopicOperation,
};
use tests::cluster::Cluster;

fn agree(cluster: &mut Cluster, ask: &Ask) -> Result<(), AskError> {
    loop {
        match cluster.agree(ask) {
            Err(AskError::Pending) => cluster.pass(),
            answer => return answer.map(|it| assert!(matches!(it, Response::Changed { .. }))),
        }
    }
}

/// The request that a client would send now.
fn as_of_now(cluster: &mut Cluster, change: AdminChange) -> Ask {
    let answer = agree(cluster, &Ask::AsOf { seen: None, change: change.clone() });
    let Err(AskError::Outdated { applied }) = answer else { panic!("{answer:?}") };
    Ask::AsOf { seen: Some(applied), change }
}

fn make(cluster: &mut Cluster, change: AdminChange) -> Result<(), AskError> {
    let ask = as_of_now(cluster, change);
    agree(cluster, &ask)
}

fn set(name: &str, rights: Rights, dependents: Option<Dependents>) -> AdminChange {
    AdminChange::Access(AccessChange::SetRights { name: name.into(), rights }, dependents)
}

fn remove(name: &str, dependents: Option<Dependents>) -> AdminChange {
    AdminChange::Access(AccessChange::Remove { name: name.into() }, dependents)
}

fn add(name: &str, token: u8) -> AdminChange {
    let (name, rights, token) = (name.into(), to_send("q"), TokenHash([token; 32]));
    AdminChange::Access(AccessChange::Add { name, rights, token }, None)
}

fn renew(token: u8) -> AdminChange {
    let (name, token) = ("shop".into(), TokenHash([token; 32]));
    AdminChange::Access(AccessChange::Renew { name, token, is_at_once: true }, None)
}

fn sessions_max(count: u64) -> AdminChange {
    let mut change = SettingsChange::default();
    change.sessions_max = Some(count);
    AdminChange::Settings(change)
}

fn replace_leader(cluster: &mut Cluster) {
    let leader = cluster.elect();
    cluster.crash(leader);
    cluster.run_until("all are back", |cluster| (1..=3).all(|node| cluster.is_complete(node)));
}

#[test]
fn a_late_or_repeated_change_does_not_undo_a_newer_one() {
    let grant = |queue| set("shop", to_send(queue), None);
    let admit = |admits| AdminChange::Access(AccessChange::AdmitStrangers(admits), None);
    let bytes_max = |bytes| AdminChange::StateBytesMax(Some(bytes));
    let cases = [
        (grant("*"), vec![grant("*"), grant("q")]),
        (grant("*"), vec![grant("q")]),
        (renew(2), vec![renew(3)]),
        (remove("shop", None), vec![remove("shop", None), add("shop", 2)]),
        (add("till", 2), vec![add("till", 2), remove("till", None)]),
        (admit(true), vec![admit(false)]),
        (sessions_max(50), vec![sessions_max(50), sessions_max(60)]),
        (bytes_max(1 << 20), vec![bytes_max(2 << 20)]),
    ];
    for ((late, newer), seed) in cases.into_iter().zip(0..) {
        let (mut cluster, _) = with_shop(seed);
        let late = as_of_now(&mut cluster, late);
        newer.into_iter().for_each(|change| make(&mut cluster, change).unwrap());
        for _ in ["this leader", "the next"] {
            let answer = agree(&mut cluster, &late);
            assert!(matches!(answer, Err(AskError::Outdated { .. })), "{late:?}: {answer:?}");
            replace_leader(&mut cluster);
        }
    }
}

#[test]
fn a_change_passes_those_of_other_things_and_its_retry_succeeds() {
    let (mut cluster, _) = with_shop(1);
    let changes = [renew(2), add("till", 3), sessions_max(50), AdminChange::StateBytesMax(None)];
    let asks = changes.map(|change| as_of_now(&mut cluster, change));
    let same_name = as_of_now(&mut cluster, add("till", 4));
    for _ in ["first attempts", "retries"] {
        asks.iter().for_each(|ask| agree(&mut cluster, ask).unwrap());
        replace_leader(&mut cluster);
    }
    let exists = AccessError::Exists { name: "till".into() };
    assert_eq!(agree(&mut cluster, &same_name), Err(exists.into()));
}

/// The rights to subscribe any queue to the topic `news`, and to schedule messages.
fn to_create() -> Rights {
    let mut rights = to_send("*");
    (rights.manage, rights.receive) = (vec!["*".into()], vec![topic_pattern("news")]);
    rights
}

/// A block that gives `queue` a subscription and a schedule.
fn creation(session: SessionId, sequence: u64, queue: &str) -> Request {
    let settings = SubscriptionSettings::to_queue(queue).into();
    let subscribe =
        TopicOperation::new("news", TopicAction::Subscribe { settings, from: SeekTo::Now });
    let action = ScheduleAction::Set(ScheduleSettings::new("@yearly").into());
    let schedule = Operation::new(queue, Action::Schedule { name: "s".into(), action });
    let mut block = BlockBuilder::commands(session, Sequence(sequence), Sequence(1));
    block.push_with(|out| subscribe.encode_into(out));
    block.push_with(|out| schedule.encode_into(out));
    Request::Propose(block.finish().into())
}

/// A cluster in which `ann` has created something for the queue `anns`, and the administrator for `other`.
fn with_creations(seed: u64, level: u16) -> (Cluster, Who) {
    let (mut cluster, ann) = (Cluster::new(seed), Who::User(UserId(1)));
    cluster.raise_level(level);
    let (name, token) = ("ann".into(), TokenHash([1; 32]));
    change(&mut cluster, AccessChange::Add { name, rights: to_create(), token });
    for (who, queue) in [(ann, "anns"), (Who::Administrator, "other")] {
        let session = open(&mut cluster, who);
        assert!(is_applied(&ask(&mut cluster, who, creation(session, 1, queue))));
    }
    (cluster, ann)
}

/// The queues that have subscriptions, and those that have schedules, which must be the same on all members.
fn served(cluster: &mut Cluster) -> [Vec<String>; 2] {
    cluster.wait(Micros::from_secs(1));
    let digests = Vec::from_iter(cluster.nodes.replicas().map(|it| it.machine().digest()));
    assert!(digests.iter().all(|it| *it == digests[0]), "{digests:?}");
    let machine = cluster.member(1).replica.machine();
    machine.check_invariants();
    let subscriptions =
        TopicInquiry::Subscriptions { of: SubscriptionsOf::Cluster, after: 0, max: 99 };
    let schedules = Inquiry::Schedules { queue: None, after: Default::default() };
    [Inquiry::Topics(subscriptions), schedules].map(|inquiry| {
        match Outcome::of(&machine.query(&inquiry.encode())).unwrap() {
            Outcome::Subscriptions(all) => {
                all.iter().map(|it| it.settings.target.name().into()).collect()
            }
            Outcome::Schedules(all) => all.into_iter().map(|it| it.queue).collect(),
            other => panic!("{other:?}"),
        }
    })
}

#[test]
fn a_revocation_ends_only_what_the_user_has_created_and_may_no_longer_create() {
    let (mut cluster, _) = with_creations(1, LEVEL_MAX);
    cluster.send(1..=60);
    cluster.run_until("snapshots", |it| (1..=3).all(|node| it.status(node).first_index.0 > 20));
    (1..=3).for_each(|node| cluster.crash(node));
    cluster.run_until("all are back", |cluster| (1..=3).all(|node| cluster.is_complete(node)));

    let mut rights = to_create();
    rights.manage = vec!["anns".into()];
    make(&mut cluster, set("ann", rights.clone(), None)).unwrap();
    rights.receive.clear();
    let refused = make(&mut cluster, set("ann", rights.clone(), None)).unwrap_err().to_string();
    assert!(refused.contains("of `anns` to topic `news`; run"), "{refused}");
    let of_old_client = agree(&mut cluster, &set("ann", rights.clone(), None).without_conditions());
    assert_eq!(of_old_client, Err(AskError::Denied(refused)));
    assert_eq!(served(&mut cluster), [["anns", "other"]; 2]);

    make(&mut cluster, set("ann", rights, Some(Dependents::End))).unwrap();
    assert_eq!(served(&mut cluster), [&["other"][..], &["anns", "other"]]);
    let refused = make(&mut cluster, remove("ann", None)).unwrap_err().to_string();
    assert!(refused.contains(": schedule `s` of queue `anns`; run"), "{refused}");
    make(&mut cluster, remove("ann", Some(Dependents::End))).unwrap();
    assert_eq!(served(&mut cluster), [["other"]; 2]);
    assert!(cluster.nodes.replicas().all(|it| it.access().named("ann").is_none()));
}

#[test]
fn what_is_created_while_its_permission_is_revoked_does_not_outlive_that() {
    let (mut cluster, ann) = with_creations(2, LEVEL_MAX);
    let session = open(&mut cluster, ann);
    let revoke = as_of_now(&mut cluster, set("ann", to_send("q"), Some(Dependents::End)));
    let leader = cluster.elect();
    cluster.request_of(leader, ann, creation(session, 1, "before"));
    cluster.begin_to_agree(leader, &revoke).unwrap();
    cluster.request_of(leader, ann, creation(session, 3, "after"));
    assert_eq!(served(&mut cluster), [["other"]; 2]);
    assert!(cluster.nodes.responses.iter().any(|(_, it)| is_applied(it)));
    assert!(denied(&ask(&mut cluster, ann, creation(session, 3, "after"))).is_some());
}

#[test]
fn what_has_no_recorded_creator_is_listed_and_never_ended() {
    let (mut cluster, _) = with_creations(3, LEVEL_DROPPED_MESSAGES);
    for level in [LEVEL_DROPPED_MESSAGES, LEVEL_MAX] {
        cluster.raise_level(level);
        for dependents in [None, Some(Dependents::End)] {
            let refused = make(&mut cluster, remove("ann", dependents)).unwrap_err();
            assert!(matches!(refused, AskError::Access(AccessError::MayHaveDependents { .. })));
        }
    }
    make(&mut cluster, remove("ann", Some(Dependents::Keep))).unwrap();
    assert_eq!(served(&mut cluster), [["anns", "other"]; 2]);
}
