//! What the reference model stores of a job. Next: `jobs`.

use engine::ids::Position;
use engine::limits::usage::weight;
use queues::AttemptOutcome;
use std::sync::Arc;

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Attempt {
    pub(super) number: u32,
    pub(super) outcome: Option<AttemptOutcome>,
    pub(super) worker: Option<Arc<str>>,
    pub(super) error: Option<Arc<str>>,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Job {
    pub(super) home: String,
    pub(super) key: Option<Arc<str>>,
    pub(super) task: Option<String>,
    pub(super) attempts: Vec<Attempt>,
    pub(super) progress: Option<Arc<str>>,
    pub(super) result_omitted: Option<Arc<str>>,
    /// The position and length of its result.
    pub(super) result: Option<(Position, u32)>,
    pub(super) cancelled_by: Option<Position>,
}

impl Job {
    pub(super) fn new(home: &str, key: Option<&str>, task: Option<&str>) -> Box<Self> {
        let task = task.filter(|_| key.is_some()).map(String::from);
        Box::new(Self { home: home.into(), key: key.map(Arc::from), task, ..Self::default() })
    }

    pub(super) fn bytes(&self) -> u64 {
        let texts = self.attempts.iter().flat_map(|it| [&it.worker, &it.error]);
        let texts = texts.chain([&self.key, &self.progress, &self.result_omitted]).flatten();
        weight::JOB_BYTES
            + self.key.iter().len() as u64 * weight::JOB_KEY_BYTES
            + self.attempts.iter().skip(1).len() as u64 * weight::ATTEMPT_BYTES
            + texts.map(|it| weight::JOB_TEXT_OVERHEAD_BYTES + it.len() as u64).sum::<u64>()
    }
}
