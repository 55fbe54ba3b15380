//! No node stores or applies an entry above the feature level that its build supports.
//!
//! An older build would stop at such an entry, which would break a rolling upgrade. An operation may be
//! stored at any level: if the agreed level is too low for it, every build replies that it cannot decode it, which the
//! reference model checks.

use super::{Rule, Violation};
use engine::access::ResolvedAccessChange;
use engine::agreement::{
    Agreement, LEVEL_MIN, LEVEL_PAGE_CHECKSUMS, LEVEL_TIMELINE, LEVEL_USER_ACCOUNTS,
    LEVEL_WITH_TIME_EXCHANGE,
};
use engine::ids::NodeId;
use engine::record::Record;
use engine::timekeeping::{StampBound, TimeChange};

/// The lowest feature level at which a build can apply this record.
#[must_use]
pub fn required_level(record: &Record) -> u16 {
    let of_form = if record.is_paged() { LEVEL_PAGE_CHECKSUMS } else { LEVEL_MIN };
    of_form.max(level_needed_by_payload(record))
}

fn level_needed_by_payload(record: &Record) -> u16 {
    let bound = StampBound::read(record.kind(), record.index(), record.payload());
    if !matches!(bound, Ok(None)) {
        return LEVEL_WITH_TIME_EXCHANGE;
    }
    if !matches!(ResolvedAccessChange::read(record.kind(), record.payload()), Ok(None)) {
        return LEVEL_USER_ACCOUNTS;
    }
    if !matches!(TimeChange::read(record.kind(), record.payload()), Ok(None)) {
        return LEVEL_TIMELINE;
    }
    match Agreement::read(record.kind(), record.payload()) {
        Ok(agreement) => agreement.map_or(LEVEL_MIN, |agreement| agreement.level),
        Err(_) => u16::MAX,
    }
}

/// Checks a record that is written by a node whose highest supported feature level is `spoken`.
///
/// # Errors
/// [`Rule::EqualState`].
pub fn check_stored(
    at_us: u64,
    (node, spoken): (NodeId, u16),
    record: &Record,
) -> Result<(), Violation> {
    let needed = required_level(record);
    check(at_us, node, spoken, needed, || format!("stores entry {}", record.index()))
}

/// Checks that a node's build supports the agreed feature `level` that the node has applied.
///
/// # Errors
/// [`Rule::EqualState`].
pub fn check_applied(
    at_us: u64,
    (node, spoken): (NodeId, u16),
    level: u16,
) -> Result<(), Violation> {
    check(at_us, node, spoken, level, || "goes by an agreement".to_owned())
}

fn check(
    at_us: u64,
    node: NodeId,
    spoken: u16,
    needed: u16,
    what: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if needed <= spoken {
        return Ok(());
    }
    let what = what();
    let explanation = format!("node {node} speaks level {spoken} and {what} of level {needed}");
    Err(Violation::new(Rule::EqualState, at_us, explanation))
}
