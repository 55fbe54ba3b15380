//! Encodes a [`Task`] or a [`TopicTask`] as text in a [`ClientOperation::Send`], because a new variant would break
//! programs that match on [`ClientOperation`].

use super::ask::{ClientOperation, Id, MessageToSend};
use super::spec::RequestSpec;
use super::task::Task;
use super::topic_task::TopicTask;
use crate::support::line_parser::Words;

/// The reserved queue number that marks an encoded task. Each [`MessageToSend`] to it holds eight bytes of the task's
/// text.
const ENCODED_TASK_QUEUE: u64 = u64::MAX;
/// The same for a [`TopicTask`].
const ENCODED_TOPIC_TASK_QUEUE: u64 = u64::MAX - 1;

fn encode(queue: u64, text: &str) -> ClientOperation {
    let letter = |chunk: &[u8]| {
        let mut text = [b' '; 8];
        text[..chunk.len()].copy_from_slice(chunk);
        MessageToSend { queue, id: Id { client: 0, ordinal: 0 }, bytes: u64::from_le_bytes(text) }
    };
    ClientOperation::Send(text.as_bytes().chunks(8).map(letter).collect())
}

fn decode(queue: u64, ask: &ClientOperation) -> Option<String> {
    let ClientOperation::Send(letters) = ask else { return None };
    letters.first().filter(|first| first.queue == queue)?;
    String::from_utf8(letters.iter().flat_map(|letter| letter.bytes.to_le_bytes()).collect()).ok()
}

impl From<RequestSpec> for ClientOperation {
    fn from(spec: RequestSpec) -> Self {
        match spec {
            RequestSpec::Basic(it) => it,
            RequestSpec::Queue(it) => encode(ENCODED_TASK_QUEUE, &it.to_string()),
            RequestSpec::Topic(it) => encode(ENCODED_TOPIC_TASK_QUEUE, &it.to_string()),
        }
    }
}

impl From<&ClientOperation> for RequestSpec {
    fn from(ask: &ClientOperation) -> Self {
        let on_queue = || Task::read(&mut Words::of(&decode(ENCODED_TASK_QUEUE, ask)?)).ok();
        let on_topic =
            || TopicTask::read(&mut Words::of(&decode(ENCODED_TOPIC_TASK_QUEUE, ask)?)).ok();
        let decoded = on_queue().map(Self::Queue).or_else(|| on_topic().map(Self::Topic));
        decoded.unwrap_or_else(|| Self::Basic(ask.clone()))
    }
}
