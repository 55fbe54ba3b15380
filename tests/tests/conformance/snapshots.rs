//! Snapshots (§7). The log may keep entries that a snapshot covers, so a follower continues from the snapshot's base
//! and receives the rest as entries.

use engine::ids::{LogIndex, NodeId};
use engine::limits::SNAPSHOT_BYTES_MAX;
use engine::raft::{FlowStatus, Membership, Message, RoleName, Snapshot};
use tests::group::{Group, settings};
use tests::messages::{
    append, lost, matched, matched_in_round, piece, piece_response, position, pre_vote_request,
    pre_vote_response, rejected, stale_term, vote_request, vote_response, wants_snapshot,
};
use tests::raft_disk::records;
use tests::single_raft::SingleRaft;

/// The size of the test snapshots' state, in bytes; one chunk carries at most 100.
const BYTES: usize = 250;

/// A snapshot from a leader of term 2 that covers four entries, with terms 1, 1, 2 and 2. The log keeps the last two.
fn snapshot() -> Snapshot {
    snapshot_at(4, 2)
}

/// A snapshot from a leader of term 2 that ends at index `last`; the previous snapshot ended at index `base`.
fn snapshot_at(last: u64, base: u64) -> Snapshot {
    let mut leader = SingleRaft::replicating(3, 2, &[1, 1]);
    for index in 4..=last {
        leader.propose();
        leader.hear(2, matched(2, index));
    }
    let stamp = leader.raft.last_stamp();
    if base > 0 {
        let before = leader.raft.make_snapshot(LogIndex(base), stamp, Vec::new());
        leader.raft.on_snapshot_saved(before.meta);
    }
    leader.raft.make_snapshot(LogIndex(last), stamp, vec![last as u8; BYTES])
}

/// A follower in term 2 with one log entry for each term in `terms`.
fn follower(terms: &[u64]) -> SingleRaft {
    let mut solo = SingleRaft::with_log(3, 2, terms);
    solo.hear(2, append(2, position(0, 0), 0, Vec::new()));
    solo.sent.clear();
    solo
}

/// Delivers all chunks of a snapshot to the member.
fn hear_all(solo: &mut SingleRaft, snapshot: &Snapshot) {
    for (offset, len) in [(0, 100), (100, 100), (200, 50)] {
        solo.hear(2, piece(2, snapshot, offset, len));
    }
}

/// Figure 13: the follower "discard[s] the entire log", installs the state, and continues after the base. It responds
/// as to an append, and treats the entries that the snapshot covers as committed.
#[test]
fn a_follower_begins_anew_from_a_snapshot() {
    let snapshot = snapshot();
    for log in [&[][..], &[1], &[1, 1, 1, 1, 1]] {
        let mut solo = follower(log);
        let sent = solo.ask(2, piece(2, &snapshot, 0, 100));
        assert_eq!(sent, [(2, piece_response(2, position(2, 4), 100))]);
        let sent = solo.ask(2, piece(2, &snapshot, 100, 100));
        assert_eq!(
            (sent, solo.installed.len()),
            (vec![(2, piece_response(2, position(2, 4), 200))], 0)
        );
        let sent = solo.ask(2, piece(2, &snapshot, 200, 50));
        assert_eq!(solo.installed, std::slice::from_ref(&snapshot));
        assert_eq!((solo.raft.base(), solo.commit()), (position(1, 2), 4));
        assert_eq!(sent, [(2, matched(2, 2))], "{log:?}");
        // The entries after the base arrive in an append.
        let sent = solo.ask(2, append(2, position(1, 2), 4, records(3, &[2, 2])));
        assert_eq!((sent, solo.log()), (vec![(2, matched(2, 4))], vec![2, 2]));
        // The installed snapshot and the entries after it survive a restart.
        let again = solo.restarted(settings(1, 3, 2));
        assert_eq!(
            (again.raft.base(), again.commit(), again.log()),
            (position(1, 2), 4, vec![2, 2])
        );
    }
}

