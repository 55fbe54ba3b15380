//! Makes an application's change state what its caller has read, as the client library does.

use crate::history::request;
use crate::workloads::contract::broker::Request;
use engine::ids::{LogIndex, Position};
use queues::{Action, Consent, Outcome, Precondition, Reply, TopicAction};

/// The read that precedes a request, if a late copy of that could destroy messages.
pub(super) fn read_before(request: &Request) -> Option<Request> {
    match *request {
        Request::Queue(
            name,
            Action::Purge | Action::Delete | Action::Update(_) | Action::DiscardDropped(_),
        ) => Some(Request::Count(name)),
        Request::Topic(
            name,
            TopicAction::Delete
            | TopicAction::Update(_)
            | TopicAction::Change { .. }
            | TopicAction::Seek { purge: true, .. },
        ) => Some(Request::Replaying(name)),
        _ => None,
    }
}

/// Adds the answer to that read, which is from the log entry `at`.
pub(super) fn add_what_was_read(request: &mut request::Request, at: LogIndex, reply: &Reply) {
    // Nothing has the revision 0.
    let unchanged = Precondition::Revision(match Outcome::of(reply) {
        Some(Outcome::Described(it)) => it.revision,
        Some(Outcome::Topic(it)) => it.revision,
        _ => 0,
    });
    match request {
        request::Request::Operation(it) => match &mut it.action {
            Action::DiscardDropped(filter) => {
                filter.up_to = Some(Position { index: at, offset: u32::MAX });
            }
            Action::Purge => it.options.consent = Some(Consent::UpTo(at)),
            Action::Delete => {
                (it.precondition, it.options.consent) = (unchanged, Some(Consent::UpTo(at)));
            }
            _ => it.precondition = unchanged,
        },
        request::Request::Topic(it) => {
            (it.precondition, it.consent) = (unchanged, Some(Consent::UpTo(at)));
        }
        other => unreachable!("no read precedes {other:?}"),
    }
}
