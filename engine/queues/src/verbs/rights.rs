//! The rights that a user needs for each command and query.
//!
//! Only leaders check them, before a command enters the log. Messages are parsed with [`MessageView`], so the check
//! sees the same sender as receivers do. Next: `engine::access` for users.

mod dependents;
pub(crate) mod redaction;
mod send;
mod topics;

use crate::protocol;
use crate::protocol::command::Query;
use crate::protocol::definitions::DefinitionsRecord;
use crate::protocol::dropped::KeepDropped;
use crate::protocol::inquiry::Inquiry;
use crate::protocol::noop;
use crate::protocol::reorder::public_name;
use crate::protocol::request::RequestKind;
use crate::protocol::topic::{Target, TopicInquiry};
use crate::protocol::views::MessageView;
use alloc::format;
use engine::access::{Denied, Right, Rights, User};
use engine::limits;
use send::{check_destination, check_send};

/// Checks that a user may issue a command. An undecodable command passes here; validation rejects it.
pub(crate) fn check_command(user: &User, command: &[u8]) -> Result<(), Denied> {
    let Some(request) = protocol::decode(command, limits::BODY_BYTES_MAX) else {
        return match DefinitionsRecord::decode(command) {
            Some(_) => user.check_administer(),
            None if KeepDropped::decode(command).is_some() => user.check_administer(),
            None => topics::check_command(user, command),
        };
    };
    let destination = match &request.verb {
        // Validation refuses a message that is addressed to a different queue than its request.
        RequestKind::Send { messages, .. } => {
            let each = messages
                .iter()
                .map_while(|(sent, _)| MessageView::parse(&command[sent.span()]).ok());
            return check_send(user, each);
        }
        RequestKind::Receive { .. }
        | RequestKind::ReceiveAs { .. }
        | RequestKind::Note(..)
        | RequestKind::Settle { .. }
        | RequestKind::Fail { .. }
        | RequestKind::Touch => {
            return user.check(Right::Receive, public_name(request.queue));
        }
        RequestKind::Schedule { action, .. } => {
            if action.settings().is_some() {
                check_destination(user, request.queue)?;
            }
            None
        }
        // Who may add a job and read it may take it back.
        RequestKind::Cancel(_)
            if [Right::Send, Right::Browse]
                .iter()
                .all(|it| user.check(*it, request.queue).is_ok()) =>
        {
            return Ok(());
        }
        _ if noop::is_noop(&request) => return Ok(()),
        RequestKind::Remove(_)
        | RequestKind::RemoveAt { .. }
        | RequestKind::Cancel(_)
        | RequestKind::LimitTenant(..)
        | RequestKind::EndSnooze(_)
        | RequestKind::Purge
        | RequestKind::RestoreDropped { .. }
        | RequestKind::DiscardDropped(_)
        | RequestKind::Delete
        | RequestKind::CancelRedrive { .. } => None,
        RequestKind::Configure(retention) => retention.dead_letter.as_deref(),
        RequestKind::Create(settings) | RequestKind::Update(settings) => {
            let mut expired_to = settings.expired_to.iter();
            expired_to.try_for_each(|to| check_route(user, request.queue, Some(to)))?;
            settings.retention.dead_letter.as_deref()
        }
        RequestKind::StartRedrive { to, .. } | RequestKind::RedriveMessage { to, .. } => {
            return check_route(user, request.queue, to.as_deref());
        }
    };
    match destination {
        Some(_) => check_route(user, request.queue, destination),
        None => user.check(Right::Manage, public_name(request.queue)),
    }
}

/// Who routes messages to another queue can read them there, and so has to be allowed to read them here. `to` is `None`
/// for the queues that they came from.
fn check_route(user: &User, from: &str, to: Option<&str>) -> Result<(), Denied> {
    let (from, to) = (public_name(from), to.map(public_name));
    [from].into_iter().chain(to).try_for_each(|name| user.check(Right::Manage, name))?;
    // A reorder buffer feeds its own queue.
    if may_read(&user.rights, from) || to == Some(from) {
        return Ok(());
    }
    Err(user.denied(&format!(
        "route the messages of `{from}` to another queue, which needs `--receive` or `--browse` on `{from}`"
    )))
}

fn may_read(rights: &Rights, queue: &str) -> bool {
    rights.allow(Right::Receive, queue) || rights.allow(Right::Browse, queue)
}

