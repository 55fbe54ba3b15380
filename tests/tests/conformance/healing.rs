//! Members whose disks have damaged acknowledged entries (Alagappan et al., "Protocol-Aware Recovery for
//! Consensus-Based Storage", FAST 2018): they still honour their votes and acknowledgements, and their logs are
//! repaired.

use engine::ids::{LogIndex, Term};
use engine::raft::{AppendOutcome, Body, LogPosition, RoleName};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use tests::group::{Group, settings};
use tests::messages::{append, lost, outcome_of, position, pre_vote_request, vote_request};
use tests::messages::{matched, rejected, vote_response};
use tests::raft_disk::{RaftDisk, records};
use tests::single_raft::SingleRaft;

/// A member whose log of four entries is damaged from `first` on.
fn damaged(first: u64) -> SingleRaft {
    let mut disk = RaftDisk::with_log(3, &[1, 1, 2, 2]);
    disk.rot(LogIndex(first));
    SingleRaft::on_disk(settings(1, 3, 1), disk)
}

#[test]
fn a_member_whose_disk_lost_entries_judges_candidates_by_the_log_that_it_had() {
    let mut solo = damaged(2);
    for last in [position(1, 1), position(2, 3), position(1, 9)] {
        let answer = solo.ask(2, vote_request(4, last));
        assert_eq!(answer, [(2, vote_response(4, false))], "{last:?} ends before it");
    }
    let answer = solo.ask(2, vote_request(4, position(2, 4)));
    assert_eq!(answer, [(2, vote_response(4, true))]);
}

#[test]
fn a_member_whose_disk_lost_entries_does_not_stand_until_it_has_them_back() {
    let mut solo = damaged(2);
    for _ in 0..3 {
        solo.wait(300);
        assert_eq!(solo.raft.role(), RoleName::Follower);
    }
    solo.hear(2, append(3, position(1, 1), 1, records(2, &[1, 2])));
    assert!(solo.raft.is_healing(), "one is still missing");
    solo.wait(300);
    assert_eq!(solo.raft.role(), RoleName::Follower);
    solo.hear(2, append(3, position(2, 3), 3, records(4, &[2])));
    assert!(!solo.raft.is_healing());
    solo.wait(300);
    assert_eq!(solo.raft.role(), RoleName::PreCandidate);
}

#[test]
fn a_tail_that_was_never_committed_is_forgotten_with_the_first_entry_of_a_later_term() {
    let mut solo = damaged(3);
    solo.hear(2, append(4, position(1, 2), 2, records(3, &[4])));
    assert!(!solo.raft.is_healing(), "an entry of term 4 ends later than any of term 2");
    assert_eq!(solo.raft.vouched(), LogPosition::default());
}

#[test]
fn a_crash_in_the_middle_of_the_healing_forgets_nothing() {
    let mut solo = damaged(2);
    solo.hear(2, append(3, position(1, 1), 1, records(2, &[1])));
    let again = SingleRaft::on_disk(settings(1, 3, 1), solo.disk);
    assert_eq!(again.raft.last_index(), LogIndex(2));
    assert_eq!(again.raft.vouched(), position(2, 4));
}

#[test]
fn a_damaged_member_says_that_it_has_lost_what_it_matched() {
    let mut solo = damaged(2);
    let sent = solo.ask(2, append(3, position(2, 4), 4, Vec::new()));
    let outcome = AppendOutcome::Lost { previous_index: LogIndex(4), hint: position(1, 1) };
    assert_eq!(outcome_of(&sent[0].1), Some(outcome));
}

#[test]
fn a_leader_sends_again_what_a_follower_had_matched_in_its_term_and_lost() {
    let mut solo = SingleRaft::replicating(3, 2, &[1, 1]);
    let commit = solo.commit();
    assert_eq!(commit, 3);
    solo.hear(2, lost(2, 3, position(1, 1)));
    assert_eq!(solo.matched()[0], (2, 1), "it has the first entry only");
    assert_eq!(solo.commit(), commit, "what is committed stays so");
    solo.hear(2, matched(2, 3));
    assert_eq!(solo.matched()[0], (2, 1), "an answer from before its disk was damaged");
}

