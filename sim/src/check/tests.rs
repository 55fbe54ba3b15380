//! Tests that the states which the model checker deduplicates are equivalent, and that it reports why it ended.

use super::form::{DigestContext, IdPermutations, PermutationDigests};
use super::model::RaftGroupModel;
use super::state::State;
use super::*;
use engine::ids::NodeId;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::ops::Range;

const SMALL_BOUNDS: Bounds =
    Bounds { terms: 1, proposals: 1, unsynced: 1, ..Profile::Replication.bounds() };

#[test]
fn permuted_digest_equals_digest_of_permuted_value() {
    let renamings = IdPermutations::for_member_count(3);
    let frame = DigestContext::for_initial_state(&renamings);
    let followers = |names: [u64; 3]| {
        (NodeId(names[0]), vec![(NodeId(names[1]), "one"), (NodeId(names[2]), "other")])
    };
    let before = frame.digest(&followers([1, 2, 3]));
    for renaming in 0..renamings.len() {
        let names = [1, 2, 3]
            .map(|node| renamings.permuted_ids(node).nth(renaming).expect("as many names"));
        assert_eq!(
            before.under_permutation(renaming),
            frame.digest(&followers(names)).unpermuted_digest(),
            "{names:?}"
        );
    }
    let all: BTreeSet<u64> =
        (0..renamings.len()).map(|renaming| before.under_permutation(renaming)).collect();
    assert_eq!(all.len(), 6);
}

#[test]
fn initial_members_are_equal_up_to_node_ids() {
    let group = RaftGroupModel::new(SMALL_BOUNDS, false);
    let state = &group.init_states()[0];
    let [one, other] = [0, 1].map(|at| group.member_entry(state.members[at]).digests);
    let forms = |digests: PermutationDigests| {
        (0..6).map(|at| digests.under_permutation(at)).collect::<BTreeSet<_>>()
    };
    assert_eq!(forms(one), forms(other));
}

/// The ranges of `text` from each occurrence of `open` to the next `close`.
fn ranges_between(text: &str, open: &str, close: &str) -> Vec<Range<usize>> {
    let starts = text.match_indices(open).map(|(at, _)| at);
    starts.map(|at| at..at + text[at..].find(close).expect("closed")).collect()
}

