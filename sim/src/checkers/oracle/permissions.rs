//! A request needs each permission that docs/guide/security.md and topics.md name for it, and no other.
//!
//! Asks a node's permission check about the requests of a history. Next: `lockstep::queues::users` for revocations.

use super::queues::REORDER_PREFIX;
use super::{Rule, Violation};
use crate::history::History;
use crate::history::request::Request;
use crate::trace::format;
use engine::access::Right::{self, Browse, Manage, Receive, Send};
use engine::access::{Rights, User, topic_pattern};
use engine::state_machine::StateMachine;
use queues::{
    Action, Command, Inquiry, Query, Queues, SubscriptionsOf, Target, TopicAction, TopicInquiry,
};

/// Permissions do not depend on the state, so the last requests of a run are a fair sample.
const REQUESTS_MAX: usize = 32;
const RIGHTS: [Right; 4] = [Send, Receive, Browse, Manage];

#[derive(Clone, PartialEq, Debug)]
enum Permission {
    On(Right, Target),
    Observe,
}

/// A request needs one permission of each list.
type Needs = Vec<Vec<Permission>>;

fn on_queue(right: Right, name: &str) -> Permission {
    Permission::On(right, Target::Queue(name.trim_start_matches(REORDER_PREFIX).to_owned()))
}

fn on_topic(right: Right, name: &str) -> Permission {
    Permission::On(right, Target::Topic(name.to_owned()))
}

fn all(permissions: impl IntoIterator<Item = Permission>) -> Needs {
    permissions.into_iter().map(|it| vec![it]).collect()
}

fn observe_or(permissions: impl IntoIterator<Item = Permission>) -> Needs {
    vec![permissions.into_iter().chain([Permission::Observe]).collect()]
}

fn manage<'a>(queue: &'a String, others: impl IntoIterator<Item = &'a String>) -> Needs {
    let mut needs = all(others.into_iter().chain([queue]).map(|it| on_queue(Manage, it)));
    if needs.iter().any(|it| *it != [on_queue(Manage, queue)]) {
        needs.push(read(queue));
    }
    needs
}

/// Messages that are routed to another queue can be read there.
fn read(queue: &str) -> Vec<Permission> {
    vec![on_queue(Receive, queue), on_queue(Browse, queue)]
}

fn needs(request: &Request) -> Needs {
    match request {
        Request::Command(it) => match it {
            Command::Send { messages } => all(messages.iter().map(|it| on_queue(Send, &it.to))),
            Command::Receive { queue, .. }
            | Command::Acknowledge { queue, .. }
            | Command::Nack { queue, .. }
            | Command::Extend { queue, .. } => all([on_queue(Receive, queue)]),
            Command::Delete { queue, .. } | Command::Purge { queue } => manage(queue, None),
            Command::Configure { queue, retention } => manage(queue, &retention.dead_letter),
        },
        Request::Operation(it) => match &it.action {
            Action::Send(_) => all([on_queue(Send, &it.queue)]),
            Action::Receive { .. }
            | Action::Settle(_)
            | Action::Nack { .. }
            | Action::Reject { .. }
            | Action::Touch => all([on_queue(Receive, &it.queue)]),
            Action::Create(new) | Action::Update(new) => {
                manage(&it.queue, new.retention.dead_letter.iter().chain(&new.expired_to))
            }
            Action::StartRedrive { to, .. }
            | Action::RedriveMessage { to, .. }
            | Action::RedriveAt { to, .. } => {
                let to_their_sources = to.is_none().then(|| read(&it.queue));
                manage(&it.queue, to).into_iter().chain(to_their_sources).collect()
            }
            _ => manage(&it.queue, None),
        },
        Request::Transaction(it) => {
            let puts = it.put.iter().map(|put| match put.publish {
                Some(_) => on_topic(Send, &put.message.to),
                None => on_queue(Send, &put.message.to),
            });
            all(it.settle.iter().map(|(queue, ..)| on_queue(Receive, queue)).chain(puts))
        }
        Request::Topic(it) => match &it.action {
            TopicAction::Subscribe { settings, .. } | TopicAction::Change { settings, .. } => {
                let fallback = settings.fallback.iter().map(|it| on_queue(Manage, it));
                all(fallback.chain([
                    on_topic(Receive, &it.topic),
                    Permission::On(Manage, settings.target.clone()),
                ]))
            }
            TopicAction::Unsubscribe { target, .. } => {
                vec![vec![on_topic(Manage, &it.topic), Permission::On(Manage, target.clone())]]
            }
            TopicAction::Seek { queue, .. } => {
                all([on_topic(Receive, &it.topic), on_queue(Manage, queue)])
            }
            _ => all([on_topic(Manage, &it.topic)]),
        },
        Request::Query(Query::Get { queue, .. } | Query::Browse { queue, .. }) => {
            all([on_queue(Browse, queue)])
        }
        Request::Inquiry(Inquiry::Describe { queue }) => {
            observe_or(RIGHTS.map(|it| on_queue(it, queue)))
        }
        Request::Inquiry(Inquiry::Topics(it)) => needs_to_read(it),
        Request::Query(_) | Request::Inquiry(_) => observe_or([]),
    }
}