#[test]
fn an_idle_group_heals_a_member_by_heartbeats_alone() {
    let mut group = Group::new(3).led_by(1);
    for _ in 0..4 {
        group.propose(1);
    }
    group.settle();
    let whole = group.log(1);
    assert_eq!(group.log(2), whole);
    for first in 1..=whole.len() as u64 {
        group.rot(2, first);
        assert!(group.member(2).raft.is_healing());
        group.run_among(&[1, 2, 3], 60);
        assert_eq!((group.leader(), group.log(2)), (Some(1), whole.clone()), "from {first} on");
        assert!(!group.member(2).raft.is_healing());
    }
}

/// Entries committed only on a crashed leader and a damaged member would be lost if that member forgot that it had
/// acknowledged them.
#[test]
fn what_was_committed_by_the_word_of_a_damaged_member_is_not_lost_with_the_leader() {
    let mut group = Group::new(3).led_by(1);
    group.drop_packets_of(3);
    for _ in 0..3 {
        group.propose(1);
        group.settle_among(&[1, 2]);
    }
    assert_eq!(group.member(1).raft.commit_index(), LogIndex(4));
    group.rot(2, 2);
    group.kill(1, 0);
    group.run_among(&[2, 3], 2_000);
    assert_eq!(group.leader(), None, "neither may lead without what was committed");
    group.restart(1);
    group.run_among(&[1, 2, 3], 2_000);
    let leader = group.leader().expect("all three are up");
    assert_eq!(group.log(leader)[..4], [1, 1, 1, 1]);
}

/// A three-member group after a random sequence of steps drawn from `seed`.
fn history(seed: u64) -> Group {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut group = Group::new(3);
    for _ in 0..rng.random_range(20..160) {
        step(&mut group, &mut rng);
    }
    group
}

fn step(group: &mut Group, rng: &mut Xoshiro256PlusPlus) {
    let node = rng.random_range(1..=3);
    match rng.random_range(0..20) {
        0 => group.time_out(node),
        1..=3 => {
            if let Some(leader) = group.leader() {
                group.propose(leader);
            }
        }
        4..=8 => group.flush(node, 1),
        9 => group.drop_packets_of(node),
        10 => group.crash(node, 1),
        _ if group.network.is_empty() => group.turn(node),
        _ => group.deliver(rng.random_range(0..group.network.len())),
    }
}

/// For any history, any damaged member and entry, and any later steps: no committed entry is lost (checked after every
/// step), and the group makes progress once all three members are up.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn damage_anywhere_on_one_member_loses_nothing_committed_and_heals() {
    let mut healed = 0;
    for seed in 0..400 {
        let lasts: Vec<u64> =
            history(seed).members.iter().map(|member| member.disk.last_index().0).collect();
        for (node, last) in (1..).zip(lasts) {
            for first in 1..=last {
                let mut group = history(seed);
                group.rot(node, first);
                healed += u64::from(group.member(node).raft.is_healing());
                let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed << 16 | node << 8 | first);
                for _ in 0..rng.random_range(0..60) {
                    step(&mut group, &mut rng);
                }
                group.run_among(&[1, 2, 3], 3_000);
                let case = format!("seed {seed}, member {node} from entry {first} on");
                let leader = group.leader().unwrap_or_else(|| panic!("no leader: {case}"));
                group.propose(leader);
                group.run_among(&[1, 2, 3], 500);
                let leader = group.leader().unwrap_or_else(|| panic!("no leader: {case}"));
                assert_eq!(group.log(node), group.log(leader), "{case}");
                assert!(!group.member(node).raft.is_healing(), "{case}");
            }
        }
    }
    assert!(healed > 300, "{healed} cases are too few to mean anything");
}