/// A snapshot that would not fit into memory is rejected at its first chunk and reported, since only the operator can
/// fix that.
#[test]
fn a_snapshot_that_is_too_large_is_refused_aloud() {
    let mut snapshot = snapshot();
    snapshot.meta.bytes = SNAPSHOT_BYTES_MAX + 1;
    let mut solo = follower(&[1]);
    assert_eq!(solo.ask(2, piece(2, &snapshot, 0, 100)), []);
    assert_eq!(solo.too_large, [SNAPSHOT_BYTES_MAX + 1]);
}

/// Case: restore with learners and with outgoing voters. The snapshot's membership replaces any membership in the log.
#[test]
fn the_membership_of_the_snapshot_counts() {
    let three = [1, 2, 3].map(NodeId).to_vec();
    let learners = vec![NodeId(8), NodeId(9)];
    let joint = Membership::joint(vec![NodeId(1), NodeId(2), NodeId(7)], three.clone());
    for membership in
        [Membership::new(three).with_learners(learners.clone()), joint.with_learners(learners)]
    {
        let mut snapshot = snapshot();
        snapshot.meta.membership = (LogIndex(3), membership.clone());
        let mut solo = follower(&[1]);
        hear_all(&mut solo, &snapshot);
        assert_eq!(solo.raft.membership(), &membership);
        assert_eq!(solo.raft.membership_index(), LogIndex(3));
        let again = solo.restarted(settings(1, 3, 2));
        assert_eq!(again.raft.membership(), &membership);
    }
}

/// Figure 13, step 6 and case "ignore an older one": if the log holds the snapshot's last entry, nothing is
/// discarded; what it covers is committed.
#[test]
fn a_snapshot_of_what_the_log_holds_already_is_not_taken() {
    let snapshot = snapshot();
    let mut solo = follower(&[1, 1, 2, 2, 2]);
    let sent = solo.ask(2, piece(2, &snapshot, 0, 100));
    assert_eq!((solo.commit(), solo.log(), solo.installed.len()), (4, vec![1, 1, 2, 2, 2], 0));
    assert_eq!(sent, [(2, matched(2, 4))], "not one further piece is wanted");
    // A snapshot below the commit index is ignored too.
    let mut solo = follower(&[1, 1, 2, 2, 2]);
    solo.hear(2, append(2, position(2, 5), 5, Vec::new()));
    hear_all(&mut solo, &snapshot);
    assert_eq!((solo.commit(), solo.log(), solo.installed.len()), (5, vec![1, 1, 2, 2, 2], 0));
    // An installed snapshot is not replaced by an older one.
    let mut solo = follower(&[]);
    let newer = snapshot_at(6, 2);
    hear_all(&mut solo, &newer);
    hear_all(&mut solo, &snapshot);
    assert_eq!((solo.installed.len(), solo.commit()), (1, 6));
}

/// Case: several snapshots. A second snapshot arrives, from the same leader or the next, while a slow disk writes the
/// first. No entry is acknowledged until the second is durable.
#[test]
fn two_snapshots_in_quick_succession_count_for_nothing_until_the_second_is_durable() {
    let (first, second) = (snapshot_at(4, 2), snapshot_at(9, 7));
    for (leader, term) in [(2, 2), (3, 3)] {
        let mut solo = follower(&[1]);
        solo.is_disk_slow = true;
        solo.hear(2, piece(2, &first, 0, BYTES));
        solo.hear(leader, piece(term, &second, 0, BYTES));
        assert_eq!(solo.installed, [first.clone(), second.clone()]);
        solo.hear(leader, append(term, position(2, 7), 9, Vec::new()));
        while !solo.unsynced.is_empty() {
            let vouches = |(_, message): &(u64, Message)| *message != matched(term, 0);
            assert!(!solo.take_sent().iter().any(vouches), "{} under way", solo.unsynced.len());
            solo.flush(1);
        }
        assert_eq!(solo.take_sent().last(), Some(&(leader, matched(term, 7))));
    }
}