fn check_inquiry(user: &User, inquiry: &Inquiry) -> Result<(), Denied> {
    let (queue, needed, enough) = match inquiry {
        Inquiry::Describe { .. }
        | Inquiry::DescribeInDetail { .. }
        | Inquiry::Flow(_)
        | Inquiry::Schedules { .. }
        | Inquiry::Schedule { .. }
        | Inquiry::Order { .. }
        | Inquiry::CompletedJobs { .. }
        | Inquiry::HeldBack { .. }
            if user.check_observe().is_ok() =>
        {
            return Ok(());
        }
        Inquiry::Describe { queue }
        | Inquiry::DescribeInDetail { queue }
        | Inquiry::Order { queue }
        | Inquiry::CompletedJobs { queue }
        | Inquiry::HeldBack { queue }
        | Inquiry::Flow(Target::Queue(queue)) => {
            (queue, Right::Browse, &[Right::Send, Right::Receive, Right::Manage][..])
        }
        Inquiry::Leases { queue, .. } => (queue, Right::Receive, &[Right::Manage][..]),
        Inquiry::Failures { queue, .. } | Inquiry::Details { queue, .. } => {
            (queue, Right::Browse, &[Right::Receive][..])
        }
        Inquiry::Flow(Target::Topic(topic)) | Inquiry::Routing { topic } => {
            return topics::check_inquiry(user, &TopicInquiry::Describe { topic: topic.clone() });
        }
        Inquiry::Schedules { queue: Some(queue), .. }
        | Inquiry::Schedule { queue, .. }
        | Inquiry::Tenants { queue, .. } => (queue, Right::Browse, &[Right::Manage][..]),
        Inquiry::Dropped { queue, .. }
        | Inquiry::Job { queue, .. }
        | Inquiry::Jobs { queue, .. } => (queue, Right::Browse, &[][..]),
        Inquiry::Cancellations { queue, .. } => (queue, Right::Receive, &[][..]),
        Inquiry::Losses
        | Inquiry::Overdue
        | Inquiry::EvictedJobs
        | Inquiry::DroppedStatus
        | Inquiry::Definitions
        | Inquiry::DefinedParts(_)
        | Inquiry::BlockedSchedules
        | Inquiry::Schedules { queue: None, .. } => {
            return user.check_observe();
        }
        Inquiry::Topics(inquiry) => return topics::check_inquiry(user, inquiry),
    };
    let has_other = enough.iter().any(|right| user.check(*right, queue).is_ok());
    if has_other { Ok(()) } else { user.check(needed, queue) }
}