#[test]
fn a_damaged_member_promises_no_vote_to_one_that_lacks_what_it_lost() {
    let mut solo = damaged(1);
    let sent = solo.ask(2, pre_vote_request(5, position(1, 2)));
    assert_eq!(sent[0].1.term, Term(3), "refused, in its own term");
}

/// Long enough for the leader to broadcast how far each member has acknowledged.
const VOUCHED_BROADCAST_MS: u64 = 1_100;

/// A group led by member 1, in which `node` is down and its disk is rolled back by `entries` entries.
fn group_with_older_disk(node: u64, entries: usize) -> Group {
    let mut group = Group::new(3).led_by(1);
    group.propose(1);
    group.settle();
    let older = group.member(node).disk.clone();
    for _ in 0..entries {
        group.propose(1);
    }
    group.run_among(&[1, 2, 3], VOUCHED_BROADCAST_MS);
    group.kill(node, usize::MAX);
    group.member(node).disk = older;
    group
}

/// Leadership is handed to `successor`, while member 2 is down.
fn hand_over(group: &mut Group, successor: u64) {
    let leader = group.leader().expect("somebody leads");
    group.transfer(leader, Some(successor)).expect("a transfer begins");
    group.settle_among(&[1, 3]);
    assert_eq!(group.leader(), Some(successor));
}

/// For each member, the entry that it lacks although, according to a leader, it once acknowledged it.
fn older_than(group: &Group) -> Vec<Option<LogIndex>> {
    group.members.iter().map(|member| member.older_than.map(|matched| matched.index)).collect()
}

/// A directory restored from an older copy lacks entries that its node has acknowledged.
#[test]
fn a_member_on_an_older_copy_of_its_directory_is_told_so_by_the_leader_that_counted_on_it() {
    let mut group = group_with_older_disk(2, 3);
    let last = group.member(1).raft.last_index();
    group.restart(2);
    group.run_among(&[1, 2, 3], 300);
    assert_eq!(older_than(&group), [None, Some(last), None]);
}

#[test]
fn an_older_copy_is_found_out_by_later_leaders_too() {
    for successors in [&[3][..], &[3, 1]] {
        let mut group = group_with_older_disk(2, 3);
        let last = group.member(1).raft.last_index();
        successors.iter().for_each(|successor| hand_over(&mut group, *successor));
        group.restart(2);
        group.run_among(&[1, 2, 3], 300);
        assert_eq!(older_than(&group), [None, Some(last), None], "led by {successors:?}");
    }
}

#[test]
fn a_leader_that_comes_back_on_an_older_copy_is_found_out() {
    let mut group = group_with_older_disk(1, 3);
    let last = group.member(2).raft.last_index();
    group.run_among(&[2, 3], 500);
    group.restart(1);
    group.run_among(&[1, 2, 3], 300);
    assert_eq!(older_than(&group), [Some(last), None, None]);
}

/// The leader has purged the entries that the copy lacks, so it would send a snapshot.
#[test]
fn an_older_copy_is_found_out_before_it_gets_a_snapshot() {
    let mut group = group_with_older_disk(2, 3);
    let last = group.member(1).raft.last_index();
    for _ in 0..2 {
        group.propose(1);
        group.run_among(&[1, 3], 30);
        [1, 3].iter().for_each(|node| group.snapshot(*node, 50));
    }
    hand_over(&mut group, 3);
    assert!(group.member(3).raft.base().index > last);
    group.restart(2);
    group.run_among(&[1, 2, 3], 300);
    assert_eq!(older_than(&group), [None, Some(last), None]);
}

#[test]
fn a_restart_a_late_answer_or_known_damage_is_not_taken_for_an_older_copy() {
    let mut group = group_with_older_disk(2, 0);
    group.restart(2);
    group.run_among(&[1, 2, 3], 100);
    // Delayed rejections from before the follower had the entries.
    for _ in 0..3 {
        group.say(2, 1, rejected(1, 1, position(0, 0)));
        group.run_among(&[1, 2, 3], 30);
    }
    group.propose(1);
    group.settle();
    group.kill(2, usize::MAX);
    let last = group.member(2).disk.last_index();
    group.member(2).disk.rot(last);
    group.restart(2);
    group.run_among(&[1, 2, 3], 200);
    assert_eq!(older_than(&group), [None; 3]);
    assert_eq!(group.log(2), group.log(1));
}

