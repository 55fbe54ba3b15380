//! Requests, their refusals, and messages.

use crate::group::{Group, Member, config};
use engine::bare::{Action, ChangeError, Config, Core, GroupId, MemberChange, Message, Micros};
use engine::bare::{NodeId, OpenError, Outcome, Refused, Token};

#[test]
fn commands_between_two_polls_share_an_entry_and_a_write() {
    let mut group = Group::new(3);
    let (writes, last) = (group.at(1).writes.len(), group.at(1).core.status().commit_index.0);
    for (token, command) in (0..).zip(["a", "", "bc"]) {
        group.at(1).core.propose(Token(token), command.as_bytes()).expect("it leads");
    }
    group.run(50);
    assert_eq!(group.at(1).applied, [0, 1, 2].map(|token| (Token(token), last + 1)));
    assert_eq!(group.at(1).writes.len(), writes + 1);
    assert!(group.members.iter().all(|it| it.state == b"abc"));
    assert_eq!(group.at(2).applied, []);
}

#[test]
fn no_request_waits_for_a_heartbeat() {
    let mut group = Group::new(3);
    let now = group.now;
    let settle = |group: &mut Group, node| {
        let mut sent = group.at(node).poll(now);
        while !sent.is_empty() {
            sent = sent.into_iter().flat_map(|message| group.deliver(message)).collect();
        }
    };
    group.at(2).core.read(Token(0)).expect("there is room");
    settle(&mut group, 2);
    assert_eq!(group.at(2).reads.len(), 1);
    group.at(1).core.propose(Token(1), b"a").expect("it leads");
    group.at(1).core.transfer(now, Some(NodeId(2))).expect("it leads");
    settle(&mut group, 1);
    assert_eq!((group.leader(), group.at(1).applied.len()), (2, 1));
    group.at(2).core.change_members(now, &[MemberChange::Remove(NodeId(2))]).expect("it leads");
    settle(&mut group, 2);
    assert_ne!(group.leader(), 2);
}

#[test]
fn the_largest_commands_fit_in_messages_and_further_ones_are_refused() {
    let (mut group, command) = (Group::new(2), vec![1; 16 << 20]);
    let (now, leader) = (group.now, group.at(1));
    let bytes = command.len() + 1;
    assert_eq!(leader.core.propose(Token(0), &vec![0; bytes]), Err(Refused::TooLarge { bytes }));
    let results = [0; 5].map(|token| leader.core.propose(Token(token), &command));
    assert_eq!(results, [Ok(()), Ok(()), Ok(()), Ok(()), Err(Refused::Full)]);
    for message in leader.poll(now) {
        assert!(Message::decode(&message.encode()) == Ok(message));
    }
    group.run(100);
    assert_eq!(group.at(1).applied.len(), 4);
    assert_eq!(group.at(1).core.propose(Token(0), b"a"), Ok(()));
}

#[test]
fn reads_are_bounded_and_fail_without_a_leader() {
    let mut member = Member::open(config(1, 3), Vec::new(), Micros::ZERO);
    assert!((0..65_536).all(|token| member.core.read(Token(token)).is_ok()));
    assert_eq!(member.core.read(Token(0)), Err(Refused::Full));
    member.poll(Micros::from_secs(1));
    assert_eq!((member.failed.len(), member.core.read(Token(0))), (65_536, Ok(())));
}

#[test]
fn a_deposed_leader_tells_which_proposals_may_still_take_effect() {
    let mut group = Group::new(3);
    let now = group.now;
    group.at(1).core.propose(Token(1), b"sent").expect("it leads");
    group.at(1).poll(now);
    group.at(1).core.propose(Token(2), b"batched").expect("it leads");
    // Node 1 is paused, while the others elect a leader.
    let mut heartbeats = Vec::new();
    for millis in 1..1_000 {
        group.now = now + Micros::from_millis(millis);
        let mut sent =
            [2, 3].map(|node| group.at(node).poll(now + Micros::from_millis(millis))).concat();
        while let Some(message) = sent.pop() {
            match message.to() {
                NodeId(1) => heartbeats.push(message),
                _ => sent.extend(group.deliver(message)),
            }
        }
    }
    group.deliver(heartbeats.pop().expect("a heartbeat"));
    assert_eq!(group.at(1).failed, [(Token(1), Outcome::Unknown), (Token(2), Outcome::NoEffect)]);
    let leader = Some(NodeId(group.leader()));
    assert_eq!(group.at(1).core.propose(Token(3), b"late"), Err(Refused::NotLeader { leader }));
}

#[test]
fn a_transfer_refuses_proposals_until_it_fails() {
    let mut group = Group::new(3);
    let (now, to) = (group.now, NodeId(3));
    group.at(3).is_cut_off = true;
    group.at(1).core.transfer(now, Some(to)).expect("it leads");
    assert_eq!(group.at(1).core.propose(Token(0), b"a"), Err(Refused::Transferring { to }));
    group.run(300);
    assert!(group.at(1).events.last().is_some_and(|it| it.contains("timed out")));
    assert_eq!(group.at(1).core.propose(Token(0), b"a"), Ok(()));
}

