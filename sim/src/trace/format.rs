//! Formats messages, requests and events briefly enough for a trace line.
//!
//! Owns only the wording. Never shows message bodies. Next: [`step`](super::step) for the steps that carry these texts.

use super::operations;
use super::step::{NodeEventKind, Topic, TraceEventKind};
use crate::history::{Action, Outcome};
use crate::request::Request;
use crate::scenario::Fault;
use engine::api::{Rejection, Response, Shortage};
use engine::block::{Block, BlockKind};
use engine::engine::RoleName;
use engine::ids::{LogIndex, MessageId};
use engine::queue::{Command, Inquiry, Query, ReceiveMode, Reply, Sent};
use engine::raft::{AppendOutcome, Body, LogPosition, Membership, Message};
use engine::replica::Event;
use serde_json::Value;

/// Describes a node's event; `has_led` is whether the node was leader before it.
#[must_use]
pub fn event(event: &Event, has_led: bool) -> TraceEventKind {
    let (sign, words) = match event {
        Event::Applied { index, .. } => return TraceEventKind::Applies(index.0),
        Event::Role { role: RoleName::Leader, term, .. } => {
            (NodeEventKind::Leads, format!("is elected in term {term}"))
        }
        Event::Role { role: RoleName::Candidate, term, .. } => {
            (NodeEventKind::Campaigns, format!("asks for votes in term {term}"))
        }
        Event::Role { role: RoleName::PreCandidate, term, .. } => {
            (NodeEventKind::Sounds, format!("asks who would vote for it after term {term}"))
        }
        Event::Role { role: RoleName::Follower, term, leader } => {
            let leader = leader.map(|leader| format!("follows n{leader} in term {term}"));
            match (has_led, leader) {
                (true, Some(leader)) => (NodeEventKind::StepsDown, leader),
                (true, None) => (NodeEventKind::StepsDown, format!("steps down, term {term}")),
                (false, Some(leader)) => (NodeEventKind::Follows, leader),
                (false, None) => (NodeEventKind::Waits, format!("knows no leader of term {term}")),
            }
        }
        Event::Truncated { from } => {
            (NodeEventKind::Truncates, format!("cuts off its log from {from} on"))
        }
        Event::Membership { index, membership } => (
            NodeEventKind::Members,
            format!("goes by the members of {index}: {}", members(membership)),
        ),
        Event::Removed { index } => (NodeEventKind::Leaves, format!("was removed by {index}")),
        Event::Installed { index, .. } => {
            (NodeEventKind::Installs, format!("has a snapshot up to {index}"))
        }
        Event::Damaged { index, is_snapshot: true } => {
            (NodeEventKind::Damage, format!("its snapshot of {index} is damaged"))
        }
        Event::Damaged { index, is_snapshot: false } => {
            (NodeEventKind::Damage, format!("its entry {index} is damaged"))
        }
        Event::FileDamaged(damaged) => (NodeEventKind::Damage, format!("finds damage: {damaged}")),
        Event::Repaired { entries } => {
            (NodeEventKind::Damage, format!("is whole, {entries} entries again"))
        }
        Event::SnapshotTooLarge { index, bytes } => (
            NodeEventKind::Damage,
            format!("does not take a snapshot up to {index} of {bytes} bytes"),
        ),
        Event::Lost { index } => {
            (NodeEventKind::Damage, format!("nobody has the bodies of {index}"))
        }
        Event::Space { shortage } => (NodeEventKind::Space, describe_disk_space(shortage.as_ref())),
        Event::Fatal { reason } => (NodeEventKind::Refuses, format!("stops: {reason}")),
    };
    TraceEventKind::Turn(sign, words)
}

fn describe_disk_space(shortage: Option<&Shortage>) -> String {
    shortage.map_or_else(|| "has space again".to_owned(), |why| format!("lacks space: {why:?}"))
}

/// Formats a membership: its voters, preceded by the outgoing ones in a joint configuration, and its learners.
fn members(membership: &Membership) -> String {
    let list = |nodes: &mut dyn Iterator<Item = u64>| {
        nodes.map(|node| format!("n{node}")).collect::<Vec<_>>().join(" ")
    };
    let mut words = list(&mut membership.incoming().iter().map(|node| node.0));
    if membership.is_joint() {
        let outgoing = list(&mut membership.outgoing().iter().map(|node| node.0));
        words = format!("{outgoing} and {words}");
    }
    let learners = list(&mut membership.learners().map(|node| node.0));
    if learners.is_empty() { words } else { format!("{words}, learners {learners}") }
}