/// A later leader may replace uncommitted entries, so a member may rightly lack them.
#[test]
fn members_are_told_only_of_committed_entries_that_each_has() {
    let mut solo = SingleRaft::replicating(5, 2, &[1, 1]);
    solo.propose();
    solo.hear(2, matched(2, 4));
    for _ in 0..VOUCHED_BROADCAST_MS / 10 {
        (2..=5).for_each(|node| solo.hear(node, matched(2, 1)));
        solo.wait(10);
    }
    let told = solo.take_sent().into_iter().find_map(|(_, message)| match message.body {
        Body::Vouched { by } => Some(by),
        _ => None,
    });
    let told: Vec<(u64, LogPosition)> =
        told.expect("everybody is told").into_iter().map(|(node, last)| (node.0, last)).collect();
    assert_eq!(told, [1, 2, 3, 4, 5].map(|node| (node, position(2, 3))));
}

/// A snapshot leaves a damaged member's log shorter than it once was; another leader sends the rest.
#[test]
fn a_member_that_gets_a_snapshot_while_the_leader_changes_is_not_taken_for_an_older_copy() {
    let mut group = Group::new(3).led_by(1);
    for _ in 0..2 {
        (0..6).for_each(|_| group.propose(1));
        group.settle();
        (1..=3).for_each(|node| group.snapshot(node, 50));
    }
    group.run_among(&[1, 2, 3], VOUCHED_BROADCAST_MS);
    let last = group.member(2).raft.last_index();
    group.member(2).raft.request_snapshot();
    while group.member(2).raft.last_index() == last {
        if group.network.is_empty() {
            group.time_out(1);
        }
        group.deliver(0);
    }
    group.flush(2, usize::MAX);
    group.drop_packets_of(2);
    hand_over(&mut group, 3);
    assert!(group.member(2).raft.last_index() < last);
    group.run_among(&[1, 2, 3], 500);
    assert_eq!(older_than(&group), [None; 3]);
    assert_eq!(group.member(2).raft.last_index(), group.member(3).raft.last_index());
}

/// Members lag, crash, lead, drop uncommitted tails, install snapshots and are repaired. No data directory is rolled
/// back, so no member may be mistaken for an older copy and kept from catching up.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn whatever_happens_nobody_on_the_newest_directory_is_taken_for_an_older_copy() {
    for seed in 0..200 {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut group = Group::new(3);
        for _ in 0..4 {
            (0..80).for_each(|_| step(&mut group, &mut rng));
            let node = rng.random_range(1..=3);
            match rng.random_range(0..3) {
                0 => group.snapshot(node, 150),
                1 => {
                    let last = group.member(node).disk.last_index().0;
                    let base = group.member(node).raft.base().index.0;
                    if base < last {
                        group.rot(node, rng.random_range(base + 1..=last));
                    }
                }
                _ => group.kill(node, 1),
            }
            let others: Vec<u64> = (1..=3).filter(|other| *other != node).collect();
            group.run_among(&others, 400);
            if group.member(node).is_down {
                group.restart(node);
            }
            // After slow writes, a member may wait for a candidate that has lost.
            let waits = [1, 2, 3].map(|it| group.member(it).raft.disk_allowance().as_millis() / 2);
            group.run_among(&[1, 2, 3], waits.into_iter().fold(0, u64::max) + VOUCHED_BROADCAST_MS);
            assert_eq!(older_than(&group), [None; 3], "seed {seed}");
            let ends = [1, 2, 3].map(|node| group.member(node).raft.last_index());
            assert_eq!(ends, [ends[0]; 3], "seed {seed}");
        }
    }
}
