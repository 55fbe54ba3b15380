//! The feedback of a search: which inputs reached which features, and which input to mutate next.

use crate::checkers::outcome::Outcome;
use crate::support::streams::Stream;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The rarest of this many random features decides which input is mutated.
const TOURNAMENT_SIZE: usize = 24;

/// Keeps one input for each feature, so the number of features bounds its size.
pub(crate) struct Feedback<I> {
    indices: BTreeMap<u64, usize>,
    features: Vec<Feature<I>>,
}

struct Feature<I> {
    /// The input that reached it with the fewest events.
    input: Arc<I>,
    events: u64,
    /// How often it was reached or picked. Counting picks keeps a fluke from taking all the time.
    uses: u64,
}

impl<I> Feedback<I> {
    pub(crate) const fn new() -> Self {
        Self { indices: BTreeMap::new(), features: Vec::new() }
    }

    /// Returns whether the run reached a new feature.
    pub(crate) fn record(&mut self, input: &Arc<I>, outcome: &Outcome) -> bool {
        let (known, events) = (self.features.len(), outcome.counts.events);
        for feature in outcome.coverage.features() {
            let index = *self.indices.entry(feature).or_insert_with(|| {
                self.features.push(Feature { input: input.clone(), events, uses: 0 });
                self.features.len() - 1
            });
            let feature = &mut self.features[index];
            feature.uses += 1;
            if events < feature.events {
                (feature.input, feature.events) = (input.clone(), events);
            }
        }
        self.features.len() > known
    }

    /// An input that reached a rare feature.
    pub(crate) fn pick(&mut self, stream: &mut Stream) -> Option<&I> {
        let count = Some(self.features.len()).filter(|count| *count > 0)?;
        let rarest = (0..TOURNAMENT_SIZE)
            .map(|_| stream.below(count))
            .min_by_key(|at| self.features[*at].uses)?;
        self.features[rarest].uses += 1;
        Some(&self.features[rarest].input)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::coverage::State;
    use crate::checkers::outcome::Verdict;

    #[test]
    fn the_shortest_input_with_a_rare_feature_is_picked() {
        let (mut feedback, stream) = (Feedback::new(), &mut Stream::new(1, "test"));
        assert_eq!(feedback.pick(stream), None);
        let mut record = |name, states, events| {
            let mut outcome = Outcome::from_verdict(0, Verdict::Ok);
            outcome.counts.events = events;
            State::all().take(states).for_each(|it| outcome.coverage.add(it));
            feedback.record(&Arc::new(name), &outcome)
        };
        assert_eq!((0..50).filter(|_| record("common", 1, 1)).count(), 1);
        assert_eq!([record("rare and long", 2, 9), record("rare", 2, 5)], [true, false]);
        assert!((0..10).all(|_| feedback.pick(stream) == Some(&"rare")));
        assert!((0..100).any(|_| feedback.pick(stream) == Some(&"common")));
    }
}