/// Until its log reaches the snapshot's last entry, a member never campaigns, and votes only for logs that reach that
/// entry. It thus honours all its earlier acknowledgements.
#[test]
fn a_log_that_lags_behind_its_snapshot_elects_nobody_who_lacks_it() {
    let mut solo = follower(&[]);
    hear_all(&mut solo, &snapshot());
    assert_eq!((solo.log(), solo.commit()), (vec![], 4));
    for _ in 0..5 {
        solo.wait(300);
        assert_eq!(solo.raft.role(), RoleName::Follower);
    }
    for (last, is_granted) in [(position(2, 3), false), (position(2, 4), true)] {
        let term = solo.raft.term().0 + 1;
        let answer = solo.ask(3, pre_vote_request(term, last));
        let expected = pre_vote_response(if is_granted { term } else { term - 1 }, is_granted);
        assert_eq!(answer, [(3, expected)]);
        let answer = solo.ask(3, vote_request(term, last));
        assert_eq!(answer, [(3, vote_response(term, is_granted))]);
    }
    let term = solo.raft.term().0;
    solo.hear(2, append(term, position(1, 2), 4, records(3, &[2, 2])));
    solo.time_out();
    assert_eq!(solo.raft.role(), RoleName::PreCandidate, "now it has all");
}

/// A snapshot records the terms of the entries after its base; entries with other terms are rejected.
#[test]
fn entries_up_to_the_snapshots_last_must_be_those_of_the_snapshot() {
    let mut solo = follower(&[]);
    hear_all(&mut solo, &snapshot());
    solo.hear(2, append(2, position(1, 2), 4, records(3, &[1, 1])));
    assert_eq!(solo.log(), [0; 0]);
    solo.hear(2, append(2, position(1, 2), 4, records(3, &[2, 2])));
    assert_eq!(solo.log(), [2, 2]);
}

/// Case: slow node restores. After a dropped, duplicated or reordered snapshot chunk, the follower requests the next
/// offset that it needs.
#[test]
fn pieces_in_any_order_make_one_snapshot() {
    let snapshot = snapshot();
    let mut solo = follower(&[]);
    let asks_from = |solo: &mut SingleRaft, offset, len, next| {
        let sent = solo.ask(2, piece(2, &snapshot, offset, len));
        assert_eq!(sent, [(2, piece_response(2, position(2, 4), next))]);
    };
    asks_from(&mut solo, 100, 100, 0);
    asks_from(&mut solo, 0, 100, 100);
    asks_from(&mut solo, 0, 100, 100);
    asks_from(&mut solo, 200, 50, 100);
    asks_from(&mut solo, 100, 100, 200);
    solo.hear(2, piece(2, &snapshot, 200, 50));
    assert_eq!(solo.installed, std::slice::from_ref(&snapshot));
}

/// Case: snapshot in flight while leadership changes. Snapshots of the same state are byte-identical, so the next
/// leader resumes at the same offset. Chunks from the deposed leader are rejected.
#[test]
fn a_transfer_of_a_snapshot_goes_on_under_the_next_leader() {
    let snapshot = snapshot();
    let mut solo = follower(&[]);
    solo.hear(2, piece(2, &snapshot, 0, 100));
    // The next leader has purged less of its log, so its snapshot has an earlier base.
    let mut other = snapshot.clone();
    other.meta.base = position(1, 1);
    let sent = solo.ask(3, piece(5, &other, 0, 100));
    assert_eq!(sent, [(3, piece_response(5, position(2, 4), 100))]);
    let sent = solo.ask(2, piece(2, &snapshot, 100, 100));
    assert_eq!(sent, [(2, stale_term(5))], "deposed, and told so");
    solo.hear(3, piece(5, &other, 100, 100));
    solo.hear(3, piece(5, &other, 200, 50));
    assert_eq!((solo.installed.len(), solo.raft.base()), (1, position(1, 1)));
    // A different snapshot restarts at offset 0.
    let mut solo = follower(&[]);
    solo.hear(2, piece(2, &snapshot, 0, 100));
    let sent = solo.ask(3, piece(5, &snapshot_at(5, 2), 100, 100));
    assert_eq!(sent, [(3, piece_response(5, position(2, 5), 0))]);
}