#[test]
fn every_number_in_a_member_affects_its_digest() {
    let group = RaftGroupModel::new(Bounds { feuds: 1, ..SMALL_BOUNDS }, false);
    let state = group.init_states().remove(0);
    let raft = &group.member_entry(state.members[0]).member.raft;
    assert!(raft.is_leader());
    let text = format!("{raft:?}");
    let renamings = IdPermutations::for_member_count(3);
    let plain = |text: &str| {
        DigestContext::for_initial_state(&renamings).digest_text(text).unpermuted_digest()
    };
    // The random state affects no behaviour, and a record's bytes only repeat its fields.
    let mut left_out = ranges_between(&text, "Xoshiro256PlusPlus", "}");
    left_out.extend(ranges_between(&text, "bytes: b", "\" }"));
    // Latencies of microseconds change no timer.
    left_out.extend(ranges_between(&text, "DiskLatency", "]"));
    // These fields matter only if the membership changes.
    left_out.extend(ranges_between(&text, "version: ", ","));
    left_out.extend(ranges_between(&text, "catch_up: ", "}"));
    let (mut at, mut changed) = (0, 0);
    while let Some(start) = text[at..].find(|c: char| c.is_ascii_digit()).map(|start| start + at) {
        let digits = text[start..].find(|c: char| !c.is_ascii_digit()).expect("text goes on");
        at = start + digits;
        let is_in_name = text[..start].ends_with(|c: char| c.is_alphanumeric());
        if is_in_name || left_out.iter().any(|span| span.contains(&start)) {
            continue;
        }
        let number: u64 = text[start..at].parse().expect("digits");
        let other = format!("{}{}{}", &text[..start], number ^ 1, &text[at..]);
        assert_ne!(plain(&text), plain(&other), "...{}", &text[start.saturating_sub(60)..at]);
        changed += 1;
    }
    assert!(changed > 40, "only {changed} numbers in {text}");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn members_with_equal_canonical_forms_behave_alike() {
    let aliases = audit_state_deduplication(SMALL_BOUNDS);
    assert!(aliases > 100, "only {aliases} members were taken for others");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn members_with_equal_canonical_forms_behave_alike_under_membership_changes() {
    let bounds = Bounds { members: 2, changes: 2, proposals: 0, unsynced: 0, ..SMALL_BOUNDS };
    let aliases = audit_state_deduplication(bounds);
    assert!(aliases > 100, "only {aliases} members were taken for others");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn node_ids_do_not_affect_behaviour_when_a_leader_is_removed() {
    let pairs = audit_symmetry_reduction(Bounds {
        changes: 1,
        proposals: 0,
        crashes: 0,
        unsynced: 0,
        ..SMALL_BOUNDS
    });
    assert!(pairs > 1000, "only {pairs} steps were compared");
}

/// All fields of a state except its fingerprint, as text.
fn text_without_fingerprint(state: &State) -> String {
    let mut state = state.clone();
    state.fingerprint = 0;
    format!("{state:?}")
}

#[test]
fn a_check_says_why_it_ended() {
    let small = Bounds { members: 2, proposals: 0, ..SMALL_BOUNDS };
    let limits = Limits { threads: 1, ..Limits::default() };
    let ends = |limits| {
        let Report { end, depth, states, .. } = run(small, limits, |_| {});
        (end, depth, states)
    };
    let (end, depth, states) = ends(limits);
    assert_eq!(end, End::Exhausted);
    assert_eq!(ends(Limits { depth: Some(depth), ..limits }), (End::Exhausted, depth, states));
    let (end, cut, fewer) = ends(Limits { depth: Some(depth - 1), ..limits });
    assert_eq!((end, cut), (End::Depth, depth - 1));
    assert!(fewer < states);
    let (end, ..) = ends(Limits { depth: Some(depth - 1), threads: 2, ..limits });
    assert_eq!(end, End::AboutDepth, "nobody knows whether all were visited");
}

#[test]
fn states_with_equal_fingerprints_have_equal_successors() {
    let group = RaftGroupModel::new(Bounds { proposals: 0, ..SMALL_BOUNDS }, false);
    let mut waiting = VecDeque::from(group.init_states());
    let mut seen = HashSet::new();
    let mut futures: HashMap<u64, BTreeSet<u64>> = HashMap::new();
    let mut merged = 0;
    while let Some(state) = waiting.pop_front() {
        if seen.len() > 60_000 {
            break;
        }
        let nexts = group.next_states(&state);
        let future = nexts.iter().map(|next| next.fingerprint).collect();
        match futures.get(&state.fingerprint) {
            Some(known) => {
                assert_eq!(*known, future, "{state:?}");
                merged += 1;
            }
            None => drop(futures.insert(state.fingerprint, future)),
        }
        waiting
            .extend(nexts.into_iter().filter(|next| seen.insert(text_without_fingerprint(next))));
    }
    assert!(merged > 10_000, "only {merged} states were taken for others");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn two_members_stay_safe_after_any_torn_write_or_corruption() {
    let bounds = Bounds { members: 2, terms: 2, crashes: 0, proposals: 0, ..SMALL_BOUNDS };
    let [intact, corrupt] = [0, 1].map(|corruptions| {
        run_within(
            bounds,
            RecoveryBounds { corruptions, ends_at_election: false },
            Limits::default(),
            |_| {},
        )
    });
    assert_eq!((corrupt.end, &corrupt.violations[..]), (End::Exhausted, &[][..]));
    assert!(corrupt.states > 2 * intact.states, "{corrupt:?}");
}
