//! Fails when the protocol gains an operation or an option that no workload uses.

use crate::scenario::Scenario;
use crate::scenario::dense::{self, Focus};
use crate::trace::Trace;
use crate::worlds::lockstep::run_traced;
use std::collections::BTreeSet;

const ENUMS: &str = "Action Settlement Precondition Inquiry TopicAction TopicInquiry SubscriptionsOf Target SeekTo Condition";
const STRUCTS: &str = "Operation CallOptions SendOptions QueueSettings Retention TopicOperation TopicSettings \
                       SubscriptionSettings Transaction Put FilterChoice";

const JOBS: &str = "../../tests/tests/queue_model/jobs.rs";
const TENANTS: &str = "../../tests/tests/queue_model/tenants.rs";

/// What the generator omits, with the file that uses it and the text by which it does.
const ELSEWHERE: &[(&str, &str, &str)] = &[
    ("DescribeInDetail", "checkers/oracle/nothing_lost.rs", "Inquiry::DescribeInDetail"),
    ("Leases", "checkers/oracle/queues/audit.rs", "Inquiry::Leases"),
    ("Failures", "checkers/oracle/queues/audit.rs", "Inquiry::Failures"),
    ("Details", "checkers/oracle/queues/audit.rs", "Inquiry::Details"),
    ("Flow", "checkers/oracle/queues/audit.rs", "Inquiry::Flow"),
    ("Routing", "checkers/oracle/queues/audit.rs", "Inquiry::Routing"),
    ("Dropped", "checkers/oracle/queues/dropped.rs", "Inquiry::Dropped "),
    ("DroppedStatus", "checkers/oracle/queues/dropped.rs", "Inquiry::DroppedStatus"),
    ("is_body_unreadable", "../../tests/tests/queue_model/topics.rs", "is_body_unreadable"),
    ("Defer", "../../tests/tests/queue_model/operations.rs", "Settlement::Defer"),
    ("ReceiveAs", JOBS, "Action::ReceiveAs"),
    ("Note", JOBS, "Action::Note"),
    ("Cancel", JOBS, "Action::Cancel"),
    ("track", JOBS, ".track"),
    ("results", JOBS, ".results"),
    ("keep_finished_millis", JOBS, ".keep_finished_millis"),
    ("Snooze", TENANTS, "Settlement::Snooze"),
    ("LimitTenant", TENANTS, "Action::LimitTenant"),
    ("EndSnooze", TENANTS, "Action::EndSnooze"),
    ("concurrency", TENANTS, ".concurrency ="),
    ("rate", TENANTS, ".rate ="),
    ("tenant_concurrency", TENANTS, ".tenant_concurrency ="),
    ("tenant_rate", TENANTS, ".tenant_rate ="),
    ("Tenants", "checkers/oracle/queues/tenants.rs", "Inquiry::Tenants"),
    ("HeldBack", "checkers/oracle/queues/tenants.rs", "Inquiry::HeldBack"),
    ("Job", "checkers/oracle/queues/jobs.rs", "Inquiry::Job "),
    ("Jobs", "checkers/oracle/queues/jobs.rs", "Inquiry::Jobs"),
    ("Cancellations", "checkers/oracle/queues/jobs.rs", "Inquiry::Cancellations"),
    ("CompletedJobs", "checkers/oracle/queues/jobs.rs", "Inquiry::CompletedJobs"),
    ("EvictedJobs", "worlds/madsim/gateway/tour/jobs.rs", ".evicted_jobs()"),
    ("Losses", "worlds/madsim/gateway/tour/library.rs", ".losses()"),
    ("Overdue", "worlds/madsim/gateway/tour/library.rs", ".overdue_limits()"),
    ("Definitions", "workloads/contract/native.rs", "definitions::"),
    ("DefinedParts", "workloads/contract/native.rs", "apply_at_start("),
    ("BlockedSchedules", "worlds/madsim/gateway/tour/http.txt", "GET /console/state"),
    ("Schedule", "workloads/contract/schedules.rs", "Action::Schedule"),
    ("Schedules", "worlds/madsim/gateway/tour/library.rs", ".schedules()"),
    ("Order", "worlds/madsim/gateway/tour/library.rs", ".order()"),
    ("consent", "worlds/lockstep/queues/fence.rs", "Consent::UpTo"),
    ("attributes", "worlds/madsim/gateway/tour/sns.txt", "SetTopicAttributes"),
];

/// The variants or fields of a type in the protocol's source.
fn members<'a>(source: &'a str, kind: &str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let (_, rest) = source.split_once(&format!("pub {kind} {name} {{")).expect(name);
    let lines = rest.lines().take_while(|it| *it != "}").filter_map(|it| it.strip_prefix("    "));
    lines
        .filter_map(|it| it.trim_start_matches("pub ").split(is_separator).next())
        .filter(|it| !it.is_empty())
}

fn is_separator(it: char) -> bool {
    !it.is_alphanumeric() && it != '_'
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn dense_workloads_use_every_variant_and_vary_every_field() {
    let mut printed = BTreeSet::new();
    for seed in dense::SEEDS.take(400).filter(|it| Focus::of(*it) == Focus::Topics) {
        let history = run_traced(&Scenario::from_seed(seed), Trace::hash_only()).history;
        for mut request in history.operations.iter().map(|it| it.action.request().clone()) {
            request.change_messages(|it| it.body.clear());
            printed.insert(format!("{request:?}"));
        }
    }
    let words = BTreeSet::from_iter(printed.iter().flat_map(|it| it.split(is_separator)));
    let varies = |name: &str, field: &str| {
        let (name, field) = (format!("{name} {{"), format!(" {field}: "));
        let mut values = printed.iter().filter_map(|it| {
            it.split_once(&name)?.1.split_once(&field)?.1.split([',', '}']).next()
        });
        values.next().is_some_and(|first| values.any(|it| it != first))
    };
    let files = std::fs::read_dir("../engine/queues/src/protocol").expect("a folder").flatten();
    let source = String::from_iter(files.flat_map(|it| std::fs::read_to_string(it.path())));
    let mut unused = BTreeSet::new();
    for name in ENUMS.split_whitespace() {
        unused.extend(members(&source, "enum", name).filter(|it| !words.contains(it)));
    }
    for name in STRUCTS.split_whitespace() {
        // The first byte of a message is that of its id, which is always 0.
        unused.extend(
            members(&source, "struct", name).filter(|it| *it != "message" && !varies(name, it)),
        );
    }
    assert_eq!(unused, ELSEWHERE.iter().map(|it| it.0).collect(), "give the new ones a generator");
    for (name, file, text) in ELSEWHERE {
        assert!(
            std::fs::read_to_string(format!("src/{file}")).expect(file).contains(text),
            "{file} lacks {name}"
        );
    }
}