fn position(LogPosition { term, index }: LogPosition) -> String {
    format!("{index} of t{term}")
}

/// Describes a Raft message, and returns its topic.
#[must_use]
pub fn message(message: &Message) -> (Topic, String) {
    let term = message.term;
    let (topic, words) = match &message.body {
        Body::PreVoteRequest { last } => {
            (Topic::Election, format!("would you vote? my log ends at {}", position(*last)))
        }
        Body::PreVoteResponse { granted } => {
            (Topic::Election, if *granted { "I would vote" } else { "I would not" }.to_owned())
        }
        Body::VoteRequest { last, is_transfer } => {
            let why = if *is_transfer { ", I was told to" } else { "" };
            (Topic::Election, format!("vote for me, my log ends at {}{why}", position(*last)))
        }
        Body::VoteResponse { granted } => {
            (Topic::Election, if *granted { "my vote" } else { "no vote" }.to_owned())
        }
        Body::Append { previous, commit, round, records } => {
            let after = previous.index;
            let what = match records.len() as u64 {
                0 => format!("heartbeat after {after}"),
                1 => format!("append {}", after.0 + 1),
                count => format!("append {} to {}", after.0 + 1, after.0 + count),
            };
            (Topic::Log, format!("{what}, commit {commit}, round {round}"))
        }
        Body::AppendResponse { round, standing: _, outcome } => {
            (Topic::Log, format!("{}, round {round}", append_outcome(outcome)))
        }
        Body::Snapshot { round, meta, offset, chunk } => {
            let (last, end) = (meta.last.index, offset + chunk.len() as u64);
            (Topic::Snapshot, format!("snapshot of {last}, bytes {offset} to {end}, round {round}"))
        }
        Body::SnapshotResponse { last, next_offset, .. } => {
            (Topic::Snapshot, format!("snapshot of {}: have {next_offset} bytes", last.index))
        }
        Body::TimeoutNow => (Topic::Election, "take over".to_owned()),
        Body::ReadRequest { id } => (Topic::Read, format!("read {id}: up to where?")),
        Body::ReadResponse { id, index } => (Topic::Read, format!("read {id}: up to {index}")),
        Body::Removed { membership_index } => {
            (Topic::Log, format!("you were removed by {membership_index}"))
        }
        Body::RecordsRequest { indices } => {
            (Topic::Log, format!("I lack {} entries", indices.len()))
        }
        Body::Records { records, absent, .. } => {
            let (here, absent) = (records.len(), absent.len());
            (Topic::Log, format!("{here} entries that you lack; {absent} I have not"))
        }
        Body::OlderCopy { matched } => {
            (Topic::Log, format!("your disk is older than what I had from you: {}", matched.index))
        }
        Body::Vouched { by } => {
            let each = by.iter().map(|(node, last)| format!("{node} up to {}", last.index));
            (Topic::Log, format!("vouched for: {}", each.collect::<Vec<_>>().join(", ")))
        }
    };
    (topic, format!("t{term} {words}"))
}

fn append_outcome(outcome: &AppendOutcome) -> String {
    match outcome {
        AppendOutcome::Matched { match_index } => format!("have all up to {match_index}"),
        AppendOutcome::Rejected { previous_index, hint } => {
            format!("no such entry {previous_index}, try {}", hint.index)
        }
        AppendOutcome::StaleTerm => "your term is over".to_owned(),
        AppendOutcome::WantsSnapshot { at_least } => format!("want a snapshot of {at_least}"),
        AppendOutcome::Lost { previous_index, hint } => {
            format!("my disk has lost {previous_index}, try {}", hint.index)
        }
    }
}

/// Describes a fault by the name and settings that it has in a scenario file.
#[must_use]
pub fn fault(fault: &Fault) -> String {
    let plain = |value: &Value| value.to_string().replace('"', "").replace(',', " ");
    let Ok(Value::Object(settings)) = serde_json::to_value(fault) else { return String::new() };
    let name = settings.get("fault").map(plain).unwrap_or_default();
    let settings = settings.iter().filter(|(name, _)| *name != "fault");
    settings.fold(name, |words, (name, value)| format!("{words} {name} {}", plain(value)))
}

/// Describes an event-loop turn that takes 10 ms or more; `None` for a shorter one.
pub(crate) fn describe_long_turn(units: u64, work_us: u64) -> Option<TraceEventKind> {
    let work_ms = work_us / 1_000;
    (work_ms >= 10).then(|| {
        TraceEventKind::Words(format!("is busy for {work_ms} ms with {units} units of work"))
    })
}

