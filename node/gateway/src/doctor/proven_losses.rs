//! The findings about acknowledged data that one member has, and the cluster lacks.

use super::Urgency::Now;
use super::{Examination, Finding};
use engine::wire::evidence::{DataLoss, Fact};
use server::shell::quoted;
use std::collections::BTreeSet;

impl Examination {
    /// The losses that any node reports.
    pub(super) fn proven_losses(&self) -> Vec<DataLoss> {
        let all = self.nodes.iter().flat_map(|it| &it.condition).flat_map(|it| &it.losses);
        BTreeSet::from_iter(all).into_iter().cloned().collect()
    }
}

pub(super) fn finding(loss: &DataLoss) -> Finding {
    let (kept, from) = match &loss.fact {
        Fact::Copy { folder, .. } => {
            ("that copy".to_owned(), quoted(folder.replace('`', "?")).to_string())
        }
        Fact::Conflict { node, .. } => {
            (format!("the data directory of node {node}"), "DIR".to_owned())
        }
        Fact::Bootstrapped | Fact::Restored { .. } => ("the old data".to_owned(), "DIR".to_owned()),
    };
    Now.new_finding(
        loss.what.clone(),
        format!(
            "keep {kept}. `posthasted recover-from-lost-quorum --from {from} --data NEWDIR --address HOST:PORT` makes a \
             separate cluster from it, which has the lost messages. Then run `posthaste doctor --dismiss-losses`"
        ),
    )
}