fn needs_to_read(inquiry: &TopicInquiry) -> Needs {
    match inquiry {
        TopicInquiry::Describe { topic } => observe_or(RIGHTS.map(|it| on_topic(it, topic))),
        TopicInquiry::Subscriptions { of: SubscriptionsOf::Topic(topic), .. } => {
            observe_or([Receive, Manage].map(|it| on_topic(it, topic)))
        }
        TopicInquiry::Subscriptions { of: SubscriptionsOf::Target(it), .. } => {
            observe_or([Permission::On(Manage, it.clone())])
        }
        TopicInquiry::Filters { topic, .. } => all([on_topic(Send, topic)]),
        TopicInquiry::Browse { topic, .. } => all([on_topic(Browse, topic)]),
        _ => observe_or([]),
    }
}

fn rights_of<'a>(permissions: impl IntoIterator<Item = &'a Permission>) -> Rights {
    let mut rights = Rights::default();
    for permission in permissions {
        let Permission::On(right, target) = permission else {
            rights.observe = true;
            continue;
        };
        let patterns = match right {
            Send => &mut rights.send,
            Receive => &mut rights.receive,
            Browse => &mut rights.browse,
            _ => &mut rights.manage,
        };
        patterns.push(match target {
            Target::Topic(name) => topic_pattern(name),
            queue => queue.name().to_owned(),
        });
    }
    rights
}

/// Every permission on the queues and topics with these names.
fn related(needs: &Needs) -> Vec<Permission> {
    let mut found = vec![Permission::Observe];
    for permission in needs.iter().flatten() {
        if let Permission::On(_, target) = permission
            && !found.contains(permission)
        {
            found.extend(
                RIGHTS
                    .into_iter()
                    .flat_map(|it| [on_queue(it, target.name()), on_topic(it, target.name())]),
            );
        }
    }
    found
}

/// Gives `user` just enough permissions for each request, and then all but one that it needs.
pub(crate) fn check(history: &History, mut user: User) -> Result<(), Violation> {
    for (number, operation) in history.operations.iter().rev().take(REQUESTS_MAX).enumerate() {
        let mut request = operation.action.request().clone();
        request.change_messages(|it| (it.from, it.body) = (user.name.clone(), Vec::new()));
        let (needs, bytes) = (needs(&request), request.encode());
        let Some(withheld) = needs.get(number % needs.len().max(1)) else { continue };
        let enough = rights_of(needs.iter().map(|any| &any[number % any.len()]));
        let too_few = rights_of(related(&needs).iter().filter(|it| !withheld.contains(it)));
        let permits = if request.is_read() { Queues::permits_query } else { Queues::permits };
        for (rights, is_enough) in [(enough, true), (too_few, false)] {
            user.rights = rights;
            let what = match permits(&user, &bytes) {
                Ok(()) if !is_enough => format!("is allowed without {withheld:?}"),
                Err(denied) if is_enough => format!("is denied despite its permissions: {denied}"),
                _ => continue,
            };
            let what = format!("`{}` {what}", format::request(&request));
            return Err(Violation::new(Rule::Linearizability, operation.invoked_us, what));
        }
    }
    Ok(())
}