/// Describes an encoded block (a client's batch of commands) by its session and sequence numbers.
#[must_use]
pub fn block(bytes: &[u8]) -> String {
    let Ok(block) = Block::parse(bytes) else { return "a bad block".to_owned() };
    let (session, first) = (block.session, block.first_sequence.0);
    match block.kind {
        BlockKind::OpenSession => "open a session".to_owned(),
        BlockKind::CloseSession => format!("close session {session}"),
        BlockKind::Commands if block.len() == 1 => format!("command {first} of session {session}"),
        BlockKind::Commands => {
            let last = first + block.len() as u64 - 1;
            format!("commands {first} to {last} of session {session}")
        }
    }
}

/// Formats a simulated client's message id as `client/ordinal`.
pub(super) fn id(id: MessageId) -> String {
    let (client, ordinal) = id.0.split_at(8);
    let number = |half: &[u8]| half.iter().fold(0_u64, |sum, byte| sum << 8 | u64::from(*byte));
    format!("{}/{}", number(client), number(ordinal))
}

/// Describes a client's request.
#[must_use]
pub fn action(action: &Action) -> String {
    match action {
        Action::Command(command) => request(&command.into()),
        Action::Query(query) => self::query(query),
        Action::StaleQuery(query) => format!("{}, however old", self::query(query)),
    }
}

/// Describes a request.
pub(crate) fn request(request: &Request<'_>) -> String {
    let text = match request {
        Request::Command(it) => command(it),
        Request::Operation(it) => operations::format_operation(it),
        Request::Transaction(it) => operations::format_transaction(it),
        Request::Topic(it) => operations::format_topic_operation(it),
        Request::Query(it) => basic_query(it),
        Request::Inquiry(Inquiry::Describe { queue } | Inquiry::DescribeInDetail { queue }) => {
            format!("on {queue} describe")
        }
        Request::Inquiry(Inquiry::Topics(it)) => format!("read {it:?}"),
        Request::Inquiry(it) => format!("read {it:?}"),
    };
    // The name of a reorder buffer has NUL bytes, for which tools would take the trace as binary.
    text.replace('\0', "\\0")
}

fn command(command: &Command) -> String {
    match command {
        Command::Send { messages } => match &messages[..] {
            [one] => format!("send {} to {}", id(one.id), one.to),
            many => format!("send {} messages", many.len()),
        },
        Command::Receive { queue, max, mode: ReceiveMode::Take } => {
            format!("take {max} of {queue}")
        }
        Command::Receive { queue, max, mode: ReceiveMode::Lease { millis } } => {
            format!("lease {max} of {queue} for {millis} ms")
        }
        Command::Acknowledge { queue, held } => format!("acknowledge {} of {queue}", held.len()),
        Command::Nack { queue, held, delay_millis } => {
            format!("nack {} of {queue} after {delay_millis} ms", held.len())
        }
        Command::Extend { queue, held, lease_millis } => {
            format!("extend {} of {queue} to {lease_millis} ms from now", held.len())
        }
        Command::Delete { queue, ids } => format!("delete {} of {queue}", ids.len()),
        Command::Purge { queue } => format!("purge {queue}"),
        Command::Configure { queue, .. } => format!("configure {queue}"),
    }
}

/// Describes a read.
#[must_use]
pub fn query(query: &Query) -> String {
    request(&query.into())
}

fn basic_query(query: &Query) -> String {
    match query {
        Query::Get { queue, id } => format!("get {} of {queue}", self::id(*id)),
        Query::Browse { queue, max, .. } => format!("browse {max} of {queue}"),
        Query::List { .. } => "list queues".to_owned(),
        Query::Available { queue } => format!("is anything in {queue}?"),
    }
}

/// Describes the outcome of a client's operation.
#[must_use]
pub fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Unknown => "nobody knows".to_owned(),
        Outcome::Replied { index, reply, .. } => format!("{}, entry {index}", self::reply(reply)),
        Outcome::Failed { index, error } => format!("refused by entry {index}: {error}"),
    }
}

