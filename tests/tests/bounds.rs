//! Every limit of the engine is either lowered in some simulated runs, or listed here with the reason why it is not.

use std::collections::BTreeSet;
use std::path::Path;

/// The limits that no simulated run lowers, each with the reason.
const FIXED: &[(&str, &str)] = &[
    (
        "the range of a format or a protocol: another value would be another format",
        "ANSWER_BODIES_BYTES_MAX ATTEMPTS_MAX COUNTER_MAX EARLIER_TERMS_MAX ENTRY_BYTES_MAX EPOCH_MAX EXPONENT_MAX FRAME_BYTES_MAX FRAME_HEAD_BYTES_MAX \
         IDENTITY_BYTES_MAX LEVEL_MAX MESSAGE_BYTES_MAX MILLIS_MAX OUTLINE_TERMS_MAX POSITION_MAX PROTOCOL_MAX SECTION_BYTES_MAX STAMP_MAX TERM_MAX \
         VALUE_BYTES_MAX VARINT_BYTES_MAX VARINT_BYTE_MAX WALL_MILLIS_MAX",
    ),
    (
        "the size or range of one request, which is refused before it enters the log",
        "BACKUP_RECORDS_MAX BLOCK_BYTES_MAX COMMANDS_PER_BLOCK_MAX DELAY_MILLIS_MAX HEADERS_MAX HEADER_BYTES_MAX \
         KEY_BYTES_MAX LEASE_MILLIS_MAX MESSAGES_PER_RECEIVE_MAX MESSAGES_PER_SEND_MAX NAME_BYTES_MAX \
         OPERATION_HEADERS_BYTES_MAX OPERATION_HEADERS_MAX ORDERED_NAME_BYTES_MAX ORDER_WINDOW_MILLIS_MAX PATTERNS_MAX \
         PEER_ADDRESS_BYTES_MAX QUEUE_LABELS_BYTES_MAX RETENTION_MILLIS_MAX USER_NAME_BYTES_MAX \
         CONDITIONS_MAX FILTER_BYTES_MAX HASHES_MAX SUBJECT_BYTES_MAX TOPIC_NAME_BYTES_MAX REASON_BYTES_MAX \
         FAILURES_PER_READ_MAX DATE_AHEAD_MILLIS_MAX SCHEDULE_MESSAGE_BYTES_MAX JOB_NOTE_BYTES_MAX JOBS_PER_READ_MAX \
         WORKER_NAME_BYTES_MAX TENANT_BYTES_MAX RATE_PERIOD_MILLIS_MAX",
    ),
    (
        "the suite `schedules` reaches it at its real value",
        "SCHEDULES_MAX SCHEDULES_PER_BATCH_MAX SKIPPED_COUNT_MAX SENT_RANGES_MAX RETRY_MILLIS_MAX UNCOUNTED_GAPS_MAX \
         CALENDAR_WORK_TARGET",
    ),
    (
        "the suite `operations` reaches it at its real value",
        "ATTEMPTS_STORED_MAX LATEST_ATTEMPTS_MAX",
    ),
    (
        "the suite `defined_parts` reaches it at its real value",
        "DEFINED_PARTS_MAX PARTS_PER_REQUEST_MAX",
    ),
    (
        "the suite `snapshot_deferral` reaches it at its real value",
        "DEFERRAL_MILLIS_MAX DEFERRED_LOG_BYTES_MAX",
    ),
    (
        "a setting that scenarios lower in their table `engine`",
        "BODY_BYTES_MAX WAITING_REQUESTS_MAX",
    ),
    (
        "no simulated actor comes near it: backups, users, definitions files, snapshots held in memory, the list of receivers, megabytes of cached replies",
        "HOLDS_EXAMINED_MAX BACKUP_READS_MAX USERS_MAX SUBJECTS_MAX SNAPSHOT_BYTES_MAX DEFINITIONS_REMEMBERED_MAX SHORT_RECEIVE_MAX",
    ),
    (
        "it tunes a cache, a report or a check, and no answer depends on it",
        "AHEAD_BYTES_MAX NEARLY_FULL_LISTED_MAX CURSORS_MAX ENTRIES_CHECKED_MAX PREFETCH_MAX ROUNDS_MAX SLOTS_KEPT_MAX \
         UNITS_PER_ITEM_MAX LISTED_MESSAGES_MAX LOSSES_PER_CAUSE_MAX COPIED_RECORD_BYTES_MAX QUEUES_IN_STATUS_MAX \
         DEPENDENTS_LISTED_MAX OVERDUE_EXAMINED_MAX OVERDUE_LISTED_MAX FACTS_MAX COPIED_BYTES_MAX WAITING_BLOCK_BYTES_MAX",
    ),
    (
        "it follows from the weights of the state; seeds lower the bound at which it applies",
        "REASON_BYTES_WHEN_FULL_MAX",
    ),
    (
        "a factor of a bound that is lowered",
        "CREDIT_SLICES_MAX LAG_SNAPSHOT_INTERVALS_MAX UNPAGED_PAGES_MAX",
    ),
    (
        "a duration or tolerance of timekeeping and timeouts, which no amount of work or state runs into",
        "ANSWER_MAX ASK_AGAIN_MAX CANDIDATE_WAIT_MAX ERROR_PPB_MAX LATENCY_MAX MEMBER_AGE_MAX PAUSE_MAX REFERENCE_AGE_MAX REFUSED_PAUSE_MAX \
         READING_JITTER_MAX ROUND_TRIP_MAX SHORTFALL_MAX TIMEOUT_DOUBLINGS_MAX OUTAGE_GRACE_MILLIS_MAX \
         POSTPONEMENT_MILLIS_MAX TURN_INTERVAL_MAX",
    ),
];

fn sources_below(folder: &Path, text: &mut String) {
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("readable").path();
        if path.is_dir() {
            sources_below(&path, text);
        } else {
            text.push_str(&std::fs::read_to_string(&path).expect("a source file"));
        }
    }
}

#[test]
fn a_bound_of_the_engine_is_lowered_by_seeds_or_has_a_reason_not_to_be() {
    let engine = Path::new(env!("CARGO_MANIFEST_DIR")).join("../engine/src");
    let mut tables = std::fs::read_to_string(engine.join("limits/bounds.rs")).expect("the table");
    sources_below(&engine.join("limits/bounds"), &mut tables);
    let is_default_of_a_row = |name: &str| {
        let mut paths = tables.split("::").skip(1);
        paths.any(|rest| rest.strip_prefix(name).is_some_and(|it| it.starts_with([',', ';', ' '])))
    };
    let mut text = String::new();
    sources_below(&engine, &mut text);
    sources_below(&engine.join("../queues/src"), &mut text);
    let constants: BTreeSet<&str> = text
        .split("const ")
        .filter_map(|rest| rest.split_once(':').map(|(name, _)| name))
        .filter(|name| name.chars().all(|c| c.is_ascii_uppercase() || c == '_'))
        .filter(|name| name.ends_with("_MAX") || name.ends_with("_TARGET"))
        .filter(|name| !is_default_of_a_row(name))
        .collect();
    let fixed: BTreeSet<&str> =
        FIXED.iter().flat_map(|(_, names)| names.split_whitespace()).collect();
    let unexplained: Vec<_> = constants.difference(&fixed).collect();
    assert!(unexplained.is_empty(), "declare these in `engine::limits::bounds`: {unexplained:?}");
    let stale: Vec<_> = fixed.difference(&constants).collect();
    assert!(stale.is_empty(), "these are gone, or lowered by now: {stale:?}");
}
