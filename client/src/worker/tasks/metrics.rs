//! A worker's counters by task, in the text format of Prometheus.

use std::collections::BTreeMap;
use std::time::Duration;

const BUCKET_SECONDS: [f64; 8] = [0.001, 0.01, 0.1, 1.0, 10.0, 60.0, 600.0, f64::INFINITY];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Counted {
    Succeeded,
    Retried,
    Dead,
    Mismatched,
    Interrupted,
    Deferred,
    Cancelled,
    Snoozed,
}

const OUTCOMES: [&str; 8] = [
    "succeeded",
    "retried",
    "dead",
    "mismatched",
    "interrupted",
    "deferred",
    "cancelled",
    "snoozed",
];

#[derive(Clone, Default, Debug)]
pub(super) struct TaskMetrics {
    outcomes: [u64; OUTCOMES.len()],
    buckets: [u64; BUCKET_SECONDS.len()],
    seconds: f64,
    pub(super) running: usize,
    pub(super) is_throttled: bool,
}

impl TaskMetrics {
    pub(super) fn count(&mut self, outcome: Counted) {
        self.outcomes[outcome as usize] += 1;
    }

    pub(super) fn record(&mut self, took: Duration) {
        self.seconds += took.as_secs_f64();
        for (count, bound) in self.buckets.iter_mut().zip(BUCKET_SECONDS) {
            *count += u64::from(took.as_secs_f64() <= bound);
        }
    }
}

/// `processes` is the number of those that are ready, and `exits` that of those that have ended.
pub(super) fn render(tasks: &BTreeMap<&str, TaskMetrics>, processes: usize, exits: u64) -> String {
    let mut text = String::new();
    let mut family = |name: &str, kind: &str, help: &str, samples: Vec<String>| {
        let name = format!("posthaste_worker_{name}");
        text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        text.extend(samples.iter().map(|it| format!("{name}{it}\n")));
    };
    let each = |samples: &dyn Fn(&str, &TaskMetrics) -> Vec<String>| {
        let escape =
            |name: &str| name.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let label = |name| format!("task=\"{}\"", escape(name));
        Vec::from_iter(tasks.iter().flat_map(|(name, it)| samples(&label(name), it)))
    };
    let calls = each(&|task, it| {
        let all = OUTCOMES.iter().zip(it.outcomes);
        all.map(|(outcome, count)| format!("{{{task},outcome=\"{outcome}\"}} {count}")).collect()
    });
    family("calls_total", "counter", "Deliveries, by what became of them.", calls);
    let seconds = each(&|task, it| {
        let buckets = BUCKET_SECONDS.iter().zip(it.buckets).map(|(bound, count)| {
            format!("_bucket{{{task},le=\"{}\"}} {count}", bound.to_string().replace("inf", "+Inf"))
        });
        let count = it.buckets[BUCKET_SECONDS.len() - 1];
        let totals =
            [format!("_sum{{{task}}} {}", it.seconds), format!("_count{{{task}}} {count}")];
        buckets.chain(totals).collect()
    });
    family("attempt_seconds", "histogram", "How long attempts took.", seconds);
    let running = each(&|task, it| vec![format!("{{{task}}} {}", it.running)]);
    family("running_calls", "gauge", "Calls that run now.", running);
    let throttled = each(&|task, it| vec![format!("{{{task}}} {}", u8::from(it.is_throttled))]);
    family("throttled", "gauge", "Whether the task is throttled.", throttled);
    family("processes", "gauge", "Processes that are ready.", vec![format!(" {processes}")]);
    family(
        "process_exits_total",
        "counter",
        "Processes that have ended.",
        vec![format!(" {exits}")],
    );
    text
}
