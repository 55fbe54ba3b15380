//! Restarts from stores that are intact, torn, corrupt or out of date.

use crate::group::{Group, Member, config};
use engine::bare::{Action, Core, Micros, NodeId, OpenError, Stopped, Token};
use std::sync::Arc;

/// The writes of a single voter: a snapshot of `a`, and then `b`, `c` and `d`.
fn writes() -> Vec<Vec<u8>> {
    let mut group = Group::new(1);
    group.commit(b"a");
    group.at(1).core.compact();
    group.run(1);
    [b"b", b"c", b"d"].into_iter().for_each(|command| group.commit(command));
    assert_eq!(group.at(1).writes.len(), 4);
    group.at(1).writes.clone()
}

fn recover(stored: Vec<u8>) -> Result<Vec<u8>, OpenError> {
    Core::open(&config(1, 1), stored.clone(), Micros::ZERO)?;
    let mut member = Member::open(config(1, 1), vec![stored], Micros::ZERO);
    member.poll(Micros::from_secs(1));
    Ok(member.state)
}

#[test]
fn a_torn_append_is_dropped_and_a_torn_snapshot_is_refused() {
    let writes = writes();
    let stored = writes.concat();
    for len in 1..=stored.len() {
        let whole = (1..=4).filter(|count| writes[..*count].concat().len() <= len).count();
        let expected = (whole > 0).then(|| b"abcd"[..whole].to_vec());
        assert_eq!(recover(stored[..len].to_vec()).ok(), expected, "cut at {len}");
    }
    assert_eq!(recover([stored, vec![0; 4_096]].concat()), Ok(b"abcd".into()));
}

#[test]
fn corruption_before_the_last_write_is_refused() {
    let writes = writes();
    for at in 0..writes[..3].concat().len() {
        let mut stored = writes.concat();
        stored[at] ^= 0x10;
        let error = recover(stored).expect_err("refused");
        assert!(
            matches!(error, OpenError::Corrupt { .. } | OpenError::Foreign),
            "byte {at}: {error}"
        );
    }
}

#[test]
fn a_store_with_a_gap_or_of_another_node_is_refused() {
    let writes = writes();
    let gap = recover([&writes[0][..], &writes[2]].concat());
    assert!(matches!(gap, Err(OpenError::OutOfOrder { .. })), "{gap:?}");
    assert_eq!(recover(writes[1..].concat()), Err(OpenError::Foreign));
    let other = Core::open(&config(2, 2), writes.concat(), Micros::ZERO);
    assert_eq!(other.err(), Some(OpenError::Foreign));
}

#[test]
fn the_formats_are_pinned() {
    let mut group = Group::new(2);
    let now = group.now;
    group.at(1).core.propose(Token(0), b"a").expect("it leads");
    let message = group.at(1).poll(now).pop().expect("an append").encode();
    let hashes = [message, writes().concat()].map(|it| xxhash_rust::xxh3::xxh3_64(&it));
    assert_eq!(
        hashes,
        [9_263_213_300_205_144_732, 7_666_178_299_673_772_195],
        "a new format needs a new version or tag"
    );
}

#[test]
fn a_vote_survives_a_restart() {
    let open = |node| Member::open(config(node, 3), Vec::new(), Micros::ZERO);
    let mut group = Group { members: (1..=3).map(open).collect(), now: Micros::ZERO };
    group.run(1);
    group.now = Micros::from_secs(1);
    // Nodes 1 and 2 reach only node 3, and both win its pre-vote.
    let requests = [1, 2].map(|node| {
        let request = group.at(node).poll(Micros::from_secs(1)).pop().expect("one for node 3");
        let grant = group.deliver(request).remove(0);
        group.deliver(grant).pop().expect("one for node 3")
    });
    for request in requests {
        let response = group.deliver(request).remove(0);
        group.deliver(response);
        group.restart(3, usize::MAX);
        group.at(3).poll(Micros::from_secs(1));
    }
    assert_eq!([1, 2].map(|node| group.at(node).core.status().is_leader), [true, false]);
}

#[test]
fn a_response_to_an_earlier_incarnation_confirms_no_read() {
    let mut group = Group::new(3);
    group.restart(3, usize::MAX);
    group.run(50);
    let now = group.now;
    group.at(3).core.read(Token(1)).expect("there is room");
    let request = group.at(3).poll(now).pop().expect("a request");
    let mut round = group.deliver(request);
    round.retain(|it| it.to() == NodeId(2));
    let confirmation = group.deliver(round.remove(0)).remove(0);
    let delayed = group.deliver(confirmation).pop().expect("the response");
    assert_eq!(delayed.to(), NodeId(3));

    group.restart(3, usize::MAX);
    group.run(50);
    group.at(3).is_cut_off = true;
    group.commit(b"a");
    let now = group.now;
    group.at(3).core.read(Token(2)).expect("there is room");
    assert_eq!(group.at(3).poll(now).len(), 1);
    group.deliver(delayed);
    group.at(3).is_cut_off = false;
    group.run(100);
    assert_eq!(group.at(3).reads, [(Token(2), b"a".into())]);
}

