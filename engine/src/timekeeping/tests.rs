//! Members with drifting clocks on a bad network: cluster time contains true time if fewer than half of them lie.

use super::*;
use proptest::prelude::*;
use rand::RngExt;

/// 2026-01-01.
const START: u64 = 1_767_225_600_000_000;
const WALL_ERROR: u64 = 20_000;

/// A member and the clocks of its machine.
struct Machine {
    keeper: Timekeeper,
    /// The drift of its steady clock.
    drift_ppm: i64,
    monotonic: u64,
    wall_ahead: i64,
}

impl Machine {
    fn now(&self, passed: u64) -> Now {
        Now {
            monotonic: Micros(self.monotonic + self.measured(passed)),
            wall: Micros((START + passed).wrapping_add_signed(self.wall_ahead)),
            wall_error: Micros(WALL_ERROR),
        }
    }

    fn measured(&self, passed: u64) -> u64 {
        let off = i64::try_from(passed).unwrap_or(0) * self.drift_ppm / 1_000_000;
        passed.wrapping_add_signed(off)
    }
}

/// Simulates `steps` steps. Returns the mean error of the claims in microseconds, and their number.
fn run(seed: u64, members: u64, steps: usize) -> (u64, u64) {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let liars = rng.random_range(0..=(members - 1) / 2);
    let voters: Vec<NodeId> = (1..=members).map(NodeId).collect();
    let mut machines: Vec<Machine> = voters
        .iter()
        .map(|node| Machine {
            keeper: Timekeeper::new(*node, rng.next_u64()),
            drift_ppm: rng.random_range(-199..200),
            monotonic: rng.random_range(0..1 << 40),
            wall_ahead: rng.random_range(-19_000..19_000),
        })
        .collect();
    let (mut passed, mut under_way) = (0, Vec::<(u64, NodeId, NodeId, TimeMessage)>::new());
    let (mut widths, mut claims) = (0, 0);
    let ways: Vec<u64> = (0..members * members).map(|_| rng.random_range(100..30_000)).collect();
    for _ in 0..steps {
        passed += rng.random_range(0..20_000);
        if rng.random_range(0..200) == 0 {
            // A gross error of up to an hour, or a subtle one of up to 60 ms.
            let most = [3_600_000_000, 60_000][rng.random_range(0..2)];
            for liar in &mut machines[..usize::try_from(liars).expect("few")] {
                liar.wall_ahead = rng.random_range(-most..most);
            }
        }
        let at = |node: NodeId| usize::try_from(node.0 - 1).expect("few");
        let (due, later): (Vec<_>, Vec<_>) =
            under_way.into_iter().partition(|(at, ..)| *at <= passed);
        under_way = later;
        for (_, from, to, message) in due {
            let machine = &mut machines[at(to)];
            let now = machine.now(passed);
            machine.keeper.on_message(now, from, &message);
        }
        for machine in &mut machines {
            let now = machine.now(passed);
            machine.keeper.note_steady(now, now.monotonic);
            machine.keeper.on_turn(now, &voters);
            let from = machine.keeper.node;
            for effect in machine.keeper.take_effects() {
                let TimeEffect::Send { to, message } = effect else { panic!("{effect:?}") };
                if rng.random_range(0..20) > 0 {
                    let way = ways[at(from) * voters.len() + at(to)];
                    let late = if rng.random_range(0..10) == 0 { 300_000 } else { way };
                    let arrives = passed + way + rng.random_range(0..late);
                    under_way.push((arrives, from, to, message));
                }
            }
            if let Some(time) = machine.keeper.cluster_time(now) {
                let truth = Micros(START + passed);
                assert!(time.claim.allows(truth), "{truth} is not in {time:?}, seed {seed}");
                (widths, claims) = (widths + time.claim.error().0, claims + 1);
            }
        }
    }
    (widths / claims.max(1), claims)
}

proptest! {
    // A million steps.
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]
    #[test]
    fn true_time_is_in_what_members_agree_on_if_fewer_than_half_lie(seed: u64, pairs in 0_u64..3) {
        run(seed, 2 * pairs + 1, 10_000);
    }
}

#[test]
fn members_agree_nearly_always_and_to_a_few_milliseconds() {
    let (error, claims) = run(7, 3, 5_000);
    assert!(error < 40_000 && claims > 14_800, "{error} us, {claims} claims");
}

#[test]
fn an_answer_to_an_earlier_question_is_not_believed() {
    let mut keeper = Timekeeper::new(NodeId(1), 1);
    let voters = [NodeId(1), NodeId(2), NodeId(3)];
    let at = |millis| {
        let monotonic = Micros::from_millis(millis);
        Now { monotonic, wall: Micros(START) + monotonic, wall_error: Micros(WALL_ERROR) }
    };
    let mut ask = |now: Now| {
        keeper.note_steady(now, now.monotonic);
        keeper.on_turn(now, &voters);
        let asked = keeper.take_effects().into_iter().find_map(|effect| match effect {
            TimeEffect::Send { to: NodeId(2), message: TimeMessage::Question { id } } => Some(id),
            _ => None,
        });
        (asked, keeper.cluster_time(now).is_some())
    };
    let (first, _) = ask(at(0));
    let (second, _) = ask(at(60));
    let other = Timekeeper::new(NodeId(2), 2).report(at(0));
    let answer = |id: Option<u64>| TimeMessage::Answer { id: id.expect("it asked"), report: other };
    keeper.on_message(at(61), NodeId(2), &answer(first));
    keeper.on_turn(at(61), &voters);
    assert_eq!(keeper.cluster_time(at(61)), None);
    keeper.on_message(at(62), NodeId(2), &answer(second));
    keeper.on_turn(at(62), &voters);
    assert!(keeper.cluster_time(at(62)).is_some());
}