/// Case: failure. Resending does not help if the snapshot is damaged on the leader, so the follower requests a newer
/// one, and starts over with whichever arrives.
#[test]
fn a_damaged_snapshot_is_refused_and_a_newer_one_wanted() {
    let snapshot = snapshot();
    let mut damaged = snapshot.clone();
    let mut bytes = damaged.bytes.to_vec();
    bytes[120] ^= 1;
    damaged.bytes = bytes.into();
    let mut solo = follower(&[1]);
    solo.hear(2, piece(2, &damaged, 0, 100));
    solo.hear(2, piece(2, &damaged, 100, 100));
    let sent = solo.ask(2, piece(2, &damaged, 200, 50));
    assert_eq!((sent, solo.installed.len()), (vec![(2, wants_snapshot(2, 5))], 0));
    hear_all(&mut solo, &snapshot);
    assert_eq!(solo.installed, [snapshot]);
}

/// A leader of term 2 with snapshots at entries 5 and 6, whose first five entries are purged.
fn leader() -> SingleRaft {
    let mut solo = SingleRaft::in_role(RoleName::Leader, 3, 2, &[1, 1, 1, 1]);
    solo.hear(3, matched(2, 5));
    solo.snapshot(BYTES);
    solo.propose();
    solo.hear(3, matched(2, 6));
    solo.snapshot(BYTES);
    assert_eq!((solo.raft.base(), solo.commit()), (position(2, 5), 6));
    solo.sent.clear();
    solo
}

fn flow(solo: &SingleRaft) -> FlowStatus {
    solo.raft.followers()[0].flow
}

/// The offset and length of each snapshot chunk that was sent.
fn sent_pieces(solo: &mut SingleRaft) -> Vec<(u64, usize)> {
    let pieces = solo.take_sent().into_iter().filter_map(|(_, message)| match message.body {
        engine::raft::Body::Snapshot { offset, chunk, .. } => Some((offset, chunk.len())),
        _ => None,
    });
    pieces.collect()
}

/// Case: sending a snapshot to a follower that is behind. A follower whose next entry is purged gets the snapshot in
/// chunks, and no entries meanwhile; it reports success with an append response.
#[test]
fn a_follower_whose_next_entry_is_gone_gets_the_snapshot_and_then_entries() {
    let mut solo = leader();
    solo.hear(2, rejected(2, 4, position(1, 1)));
    assert_eq!(flow(&solo), FlowStatus::Snapshot { received: 0, total: BYTES as u64 });
    assert_eq!(solo.pieces, [(2, 6, 0, 100)]);
    while !solo.pieces.is_empty() {
        solo.read_piece();
    }
    assert_eq!(sent_pieces(&mut solo), [(0, 100), (100, 100), (200, 50)]);
    solo.propose();
    assert_eq!(solo.entries_sent_to(2), [[0; 0]; 0]);
    solo.hear(2, piece_response(2, position(2, 6), 200));
    assert_eq!(flow(&solo), FlowStatus::Snapshot { received: 200, total: BYTES as u64 });
    solo.hear(2, matched(2, 6));
    assert_eq!((flow(&solo), solo.entries_sent_to(2)), (FlowStatus::Replicate, vec![vec![7]]));
}

