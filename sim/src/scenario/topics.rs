//! Which scenarios use topics and transactions. Next: `workload::topics` for their requests.

use super::Scenario;
use crate::support::streams::Stream;
use core::ops::Range;

/// All of these seeds use topics, on the newest build.
pub(super) const TOPIC_SEEDS: Range<u64> = 2_000_000_000..3_000_000_000;

/// The bounds at which a publish, a subscription or a seek is refused.
pub(super) const TOPIC_CAPACITY_BOUNDS: [&str; 6] = [
    "COMMAND_WORK_MAX",
    "ENTRY_WORK_MAX",
    "SUBSCRIPTIONS_PER_TOPIC_MAX",
    "SUBSCRIPTIONS_PER_TARGET_MAX",
    "FILTERS_PER_TOPIC_MAX",
    "REPLAYS_MAX",
];

impl Scenario {
    /// Adds topics to two thirds of the scenarios whose clients use operations.
    pub(super) fn with_topics(mut self) -> Self {
        let (stream, mix) = (&mut Stream::new(self.seed, "topics"), &mut self.workload.mix);
        if !TOPIC_SEEDS.contains(&self.seed) && (mix.operations_percent() == 0 || stream.one_in(3))
        {
            return self;
        }
        mix.set_topics(true);
        // A replay or a shared body needs a history, so these runs spend most of their requests on operations.
        mix.set_operations_percent(mix.operations_percent().max(60));
        // With its real bound a replay ends in its first entry, before any publish can overtake it.
        if stream.one_in(2) && !self.has_only_restart_faults() {
            self.lower_bound_to("REPLAYED_PER_ENTRY_MAX", stream.between(1, 4));
            if stream.one_in(2) {
                self.lower_bound_to("REPLAY_BACKLOG_TARGET", stream.skewed(2, 60));
            }
        }
        self
    }
}
