//! Commands that put topics, copies, priorities and times to live into a state. Each `bool` picks one of two names,
//! which queues and topics share.

use super::pick_queue_name as name;
use arbitrary::Arbitrary;
use queues::{
    Action, Operation, Put, QueueSettings, SUBJECT_HEADER, SeekTo, SendOptions,
    SubscriptionSettings, Target, TopicAction, TopicOperation, TopicSettings, Transaction,
};

/// Both subjects and patterns.
const TEXTS: [&str; 6] = ["", "x", "x.y", "x.#", "*.y", "#.y.#"];

#[derive(Arbitrary, Debug)]
pub(super) enum Step {
    Topic {
        topic: bool,
        action: TopicStep,
    },
    Transaction(Vec<PutSpec>),
    CreateQueue {
        queue: bool,
        grouped: bool,
        copy_delay_millis: u8,
        moves_expired: bool,
        abandon_millis: Option<u8>,
    },
}

#[derive(Arbitrary, Debug)]
pub(super) enum TopicStep {
    Retain {
        max_messages: Option<u8>,
        max_age_millis: Option<u8>,
    },
    Delete,
    Subscribe {
        to_topic: bool,
        target: bool,
        pattern: Option<u8>,
        fallback: Option<bool>,
        replays: bool,
    },
    Seek {
        id: u8,
        queue: bool,
        millis_ago: u8,
        purge: bool,
    },
}

#[derive(Arbitrary, Debug)]
pub(super) struct PutSpec {
    to: bool,
    id: u8,
    /// `None` sends to a queue.
    subject: Option<u8>,
    priority: u8,
    ttl_millis: Option<u8>,
    delay_millis: Option<u8>,
}

fn text(number: u8) -> String {
    TEXTS[usize::from(number) % TEXTS.len()].into()
}

impl Step {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        match *self {
            Self::Topic { topic, ref action } => {
                TopicOperation::new(name(topic), action.to_action()).encode_into(&mut bytes);
            }
            Self::Transaction(ref all) => {
                let mut transaction = Transaction::default();
                transaction.put = all.iter().map(PutSpec::to_put).collect();
                transaction.encode_into(&mut bytes);
            }
            Self::CreateQueue {
                queue,
                grouped,
                copy_delay_millis,
                moves_expired,
                abandon_millis,
            } => {
                let mut it = QueueSettings::default();
                (it.grouped, it.copy_delay_millis) = (grouped, copy_delay_millis.into());
                it.expired_to = moves_expired.then(|| name(!queue));
                it.abandon_after_millis = abandon_millis.map(u64::from);
                Operation::new(name(queue), Action::Create(Box::new(it))).encode_into(&mut bytes);
            }
        }
        bytes
    }
}

impl TopicStep {
    fn to_action(&self) -> TopicAction {
        match *self {
            Self::Retain { max_messages, max_age_millis } => {
                let mut it = TopicSettings::default();
                (it.max_messages, it.max_age_millis) =
                    (max_messages.map(u64::from), max_age_millis.map(u64::from));
                TopicAction::Update(Box::new(it))
            }
            Self::Delete => TopicAction::Delete,
            Self::Subscribe { to_topic, target, pattern, fallback, replays } => {
                let kind = if to_topic { Target::Topic } else { Target::Queue };
                let mut it = SubscriptionSettings::to(kind(name(target)));
                (it.pattern, it.fallback) = (pattern.map(text), fallback.map(name));
                it.outlives_target = fallback.is_some();
                let from = if replays { SeekTo::Start } else { SeekTo::Now };
                TopicAction::Subscribe { settings: Box::new(it), from }
            }
            Self::Seek { id, queue, millis_ago, purge } => {
                let to = SeekTo::MillisAgo(millis_ago.into());
                TopicAction::Seek { id: u64::from(id % 16), queue: name(queue), to, purge }
            }
        }
    }
}

impl PutSpec {
    fn to_put(&self) -> Put {
        let mut message = queues::fixtures::message(&name(self.to), self.id.into(), Vec::new());
        let mut options = SendOptions::default();
        options.delay_millis = self.delay_millis.unwrap_or(0).into();
        (options.priority, options.ttl_millis) =
            (self.priority % 3, self.ttl_millis.map(u64::from));
        let Some(subject) = self.subject else { return Put::send(message, options) };
        message.headers.push((SUBJECT_HEADER.into(), text(subject)));
        Put::publish(message, options)
    }
}