/// Case: abort. If the follower turns out not to need the snapshot, the leader abandons the transfer and sends entries.
#[test]
fn a_snapshot_is_given_up_when_the_follower_does_without() {
    let mut solo = leader();
    solo.hear(2, rejected(2, 4, position(1, 1)));
    solo.read_piece();
    solo.propose();
    solo.hear(2, piece_response(2, position(2, 6), 100));
    solo.hear(2, matched(2, 4));
    let goes_on = FlowStatus::Snapshot { received: 100, total: BYTES as u64 };
    assert_eq!(flow(&solo), goes_on, "that is not enough: 5 is gone");
    solo.hear(2, matched(2, 5));
    assert_eq!((flow(&solo), solo.entries_sent_to(2)), (FlowStatus::Replicate, vec![vec![6, 7]]));
    solo.pieces.clear();
    solo.sent.clear();
    solo.time_out();
    assert_eq!((solo.pieces.clone(), sent_pieces(&mut solo)), (vec![], vec![]));
}

/// A leader that has sent all snapshot chunks to node 2, and has had no acknowledgement of them for a second.
fn leader_after_a_silence() -> SingleRaft {
    let mut solo = leader();
    solo.hear(2, rejected(2, 4, position(1, 1)));
    while !solo.pieces.is_empty() {
        solo.read_piece();
    }
    sent_pieces(&mut solo);
    for _ in 0..33 {
        solo.time_out();
        solo.hear(3, matched(2, 6));
    }
    solo
}

/// Unacknowledged snapshot chunks may just be slow. Instead of resending them, the leader asks for the follower's
/// offset with empty chunks.
#[test]
fn slow_pieces_do_not_go_again() {
    let mut solo = leader_after_a_silence();
    let sent = sent_pieces(&mut solo);
    assert!(!sent.is_empty() && sent.iter().all(|piece| *piece == (250, 0)), "{sent:?}");
    for next in [100, 200] {
        solo.hear(2, piece_response(2, position(2, 6), next));
    }
    assert_eq!(solo.pieces, []);
}

/// Case: failure. If snapshot chunks were dropped, the leader sends an empty chunk and resumes at the offset in the
/// follower's response; that offset is 0 if the follower has restarted.
#[test]
fn lost_pieces_go_again() {
    for (answered, next_offset) in [(0, 0), (0, 100), (200, 0)] {
        let mut solo = leader_after_a_silence();
        solo.hear(2, piece_response(2, position(2, 6), answered));
        assert_eq!(solo.pieces, [], "nothing is known to be lost");
        let mut answer = piece_response(2, position(2, 6), next_offset);
        if let engine::raft::Body::SnapshotResponse { round, .. } = &mut answer.body {
            *round = 1;
        }
        solo.hear(2, answer);
        assert_eq!(solo.pieces, [(2, 6, next_offset, 100)]);
    }
}

/// Case: failure. If a newer snapshot has replaced the one being sent, the transfer restarts with the newer one.
#[test]
fn a_snapshot_that_is_gone_is_replaced_by_the_newest() {
    let mut solo = leader();
    solo.hear(2, rejected(2, 4, position(1, 1)));
    solo.propose();
    solo.hear(3, matched(2, 7));
    solo.snapshot(BYTES);
    let (follower, index, offset, _) = solo.pieces.remove(0);
    assert_eq!(index, 6);
    let mut out = Vec::new();
    let (node, last) = (NodeId(follower), LogIndex(index));
    solo.raft.on_snapshot_read(node, last, offset, bytes::Bytes::new(), solo.now, &mut out);
    solo.hear(2, matched(2, 1));
    assert_eq!(solo.pieces.first(), Some(&(2, 7, 0, 100)));
}

/// Case: sending a snapshot. The number of chunks in flight is limited.
#[test]
fn pieces_are_sent_ahead_of_the_answers_within_the_window() {
    let mut settings = settings(1, 3, 1);
    settings.limits.inflight_bytes_max = 150;
    let mut solo = SingleRaft::leader(settings, 3);
    for index in 1..=2 {
        solo.hear(3, matched(1, index));
        solo.snapshot(1_000);
        solo.propose();
    }
    solo.sent.clear();
    solo.hear(2, rejected(1, 0, position(0, 0)));
    let sent = |solo: &mut SingleRaft| {
        while !solo.pieces.is_empty() {
            solo.read_piece();
        }
        sent_pieces(solo)
    };
    assert_eq!(sent(&mut solo), [(0, 100), (100, 100)]);
    solo.hear(2, piece_response(1, position(1, 2), 100));
    assert_eq!(sent(&mut solo), [(200, 100)]);
}

