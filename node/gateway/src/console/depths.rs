//! The depth of queues, which is their number of messages, over the last hour.
//!
//! Only a queue whose depth has changed needs a history. If more of them change than there is room for, the others
//! lose their past, and get a history when somebody looks at them.

use super::census::QueueStatsSample;
use std::collections::{BTreeMap, VecDeque};

/// As long as the pause between samples while the console is not in use.
const STEP_MILLIS: u64 = 10_000;
const STEPS_MAX: usize = 360;
/// The maximum number of histories, 1.5 MB in all.
const HISTORIES_MAX: usize = 1_024;

struct History {
    /// The last depth in each step, oldest first. The last step is still in progress.
    depths: VecDeque<u32>,
    /// When it was last asked for; the history that has waited longest for that makes room for another.
    viewed_millis: Option<u64>,
}

#[derive(Default)]
pub(super) struct Depths {
    /// The time of the last sample, on a monotonic clock.
    at_millis: u64,
    /// For how many steps before the current one every queue without a history has had its current depth.
    steady_steps: usize,
    histories: BTreeMap<String, History>,
}

impl Depths {
    /// Records a sample. `moved` has the rows that changed since the last one, with the numbers of messages in and out.
    pub(super) fn record_sample(
        &mut self,
        census: &QueueStatsSample,
        moved: &[(usize, [u32; 2])],
        at_millis: u64,
    ) {
        self.advance(at_millis);
        let mut is_any_lost = false;
        for (at, [came, went]) in moved.iter().filter(|(_, [came, went])| came != went) {
            let row = &census.rows[*at];
            if self.histories.contains_key(census.name(row)) {
                continue;
            }
            if self.histories.len() == HISTORIES_MAX {
                is_any_lost = true;
                break;
            }
            let before = row.message_count().saturating_add(*went).saturating_sub(*came);
            self.histories.insert(census.name(row).to_owned(), self.steady_history(before));
        }
        if is_any_lost {
            self.steady_steps = 0;
        }
        self.histories.retain(|name, History { depths, .. }| {
            let Some(at) = census.find(name) else { return false };
            let depth = census.rows[at].message_count();
            *depths.back_mut().expect("a history has its current step") = depth;
            depths.len() < STEPS_MAX || depths.iter().any(|it| *it != depth)
        });
    }

    fn advance(&mut self, at_millis: u64) {
        let steps =
            STEPS_MAX.min((at_millis / STEP_MILLIS - self.at_millis / STEP_MILLIS) as usize);
        self.at_millis = at_millis;
        self.steady_steps = (self.steady_steps + steps).min(STEPS_MAX - 1);
        for History { depths, .. } in self.histories.values_mut() {
            let (last, len) = (depths[depths.len() - 1], STEPS_MAX.min(depths.len() + steps));
            depths.drain(..depths.len() + steps - len);
            depths.resize(len, last);
        }
    }

    fn steady_history(&self, depth: u32) -> History {
        let mut depths = VecDeque::with_capacity(STEPS_MAX);
        depths.resize(self.steady_steps + 1, depth);
        History { depths, viewed_millis: None }
    }

    /// The times and depths of a queue that had `depth` messages in the last sample, oldest first. `sampled_millis` is
    /// that sample's time on the clock of the result. Of a run of equal depths, only the ends are listed.
    pub(super) fn series(&mut self, name: &str, depth: u32, sampled_millis: u64) -> Vec<[u64; 2]> {
        if !self.histories.contains_key(name) {
            let history = self.steady_history(depth);
            self.make_room();
            self.histories.insert(name.to_owned(), history);
        }
        let history = self.histories.get_mut(name).expect("inserted above");
        history.viewed_millis = Some(self.at_millis);
        let (depths, last) = (&history.depths, history.depths.len() - 1);
        let is_end = |at: &usize| {
            *at == 0
                || *at == last
                || depths[at - 1] != depths[*at]
                || depths[at + 1] != depths[*at]
        };
        // A finished step is dated at its end.
        let age = |steps_ago: u64| match steps_ago {
            0 => 0,
            _ => self.at_millis % STEP_MILLIS + (steps_ago - 1) * STEP_MILLIS,
        };
        let point =
            |at| [sampled_millis.saturating_sub(age((last - at) as u64)), u64::from(depths[at])];
        (0..=last).filter(is_end).map(point).collect()
    }

    fn make_room(&mut self) {
        if self.histories.len() == HISTORIES_MAX {
            let unwanted = self.histories.iter().min_by_key(|(_, it)| it.viewed_millis);
            let name = unwanted.expect("there are histories").0.clone();
            self.histories.remove(&name);
            self.steady_steps = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records a sample of queues given as (name, depth before, depth now).
    fn record(depths: &mut Depths, second: u64, queues: &[(&str, u32, u32)]) {
        let (mut census, mut moved) = (QueueStatsSample::default(), Vec::new());
        for (at, (name, before, now)) in queues.iter().enumerate() {
            census.push(name, "").available = *now;
            moved.push((at, [*now, *before]));
        }
        depths.record_sample(&census, &moved, second * 1_000);
    }

    /// A series as (second, depth).
    fn series(depths: &mut Depths, name: &str, depth: u32) -> Vec<(u64, u64)> {
        let points = depths.series(name, depth, depths.at_millis);
        points.into_iter().map(|[millis, depth]| (millis / 1_000, depth)).collect()
    }

    #[test]
    fn a_queue_has_its_last_hour_though_nobody_looked() {
        let depths = &mut Depths::default();
        record(depths, 0, &[("a", 7, 7), ("idle", 3, 3)]);
        record(depths, 45, &[("a", 7, 20), ("idle", 3, 3)]);
        record(depths, 62, &[("a", 20, 5), ("idle", 3, 3)]);
        assert_eq!(series(depths, "a", 5), [(10, 7), (40, 7), (50, 20), (60, 20), (62, 5)]);
        assert_eq!(series(depths, "idle", 3), [(10, 3), (62, 3)]);
        record(depths, 9_005, &[("a", 5, 5)]);
        assert!(depths.histories.is_empty());
        assert_eq!(series(depths, "a", 5), [(5_420, 5), (9_005, 5)]);
    }

    #[test]
    fn beyond_the_bound_a_queue_has_no_false_past_and_gets_a_history_when_looked_at() {
        let depths = &mut Depths::default();
        let names = Vec::from_iter((0..2_000).map(|at| format!("{at:04}")));
        let all = |before, now| Vec::from_iter(names.iter().map(|it| (&**it, before, now)));
        record(depths, 15, &all(0, 1));
        assert_eq!(series(depths, "0000", 1), [(10, 0), (15, 1)]);
        assert_eq!(series(depths, "1999", 1), [(15, 1)]);
        record(depths, 25, &all(1, 2));
        assert_eq!(series(depths, "1999", 2), [(20, 1), (25, 2)]);
        assert_eq!(series(depths, "0000", 2), [(10, 0), (20, 1), (25, 2)]);
        assert_eq!(depths.histories.len(), HISTORIES_MAX);
    }
}