/// Checks that a user may run a query.
pub(crate) fn check_query(user: &User, query: &[u8]) -> Result<(), Denied> {
    if let Some(inquiry) = Inquiry::decode(query) {
        return check_inquiry(user, &inquiry);
    }
    match Query::decode(query) {
        Ok(Query::Get { queue, .. } | Query::Browse { queue, .. }) => {
            user.check(Right::Browse, public_name(&queue))
        }
        Ok(Query::Available { queue }) => user.check(Right::Receive, public_name(&queue)),
        Ok(Query::List { .. }) => user.check_observe(),
        Err(_) => Ok(()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use crate::tests::encoded;
    use crate::{
        Action, CallId, CallOptions, Command, JobNote, JobRef, LeaseRef, Message, Operation,
        QueueSettings, Queues, ReceiveMode, Retention, ScheduleAction, ScheduleSettings,
        order_by_sent_at, tests,
    };
    use alloc::string::String;
    use alloc::vec;
    use alloc::vec::Vec;
    use engine::ids::{MessageId, UserId};
    use engine::state_machine::StateMachine;
    use proptest::prelude::*;

    fn message(from: &str, to: &str) -> Message {
        Message { from: from.into(), to: to.into(), ..tests::message(1) }
    }

    fn send(messages: Vec<Message>) -> Command {
        Command::Send { messages }
    }

    const RIGHTS: [Right; 4] = [Right::Send, Right::Receive, Right::Browse, Right::Manage];

    /// A user with only `right`, on the queues `a*`.
    fn user_with(right: Right) -> User {
        let mut rights = Rights::default();
        match right {
            Right::Send => rights.send = vec!["a*".into()],
            Right::Receive => rights.receive = vec!["a*".into()],
            Right::Browse => rights.browse = vec!["a*".into()],
            Right::Manage => rights.manage = vec!["a*".into()],
            _ => unreachable!("a permission on keys"),
        }
        shop(rights)
    }

    fn shop(rights: Rights) -> User {
        let mut user = User::administrator();
        (user.id, user.name, user.rights) = (UserId(1), "shop".into(), rights);
        user
    }

    fn may(right: Right, command: &Command) -> bool {
        check_command(&user_with(right), &encoded(command)).is_ok()
    }

    #[test]
    fn each_command_needs_its_own_right_to_its_queue() {
        let queue = |name: &str| String::from(name);
        let receive =
            |name| Command::Receive { queue: queue(name), max: 1, mode: ReceiveMode::Take };
        let settle = |name| Command::Acknowledge { queue: queue(name), held: Vec::new() };
        let delete = |name| Command::Delete { queue: queue(name), ids: Vec::new() };
        let purge = |name| Command::Purge { queue: queue(name) };
        let to = |name| send(vec![message("shop", name)]);
        let commands: [(Right, [Command; 2]); 5] = [
            (Right::Send, ["a1", "b1"].map(to)),
            (Right::Receive, ["a1", "b1"].map(receive)),
            (Right::Receive, ["a1", "b1"].map(settle)),
            (Right::Manage, ["a1", "b1"].map(delete)),
            (Right::Manage, ["a1", "b1"].map(purge)),
        ];
        for (needed, [own, others]) in commands {
            for right in RIGHTS {
                assert_eq!(may(right, &own), right == needed, "{right:?}: {own:?}");
                assert!(!may(right, &others), "{right:?}: {others:?}");
            }
        }
    }

    #[test]
    fn each_operation_and_inquiry_needs_a_right_to_every_queue_that_it_names() {
        let send = |from, to| Action::Send(vec![(message(from, to), Default::default())]);
        let redrive = |to: &str| Action::StartRedrive { to: Some(to.into()), per_second: None };
        let redrive_one =
            |to: &str| Action::RedriveMessage { id: MessageId([1; 16]), to: Some(to.into()) };
        let schedule = |action| Action::Schedule { name: "s".into(), action };
        let mut to_other = QueueSettings::default();
        to_other.retention.dead_letter = Some("b".into());
        for (right, queue) in RIGHTS.into_iter().flat_map(|right| [(right, "a"), (right, "b")]) {
            let actions = [
                (Some(Right::Send), send("shop", queue)),
                (Some(Right::Receive), Action::Receive { max: 1, mode: ReceiveMode::Take }),
                (Some(Right::Receive), Action::Settle(Vec::new())),
                (Some(Right::Receive), Action::Touch),
                (
                    Some(Right::Receive),
                    Action::Nack { leases: Vec::new(), delay_millis: 0, reason: "a".into() },
                ),
                (Some(Right::Receive), Action::Reject { leases: Vec::new(), reason: "a".into() }),
                (None, schedule(ScheduleAction::Create(ScheduleSettings::new("@daily").into()))),
                (Some(Right::Manage), schedule(ScheduleAction::Delete)),
                (None, redrive_one("a2")),
                (None, redrive_one("b")),
                (Some(Right::Manage), Action::Purge),
                (Some(Right::Manage), Action::DiscardDropped(Default::default())),
                (
                    Some(Right::Manage),
                    Action::RestoreDropped { filter: Default::default(), places: vec![0] },
                ),
                (Some(Right::Manage), Action::Delete),
                (Some(Right::Manage), Action::Create(Default::default())),
                (None, redrive("a2")),
                (Some(Right::Manage), Action::CancelRedrive { id: 1 }),
                (None, send("alice", queue)),
                (None, redrive("b")),
                (None, Action::Update(to_other.clone().into())),
            ];
            let (user, is_own) = (user_with(right), queue == "a");
            for (needed, action) in actions {
                let once = (!matches!(action, Action::Send(_))).then_some(CallId([1; 16]));
                for options in [CallOptions::default(), CallOptions { once, ..Default::default() }]
                {
                    let mut bytes = Vec::new();
                    Operation::new(queue, action.clone()).with(options).encode_into(&mut bytes);
                    let may = check_command(&user, &bytes).is_ok();
                    assert_eq!(may, is_own && needed == Some(right), "{right:?}: {bytes:?}");
                }
            }
            let may = |inquiry: Inquiry| check_query(&user, &inquiry.encode()).is_ok();
            assert_eq!(may(Inquiry::Describe { queue: queue.into() }), is_own);
            assert_eq!(may(Inquiry::DescribeInDetail { queue: queue.into() }), is_own);
            let leases = Inquiry::Leases { queue: queue.into(), positions: Vec::new() };
            assert_eq!(may(leases), is_own && matches!(right, Right::Receive | Right::Manage));
            let schedules = |queue| Inquiry::Schedules { queue, after: Default::default() };
            assert_eq!(
                may(schedules(Some(queue.into()))),
                is_own && matches!(right, Right::Browse | Right::Manage)
            );
            assert!(!may(schedules(None)));
            assert!(!may(Inquiry::DroppedStatus));
            let dropped =
                Inquiry::Dropped { queue: queue.into(), filter: Default::default(), max: 1 };
            assert_eq!(may(dropped), is_own && right == Right::Browse);
            let failures = Inquiry::Failures { queue: queue.into(), ids: Vec::new() };
            assert_eq!(may(failures), is_own && matches!(right, Right::Receive | Right::Browse));
        }
    }

    #[test]
    fn a_record_is_as_secret_as_a_body_and_a_producer_that_reads_may_cancel() {
        let (queue, job) = (String::from("a"), JobRef::key("k"));
        let lease = LeaseRef { position: Default::default(), token: Default::default() };
        let may_act = |user: &User, action| {
            let mut bytes = Vec::new();
            Operation::new("a", action).encode_into(&mut bytes);
            check_command(user, &bytes).is_ok()
        };
        for right in RIGHTS {
            let user = user_with(right);
            let may_ask = |inquiry: Inquiry| check_query(&user, &inquiry.encode()).is_ok();
            let reads = [
                may_ask(Inquiry::Job { queue: queue.clone(), job: job.clone() }),
                may_ask(Inquiry::Jobs { queue: queue.clone(), state: None, before: None, max: 1 }),
            ];
            assert_eq!(reads, [right == Right::Browse; 2]);
            let works = [
                may_ask(Inquiry::Cancellations { queue: queue.clone(), after: Default::default() }),
                may_act(&user, Action::Note(lease, JobNote::Progress("1".into()))),
                may_act(
                    &user,
                    Action::ReceiveAs { max: 1, mode: ReceiveMode::Take, worker: "w".into() },
                ),
            ];
            assert_eq!(works, [right == Right::Receive; 3]);
            assert_eq!(may_act(&user, Action::Cancel(job.clone())), right == Right::Manage);
        }
        let mut producer = user_with(Right::Send);
        producer.rights.browse = vec!["a".into()];
        assert!(may_act(&producer, Action::Cancel(job)));
    }

    #[test]
    fn no_send_reaches_another_queue_than_the_one_that_was_checked() {
        let (send, mut bytes) =
            (Action::Send(vec![(message("shop", "a"), Default::default())]), Vec::new());
        Operation::new("b", send).encode_into(&mut bytes);
        assert!(Queues::new(&limits::Limits::default()).validate(&bytes).is_err());
    }

    #[test]
    fn every_message_of_a_send_is_looked_at() {
        let sent = |second| send(vec![message("shop", "a1"), second, message("shop/2", "a2")]);
        assert!(may(Right::Send, &sent(message("shop", "a1"))));
        assert!(!may(Right::Send, &sent(message("shop", "b"))));
        assert!(!may(Right::Send, &sent(message("alice", "a1"))));
    }

    #[test]
    fn nobody_can_be_given_the_messages_of_a_queue_by_naming_it_where_dead_letters_go() {
        let configure = |dead_letter: &str| Command::Configure {
            queue: "a1".into(),
            retention: Retention {
                max_deliveries: Some(1),
                dead_letter: Some(dead_letter.into()),
                ..Retention::default()
            },
        };
        let mut reader = user_with(Right::Manage);
        reader.rights.browse = vec!["a1".into()];
        let may_route = |to| check_command(&reader, &encoded(&configure(to))).is_ok();
        assert!(may_route("a2") && !may_route("b") && !may(Right::Manage, &configure("a2")));
        // A reorder buffer needs the same rights as the queue that it feeds.
        assert!(may(Right::Manage, &order_by_sent_at("a1", Some(100))));
        assert!(!may(Right::Manage, &order_by_sent_at("b", Some(100))));
    }

    proptest! {
        #[test]
        fn whoever_may_do_nothing_is_refused_whatever_can_be_read(
            tag in 1_u8..9,
            bytes: Vec<u8>,
        ) {
            let user = shop(Rights::default());
            let command = [&[tag, 1], &bytes[..]].concat();
            let is_read = Command::decode(&command);
            let is_harmless = is_read.as_ref().is_ok_and(Command::is_noop)
                || matches!(&is_read, Ok(Command::Send { messages }) if messages.is_empty());
            let is_refused = check_command(&user, &command).is_err();
            prop_assert_eq!(is_refused, is_read.is_ok() && !is_harmless);
            let _ = check_query(&user, &command);
        }
    }

    #[test]
    fn everybody_may_send_a_noop_and_nobody_a_message_to_its_queue() {
        let placeholder = Command::noop(MessageId([1; 16]));
        assert!(may(Right::Send, &placeholder));
        let user = shop(User::administrator().rights);
        let bytes = encoded(&send(vec![message("a", "-")]));
        assert!(check_command(&user, &bytes).is_err());
    }
}
