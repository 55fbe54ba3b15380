//! A client's request as a line of a tape describes it. Next: `workload`, which draws these and turns them into requests.

use super::ask::ClientOperation;
use super::task::{Task, TaskAction};
use super::topic_task::TopicTask;

/// A request that does not depend on the results of a particular run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RequestSpec {
    /// A request of the first release, or a change of session.
    Basic(ClientOperation),
    Queue(Task),
    Topic(TopicTask),
}

impl RequestSpec {
    pub(crate) fn is_read(&self) -> bool {
        use ClientOperation::{Browse, Get, List};
        match self {
            Self::Basic(it) => matches!(it, Get { .. } | Browse { .. } | List),
            Self::Queue(it) => it.verb == TaskAction::Describe,
            Self::Topic(it) => it.is_read(),
        }
    }
}
