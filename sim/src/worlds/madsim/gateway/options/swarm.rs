//! Swarm testing: each run omits some options, uses others nearly always, and gets its own few of them wrong.

use crate::support::streams::{MILLION, Stream};
use serde_json::Value;

pub(super) struct Swarm {
    seed: u64,
    pub(super) stream: Stream,
    /// Whether the entry that is being drawn may have invalid values.
    is_sloppy: bool,
}

impl Swarm {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, stream: Stream::new(seed, "options"), is_sloppy: false }
    }

    /// Begins a call or an entry. Most have only valid values, or hardly any message would be stored.
    pub(super) fn begin(&mut self) {
        self.is_sloppy = self.stream.one_in(3);
    }

    /// Whether to use a feature this time.
    pub(super) fn uses(&mut self, feature: &str) -> bool {
        let percent = Stream::new(self.seed, feature).pick(&[0, 15, 50, 95]);
        self.stream.chance(percent * (MILLION / 100))
    }

    /// Whether to get a feature wrong this time.
    pub(super) fn errs(&mut self, feature: &str) -> bool {
        self.is_sloppy && Stream::of(self.seed, feature, 1).one_in(2) && self.stream.one_in(4)
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.stream.below(choices.len())].clone()
    }

    /// One of the `usual` values, or sometimes of the `wrong` ones. The model decides which are valid.
    pub(super) fn value<T: Clone>(&mut self, feature: &str, usual: &[T], wrong: &[T]) -> T {
        let choices = if !wrong.is_empty() && self.errs(feature) { wrong } else { usual };
        self.pick(choices)
    }

    /// Like [`value`](Self::value), or null if the option is not used this time.
    pub(super) fn option<T>(&mut self, feature: &str, usual: &[T], wrong: &[T]) -> Value
    where
        T: Clone + Into<Value>,
    {
        if self.uses(feature) { self.value(feature, usual, wrong).into() } else { Value::Null }
    }
}