#[test]
fn an_incarnation_is_silent_until_its_first_write_is_synced() {
    let (mut core, now) =
        (Member::open(config(1, 3), Vec::new(), Micros::ZERO).core, Micros::from_secs(1));
    let mut first = None;
    while let Some(action) = core.poll(now).expect("it runs") {
        match action {
            Action::Replace(write) => first = Some(write),
            other => assert!(matches!(other, Action::Members { .. }), "{other:?}"),
        }
    }
    assert_eq!(core.next_deadline(), Micros::MAX);
    core.synced(now, first.expect("a write"));
    assert_eq!(core.next_deadline(), Micros::ZERO);
    assert!(matches!(core.poll(now), Ok(Some(Action::Send(_)))));
}

#[test]
fn the_leaders_snapshot_and_the_end_of_a_conflicting_log_are_one_write() {
    let mut group = Group::new(3);
    group.at(1).is_cut_off = true;
    for _ in 0..5 {
        group.at(1).core.propose(Token(0), b"x").expect("it leads");
        group.run(1);
    }
    group.run(1_000);
    let leader = group.leader();
    for command in [b"a", b"b"] {
        group.commit(command);
        group.at(leader).core.compact();
    }
    group.at(1).is_cut_off = false;
    group.run(500);
    assert!(group.at(1).events.contains(&"restore".into()));
    group.restart(1, 1);
    group.commit(b"c");
    assert_eq!((group.at(1).stopped, &group.at(1).state[..]), (None, &b"abc"[..]));
}

#[test]
fn a_member_that_has_lost_an_acknowledged_entry_stops() {
    for is_emptied in [false, true] {
        let mut group = Group::new(3);
        let kept = if is_emptied { 0 } else { group.at(3).writes.len() };
        group.commit(b"a");
        group.restart(3, kept);
        group.run(2_000);
        assert!(matches!(group.at(3).stopped, Some(Stopped::Forgotten { .. })));
        // Only the leader knows what it had acknowledged.
        group.at(1).is_cut_off = true;
        let kept = group.at(3).writes.len();
        group.restart(3, kept);
        group.run(2_000);
        assert!(matches!(group.at(3).stopped, Some(Stopped::Forgotten { .. })));
        assert!(!group.at(2).core.status().is_leader, "it has got a vote");
    }
}

#[test]
fn a_member_stops_if_the_leader_contradicts_a_committed_entry() {
    let mut group = Group::new(3);
    let kept = [2, 3].map(|node| group.at(node).writes.len());
    group.commit(b"a");
    let index = group.at(1).core.status().commit_index;
    group.at(1).is_cut_off = true;
    group.restart(2, kept[0]);
    group.restart(3, kept[1]);
    group.run(1_000);
    let leader = NodeId(group.leader());
    group.at(1).is_cut_off = false;
    group.run(100);
    let now = group.now;
    assert_eq!(group.at(1).core.poll(now).err(), Some(Stopped::Conflict { leader, index }));
}

#[test]
fn a_write_with_copied_and_shared_parts_is_recovered_in_order() {
    let mut group = Group::new(1);
    let mut expected = Vec::new();
    // The store is slow, so the entries after the first share one write.
    let (now, member) = (group.now, group.at(1));
    let mut in_flight = Vec::new();
    for (byte, len) in (1..).zip([1, 2, 5_000, 3, 300]) {
        expected.extend(vec![byte; len]);
        member.core.propose(Token(0), &vec![byte; len]).expect("it leads");
        while let Some(action) = member.core.poll(now).expect("it runs") {
            let Action::Append(write) = action else { panic!("{action:?}") };
            in_flight.push(write);
        }
    }
    let [first] = in_flight.try_into().expect("one write at a time");
    member.writes.push(first.bytes().into());
    member.core.synced(now, first);
    group.run(1);
    for has_snapshot in [false, true] {
        if has_snapshot {
            group.at(1).core.compact();
            group.run(1);
        }
        group.restart(1, usize::MAX);
        group.run(1_000);
        assert!(group.at(1).state == expected);
    }
}

#[test]
fn what_is_dropped_from_the_end_of_the_store_is_reported() {
    let mut group = Group::new(2);
    group.commit(b"a");
    let mut writes = group.at(1).writes.clone();
    let torn_bytes = |writes: &[Vec<u8>]| {
        Core::open(&config(1, 2), writes.concat(), Micros::ZERO).expect("it opens").torn_bytes()
    };
    assert_eq!(torn_bytes(&writes), 0);
    let last = writes.last_mut().expect("an append");
    last.pop();
    let len = last.len();
    assert_eq!(torn_bytes(&writes), len);
}

#[test]
fn the_bytes_of_the_store_are_freed_once_the_log_is_compacted() {
    struct Owner(Arc<Vec<u8>>);
    impl AsRef<[u8]> for Owner {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    let mut group = Group::new(2);
    for command in [b"a", b"b"] {
        group.at(1).core.propose(Token(0), command).expect("it leads");
    }
    group.run(100);
    let (now, stored) = (group.now, Arc::new(group.at(2).writes.concat()));
    let bytes = bytes::Bytes::from_owner(Owner(stored.clone()));
    group.at(2).core = Core::open(&config(2, 2), bytes, now).expect("it opens");
    for _ in 0..3 {
        group.commit(b"c");
        group.at(2).core.compact();
        group.run(100);
    }
    assert_eq!(Arc::strong_count(&stored), 1);
}