/// Case: request by a follower. A follower with a damaged log requests a snapshot that covers all it ever acknowledged,
/// and neither campaigns nor accepts entries until the snapshot arrives.
#[test]
fn a_member_with_a_damaged_log_asks_for_a_snapshot() {
    let mut solo = follower(&[1, 1, 2, 2]);
    solo.raft.request_snapshot();
    let sent = solo.ask(2, append(2, position(2, 4), 4, records(5, &[2])));
    assert_eq!((sent, solo.log().len()), (vec![(2, wants_snapshot(2, 4))], 4));
    for _ in 0..3 {
        solo.wait(300);
        assert_eq!(solo.raft.role(), RoleName::Follower);
    }
    let answer = solo.ask(3, vote_request(3, position(2, 3)));
    assert_eq!(answer, [(3, vote_response(3, false))], "it still vouches for four entries");
    solo.hear(2, piece(3, &snapshot_at(3, 2), 0, 250));
    assert_eq!(solo.installed, [], "too old");
    solo.hear(2, piece(3, &snapshot(), 0, 250));
    assert_eq!((solo.installed.len(), solo.commit()), (1, 4));
}

/// When a follower asks for a snapshot, the leader has a new one made if its current one is too old, and sends it even
/// though the leader's log still has the entries.
#[test]
fn a_leader_serves_a_follower_that_asks_for_a_snapshot() {
    let mut solo = SingleRaft::replicating(3, 2, &[1, 1]);
    solo.hear(2, wants_snapshot(2, 3));
    assert_eq!((solo.wanted.clone(), flow(&solo)), (vec![3], FlowStatus::Replicate));
    solo.snapshot(BYTES);
    solo.hear(2, wants_snapshot(2, 3));
    assert!(matches!(flow(&solo), FlowStatus::Snapshot { received: 0, .. }));
    assert_eq!(solo.matched()[0], (2, 0), "the match index is reset");
    // A repeated request does not restart the transfer.
    solo.read_piece();
    solo.hear(2, piece_response(2, position(2, 3), 100));
    solo.hear(2, wants_snapshot(2, 3));
    assert!(matches!(flow(&solo), FlowStatus::Snapshot { received: 100, .. }));
}

/// Acknowledgements from before a follower's log was damaged are void, even if they arrive late.
#[test]
fn a_late_match_from_before_the_damage_counts_for_nothing() {
    let mut solo = SingleRaft::replicating(3, 2, &[1, 1]);
    solo.snapshot(BYTES);
    solo.hear(2, wants_snapshot(2, 3));
    assert_eq!(solo.matched()[0], (2, 0));
    solo.hear(2, matched(2, 3));
    assert_eq!(solo.matched()[0], (2, 0), "sent before the damage");
    assert!(matches!(flow(&solo), FlowStatus::Snapshot { .. }));
    solo.hear(2, matched_in_round(2, 3, 1));
    assert_eq!(solo.matched()[0], (2, 3), "sent after the snapshot was offered");
    assert_eq!(flow(&solo), FlowStatus::Replicate);
}

/// A returning follower answers appends from an earlier term with the current term. The leader must not mistake that
/// for a rejection of its own append, which would cost a snapshot.
#[test]
fn a_refusal_of_an_older_terms_append_says_nothing_of_the_log() {
    let mut solo = SingleRaft::replicating(3, 2, &[1, 1]);
    solo.snapshot(BYTES);
    for _ in 0..3 {
        solo.hear(2, stale_term(2));
        assert_eq!(flow(&solo), FlowStatus::Replicate);
    }
}