#[test]
fn a_new_member_gets_a_snapshot_and_a_vote_and_the_leader_can_be_removed() {
    let mut group = Group::new(2);
    for command in [b"a", b"b"] {
        group.commit(command);
        group.at(1).core.compact();
    }
    let (now, add) = (group.now, [MemberChange::AddVoter("node3".into())]);
    group.members.push(Member::open(config(3, 2), Vec::new(), now));
    group.at(1).poll(now);
    group.at(1).core.change_members(now, &add).expect("it leads");
    let again = group.at(1).core.change_members(now, &add);
    assert!(matches!(again, Err(Refused::Change(ChangeError::Pending { .. }))), "{again:?}");
    group.run(500);
    assert_eq!(group.at(3).events, ["restore", "[1, 2]", "[1, 2]", "[1, 2, 3]", "[1, 2, 3]"]);
    let now = group.now;
    group.at(1).core.change_members(now, &add).expect("a repetition does nothing");
    group.at(1).core.change_members(now, &[MemberChange::Remove(NodeId(1))]).expect("it leads");
    group.run(500);
    group.commit(b"c");
    assert!(group.at(1).core.status().is_removed);
    assert_eq!(group.at(3).core.members().incoming(), [NodeId(2), NodeId(3)]);
    assert_eq!(group.at(3).state, b"abc");
}

#[test]
fn a_message_is_refused_if_any_bit_is_wrong_or_it_is_for_another_group() {
    let mut group = Group::new(2);
    let now = group.now;
    group.at(1).core.propose(Token(0), b"a").expect("it leads");
    let message = group.at(1).poll(now).pop().expect("an append");
    let bytes = message.encode();
    assert_eq!(Message::decode(&bytes).as_ref(), Ok(&message));
    assert!(Message::decode(&[&bytes[..], &[0]].concat()).is_err());
    for bit in 0..bytes.len() * 8 {
        let mut corrupt = bytes.clone();
        corrupt[bit / 8] ^= 1 << (bit % 8);
        assert!(Message::decode(&corrupt).is_err() && Message::decode(&bytes[..bit / 8]).is_err());
    }
    let mut other = config(2, 2);
    other.group = GroupId(6);
    let error =
        Member::open(other, Vec::new(), now).core.receive(now, message).expect_err("refused");
    assert!(error.to_string().contains("node 2 of group 5"), "{error}");
}

#[test]
fn an_invalid_configuration_is_refused() {
    let mistakes: [fn(&mut Config); 8] = [
        |it| it.initial.push((NodeId(0), String::new())),
        |it| it.initial = config(1, 8).initial,
        |it| it.initial.push((NodeId(2), String::new())),
        |it| it.node = NodeId(4),
        |it| it.election_timeout = Micros::MAX,
        |it| it.heartbeat_interval = it.election_timeout,
        |it| it.snapshot_chunk_bytes_max = 0,
        |it| it.uncommitted_bytes_max = 0,
    ];
    for mistake in mistakes {
        let mut config = config(1, 3);
        mistake(&mut config);
        let result = Core::open(&config, Vec::new(), Micros::ZERO);
        assert!(matches!(result, Err(OpenError::Config(_))), "{config:?}");
    }
}

#[test]
#[should_panic(expected = "another core's write")]
fn a_write_cannot_be_confirmed_to_another_core() {
    let open = |node| Core::open(&config(node, 3), Vec::new(), Micros::ZERO).expect("it opens");
    let (mut first, mut second) = (open(1), open(2));
    let [write, _] = [&mut first, &mut second].map(|core| {
        loop {
            if let Action::Replace(write) =
                core.poll(Micros::ZERO).expect("it runs").expect("a write")
            {
                break write;
            }
        }
    });
    second.synced(Micros::ZERO, write);
}

#[test]
fn a_change_that_could_never_complete_is_refused() {
    let mut group = Group::new(7);
    let now = group.now;
    group.members.push(Member::open(config(8, 7), Vec::new(), now));
    let learner = [MemberChange::AddLearner("learner".into())];
    group.at(1).core.change_members(now, &learner).expect("it leads");
    group.run(100);
    for (address, why) in [("", "needs an address"), ("learner", "promote"), ("new", "at most 7")] {
        let (now, add) = (group.now, [MemberChange::AddVoter(address.into())]);
        let error = group.at(1).core.change_members(now, &add).expect_err(why);
        assert!(error.to_string().contains(why), "{error}");
    }
}

#[test]
fn a_member_that_has_founded_a_group_of_its_own_takes_no_message_of_another() {
    let mut group = Group::new(2);
    let now = group.now;
    group.at(1).core.propose(Token(0), b"a").expect("it leads");
    let message = group.at(1).poll(now).pop().expect("an append");
    let mut alone = config(2, 2);
    alone.initial.remove(0);
    let mut member = Member::open(alone, Vec::new(), now);
    let error = member.core.receive(now, message.clone()).expect_err("refused");
    assert!(error.to_string().contains("other initial members"), "{error}");

    // One that is added later keeps what it has heard first.
    let mut added = config(2, 2);
    added.initial.clear();
    let mut joiner = Member::open(added.clone(), Vec::new(), now);
    joiner.core.receive(now, message).expect("it is empty");
    joiner.poll(now);
    let mut stranger = Member::open(config(1, 3), Vec::new(), Micros::ZERO);
    stranger.poll(Micros::ZERO);
    let vote = stranger.poll(Micros::from_secs(1)).into_iter().find(|it| it.to() == NodeId(2));
    let mut joiner = Member::open(added, joiner.writes, now);
    assert!(joiner.core.receive(now, vote.expect("it campaigns")).is_err());
}
