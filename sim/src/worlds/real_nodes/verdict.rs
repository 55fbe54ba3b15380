//! The final checks that the madsim and real-process runners share. Next: `crate::oracle` for the rules.

use crate::checkers::oracle::model::{Effect, Model};
use crate::checkers::oracle::queues::REORDER_PREFIX;
use crate::checkers::oracle::replay::blocks;
use crate::checkers::oracle::{Rule, Violation};
use crate::history::CommittedEntry;
use engine::record::EntryKind;
use engine::state_machine::CommandContext;
use queues::{Query, Reply};

/// The page size for listing queues and for browsing one queue. Must equal the page size of the `nothing_lost` oracle.
const PAGE_MAX: u32 = 4_096;
/// Lists all queues.
pub(crate) const LIST_ALL_QUEUES: Query = Query::List { after: None, max: PAGE_MAX };

/// A node's replies to [`LIST_ALL_QUEUES`] and to its [`browse_queries`].
pub(crate) type QueueContentReplies = Vec<(Query, Reply)>;

/// The queries that browse each queue in the reply to [`LIST_ALL_QUEUES`], and each reorder buffer that may contain
/// messages.
pub(crate) fn browse_queries(listed: &Reply) -> Vec<Query> {
    let Reply::Queues(queues) = listed else { return Vec::new() };
    let names = queues.iter().map(|queue| queue.name.clone());
    let delaying = queues.iter().filter(|queue| queue.delayed > 0);
    let buffers = delaying.map(|queue| format!("{REORDER_PREFIX}{}", queue.name));
    names.chain(buffers).map(|queue| Query::Browse { queue, after: None, max: PAGE_MAX }).collect()
}

/// Answers a query from a node's recorded contents. A queue that the node did not list counts as empty.
pub(crate) fn look_up(contents: &QueueContentReplies, query: &Query) -> Reply {
    let known = contents.iter().find(|(asked, _)| asked == query);
    known.map_or(Reply::Browsed(Vec::new()), |(_, reply)| reply.clone())
}

/// Applies the next entry to the model. Returns the commands that take effect, or why the entry is malformed.
pub(crate) fn apply(model: &mut Model, entry: &CommittedEntry) -> Result<Vec<Effect>, String> {
    let CommittedEntry { index, term, stamp: log_time, kind, ref payload } = *entry;
    model.advance(entry);
    let mut effects = Vec::new();
    for block in blocks(if kind == EntryKind::Commands { payload } else { &[] }) {
        let malformed = || format!("entry {index} holds what is no block");
        let (start, _, block) = block.ok_or_else(malformed)?;
        let offset = u32::try_from(start).expect("payloads are bounded");
        let context = CommandContext { term, index, log_time, offset };
        let applied = model.apply_block(context, &block, &mut effects);
        applied.map_err(|why| format!("entry {index} holds: {why}"))?;
    }
    Ok(effects)
}

/// Adds the final `checks` to the result of a run. A safety violation takes precedence over a liveness violation.
pub(crate) fn final_verdict(
    result: Result<(), Violation>,
    checks: impl FnOnce() -> Result<(), Violation>,
) -> Result<(), Violation> {
    match result {
        Err(violation) if violation.rule != Rule::Progress => Err(violation),
        result => checks().and(result),
    }
}