/// A reply in a few words.
#[must_use]
pub fn reply(reply: &Reply) -> String {
    if let Some(outcome) = engine::queue::Outcome::of(reply) {
        return operations::outcome(&outcome);
    }
    let sent = |sent: &Sent| {
        let again = if sent.duplicate { ", was there" } else { "" };
        format!("at {}{again}", sent.receipt.position)
    };
    let yes =
        |done: &[bool]| format!("{} of {}", done.iter().filter(|yes| **yes).count(), done.len());
    match reply {
        Reply::SentOne(one) => sent(one),
        Reply::SentMany(many) => {
            format!("{} {}", many.len(), many.first().map_or(String::new(), sent))
        }
        Reply::Received { deliveries, .. } => match &deliveries[..] {
            [] => "nothing".to_owned(),
            [one] => format!("got {}", one.position),
            [first, .., last] => {
                format!("got {}, {} to {}", deliveries.len(), first.position, last.position)
            }
        },
        Reply::Settled(done) => format!("settled {}", yes(done)),
        Reply::Deleted(done) => format!("deleted {}", yes(done)),
        Reply::Purged(count) => format!("purged {count}"),
        Reply::Got(found) => if found.is_some() { "found" } else { "not there" }.to_owned(),
        Reply::Browsed(found) => format!("{} messages", found.len()),
        Reply::Queues(queues) => format!("{} queues", queues.len()),
        Reply::Available(true) => "yes".to_owned(),
        Reply::Available(false) => "no".to_owned(),
        Reply::Configured => "done".to_owned(),
        Reply::Moved { bodies, .. } => format!("{} bodies, some of them moved", bodies.len()),
        Reply::Invalid(why) => format!("invalid: {why:?}"),
    }
}

/// Describes a node's response to a client.
#[must_use]
pub fn response(response: &Response<Reply>) -> String {
    let at = |index: &LogIndex, reply: &Reply| format!("{}, after {index}", self::reply(reply));
    match response {
        Response::Applied { index, results, .. } => {
            let failed = results.iter().find_map(|result| result.as_ref().err());
            let failed = failed.map_or_else(String::new, |error| format!(", {error}"));
            format!("{} replies from {index}{failed}", results.len())
        }
        Response::SessionOpened(session) => format!("session {session} is open"),
        Response::SessionClosed => "session closed".to_owned(),
        Response::Answer { at: index, reply, .. } => at(index, reply),
        Response::Stale { at: index, reply, .. } => format!("{}, however old", at(index, reply)),
        Response::Rejected(Rejection::NotLeader { leader }) => {
            let who = leader.map_or_else(|| "nobody".to_owned(), |leader| format!("n{leader}"));
            format!("refused: {who} leads")
        }
        Response::Rejected(why) => format!("refused: {why}"),
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::mint;
    use engine::block::BlockBuilder;
    use engine::hlc::Hlc;
    use engine::ids::{Position, Sequence, SessionId, Term};
    use engine::queue::Receipt;

    #[test]
    fn a_block_is_told_by_its_session_and_sequences() {
        let mut builder = BlockBuilder::commands(SessionId(7), Sequence(3), Sequence(1));
        builder.push(b"one");
        builder.push(b"other");
        assert_eq!(block(&builder.finish()), "commands 3 to 4 of session 7");
        assert_eq!(block(b"no block"), "a bad block");
        assert_eq!(id(mint(2, 300)), "2/300");
    }

    #[test]
    fn a_fault_has_the_name_that_scenario_files_give_it() {
        let lag = Fault::Lag { node: 2, by_ms: 40, for_ms: 300 };
        assert_eq!(fault(&lag), "lag by_ms 40 for_ms 300 node 2");
        assert_eq!(fault(&Fault::Partition { group: vec![1, 3] }), "partition group [1 3]");
    }

    #[test]
    fn an_old_leader_steps_down_and_another_follower_follows() {
        let role = |role| Event::Role { role, term: Term(4), leader: None };
        let sign = |event: &Event, has_led| match super::event(event, has_led) {
            TraceEventKind::Turn(sign, _) => sign,
            other => panic!("{other:?}"),
        };
        assert_eq!(sign(&role(RoleName::Follower), true), NodeEventKind::StepsDown);
        assert_eq!(sign(&role(RoleName::Follower), false), NodeEventKind::Waits);
        assert_eq!(sign(&role(RoleName::Leader), false), NodeEventKind::Leads);
    }

    #[test]
    fn several_messages_are_told_with_the_position_of_the_first() {
        let receipt = Receipt { position: Position::default(), term: Term(1), stamp: Hlc::ZERO };
        let sent = Reply::SentMany(vec![Sent { receipt, duplicate: false }; 2]);
        assert_eq!(reply(&sent), format!("2 at {}", receipt.position));
    }

    #[test]
    fn a_node_that_declines_a_snapshot_is_not_shown_as_down() {
        let declined = Event::SnapshotTooLarge { index: LogIndex(7), bytes: 9 };
        assert!(matches!(event(&declined, false), TraceEventKind::Turn(NodeEventKind::Damage, _)));
    }
}