/// Once a follower has acknowledged entries up to a snapshot's base, late snapshot chunks must not reset its log: the
/// leader relies on the acknowledgement.
#[test]
fn a_snapshot_does_not_take_back_what_was_matched_in_this_term() {
    let mut solo = follower(&[1, 1]);
    let sent = solo.ask(2, append(2, position(1, 2), 2, records(3, &[2])));
    assert_eq!(sent, [(2, matched(2, 3))]);
    solo.hear(2, piece(2, &snapshot_at(4, 2), 0, 250));
    assert_eq!((solo.installed.clone(), solo.log().len()), (vec![], 3), "the base is at 2");
    solo.hear(2, piece(2, &snapshot_at(9, 8), 0, 250));
    assert_eq!(solo.installed.len(), 1, "this one is about entries that it lacks");
}

/// §7 in a group: a member that was unreachable while the log was purged gets the snapshot, then the remaining entries,
/// and participates again.
#[test]
fn a_member_that_was_away_catches_up_by_a_snapshot() {
    for away in [2, 3] {
        let mut group = Group::new(3).with_manual_timers().led_by(1);
        let others: Vec<u64> = (1..=3).filter(|node| *node != away).collect();
        for _ in 0..20 {
            group.propose(1);
            group.settle_among(&others);
        }
        for _ in 0..3 {
            group.time_out(1);
            group.settle_among(&others);
            for node in &others {
                group.snapshot(*node, 1_000);
            }
            group.propose(1);
            group.settle_among(&others);
        }
        assert!(group.member(1).raft.base().index > LogIndex(20));
        // The snapshot chunks that the member missed are resent after an election timeout.
        for _ in 0..15 {
            group.time_out(1);
            group.settle();
        }
        let (base, last) = (group.member(away).raft.base(), group.member(1).raft.last_index());
        assert!(base.index > LogIndex(20));
        assert_eq!(group.member(away).raft.last_index(), last);
        group.elect(away);
        group.propose(away);
        group.settle();
        assert_eq!(group.member(away).raft.commit_index(), group.member(away).raft.last_index());
    }
}

/// Case: snapshot in flight while leadership changes, in a group; the follower also crashes.
#[test]
fn a_snapshot_arrives_through_changes_of_leadership_and_crashes() {
    let mut group = Group::new(3).with_manual_timers().led_by(1);
    for _ in 0..20 {
        group.propose(1);
        group.settle_among(&[1, 2]);
    }
    for _ in 0..2 {
        group.propose(1);
        group.settle_among(&[1, 2]);
        group.time_out(1);
        group.settle_among(&[1, 2]);
        group.snapshot(1, 1_000);
        group.snapshot(2, 1_000);
    }
    group.time_out(1);
    // Some snapshot chunks arrive, and then member 2 becomes leader.
    for _ in 0..8 {
        group.deliver(0);
        for node in 1..=3 {
            group.flush(node, 9);
        }
    }
    assert_eq!(group.member(3).raft.base(), position(0, 0), "not yet whole");
    group.now = group.now + engine::time::Micros::from_millis(150);
    group.crash(1, 9);
    group.crash(3, 9);
    group.network.clear();
    group.elect_among(2, &[1, 2]);
    for _ in 0..30 {
        group.time_out(2);
        group.settle();
    }
    let raft = |group: &Group, node: usize| {
        let raft = &group.members[node - 1].raft;
        (raft.last_index(), raft.commit_index())
    };
    assert_eq!(raft(&group, 3), raft(&group, 2));
}

/// Probing for a matching entry stops at the snapshot's base: earlier entries are committed, so they match.
#[test]
fn a_refusal_never_leads_before_the_base() {
    let mut solo = follower(&[]);
    hear_all(&mut solo, &snapshot());
    let sent = solo.ask(2, append(2, position(2, 9), 4, Vec::new()));
    assert_eq!(sent, [(2, lost(2, 9, position(1, 2)))]);
    // An append that starts before the base is treated as starting at the base.
    let sent = solo.ask(2, append(2, position(0, 0), 4, records(1, &[1, 1, 2])));
    assert_eq!((sent, solo.log()), (vec![(2, matched(2, 3))], vec![2]));
}
