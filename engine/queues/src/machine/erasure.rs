//! Tells a backup which bytes of a log entry no read can return any more. Next: `engine::storage::backup::erasure`.

use super::Queues;
use crate::protocol;
use crate::protocol::request::{Request, RequestKind};
use crate::protocol::tick;
use crate::protocol::transaction::TransactionView;
use crate::protocol::views::{MessageView, headers_of};
use alloc::vec::Vec;
use core::ops::Range;
use engine::encoding::reader::Reader;
use engine::ids::Position;
use engine::limits::BODY_BYTES_MAX;

impl Queues {
    /// Where the bodies of all queued, retained and dropped messages are stored, in any order.
    pub(crate) fn body_positions(&self) -> impl Iterator<Item = Position> {
        let messages = &self.state.messages;
        let slots = self.state.queues.iter().flat_map(|(_, it)| it.messages_after(messages, None));
        slots.map(|slot| messages.moved_to(slot).unwrap_or_else(|| messages.position(slot)))
    }

    /// The sends in a leader's command.
    pub(crate) fn sends_of_leader_command(command: &[u8]) -> impl Iterator<Item = &[u8]> {
        tick::decode(command).into_iter().flatten().map(|(_, step)| step.operation)
    }

    /// Adds the sender, headers, body, group and key of each message in `command` that `is_live` rejects. The command
    /// still decodes when they are zeroed, which compaction needs to find its other messages.
    pub(crate) fn contents_of_removed<'a>(
        command: &'a [u8],
        is_live: impl Fn(&[u8]) -> bool,
        contents: &mut Vec<&'a [u8]>,
    ) {
        let mut add = |span: Range<usize>, has_options: bool| {
            let (encoded, after) = (&command[span.clone()], &command[span.end..]);
            if is_live(encoded) {
                return;
            }
            contents.extend(MessageView::parse(encoded).iter().flat_map(|it| [it.from, it.body]));
            contents.extend(headers_of(encoded).flat_map(<[_; 2]>::from));
            if has_options {
                contents.extend(group_and_key(after).into_iter().flatten());
            }
        };
        if let Some(Request { verb: RequestKind::Send { messages, .. }, .. }) =
            protocol::decode(command, BODY_BYTES_MAX)
        {
            messages.iter().for_each(|(sent, options)| add(sent.span(), options.is_some()));
        } else if let Some(transaction) = TransactionView::decode(command) {
            transaction.messages().for_each(|put| add(put.sending.sent.span(), true));
        }
    }
}

/// The texts of the encoded [`SendOptions`](crate::SendOptions) with which `bytes` begin.
fn group_and_key(bytes: &[u8]) -> Option<[&[u8]; 2]> {
    let mut reader = Reader(bytes);
    let _delay_millis = reader.varint()?;
    let mut optional_text = || match reader.array()? {
        [0] => reader.slice(0),
        _ => reader.bytes(),
    };
    Some([optional_text()?, optional_text()?])
}
