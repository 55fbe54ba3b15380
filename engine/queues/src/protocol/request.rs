//! The common representation of the commands of both encodings, and the bounds of its values.
//!
//! A request borrows the bytes of its log entry, because a message's offset in them is part of its position.
//! Differences in behaviour between the encodings are represented as fields.
//! Next: `operation_codec` and `command_codec` decode requests, `verbs` applies them.

use super::dropped::DroppedFilter;
use super::invalid::{
    Invalid, check_at_most, check_count, check_duration, check_lease, check_millis,
    check_queue_name,
};
use super::job::{JobNote, JobRef};
use super::message::{LeaseRef, ReceiveMode};
use super::operation::{CallOptions, Precondition, SendOptions, Settlement};
use super::outcome::Refusal;
use super::schedule::ScheduleAction;
use super::send_key::{SendKey, task_of_key};
use super::settings::{QueueSettings, Retention, check_retention};
use super::tenant::{TenantLimits, check_tenant};
use super::views::{EncodedList, MessageView, PackedMessages, SentMessageView};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use engine::encoding::reader::Reader;
use engine::hlc::Hlc;
use engine::ids::{MessageId, Position};
use engine::limits;
use engine::state_machine::read_value;

/// A decoded command.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    /// The lowest cluster level that supports this request.
    pub(crate) level: u16,
    /// The name of the target queue; empty for a send whose messages each name their own queue.
    pub(crate) queue: &'a str,
    /// The precondition and options; `None` for a compact command, which has neither.
    pub(crate) terms: Option<CallParameters>,
    pub(crate) verb: RequestKind<'a>,
}

/// The precondition and options of a request.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct CallParameters {
    pub(crate) precondition: Precondition,
    pub(crate) options: CallOptions,
}

#[derive(Debug)]
pub(crate) enum RequestKind<'a> {
    /// Stores messages. With `is_transient`, each id is forgotten when its message leaves the queues.
    Send {
        messages: SendMessages<'a>,
        is_transient: bool,
    },
    Receive {
        max: u32,
        mode: ReceiveMode,
        notes_first_delivery: bool,
    },
    /// Acknowledges, releases or extends leases. If `counts_late` is set, an ended lease is still accepted until its
    /// message is delivered again.
    Settle {
        leases: LeaseSettlements<'a>,
        counts_late: bool,
    },
    Remove(EncodedList<'a, MessageId>),
    Purge,
    /// Sets only the retention limits, and creates the queue if needed.
    Configure(Box<Retention>),
    Create(Box<QueueSettings>),
    Update(Box<QueueSettings>),
    Delete,
    StartRedrive {
        to: Option<String>,
        per_second: Option<u32>,
    },
    CancelRedrive {
        id: u64,
    },
    Touch,
    RestoreDropped {
        filter: Box<DroppedFilter>,
        max: usize,
    },
    DiscardDropped(Box<DroppedFilter>),
    Schedule {
        name: String,
        action: ScheduleAction,
    },
    /// A release or a rejection with a reason.
    Fail {
        leases: Vec<LeaseRef>,
        settlement: Settlement,
        reason: String,
    },
    RedriveMessage {
        id: MessageId,
        position: Option<Position>,
        to: Option<String>,
    },
    RemoveAt {
        id: MessageId,
        position: Position,
    },
    ReceiveAs {
        max: u32,
        mode: ReceiveMode,
        worker: String,
    },
    Note(LeaseRef, Box<JobNote>),
    Cancel(Box<JobRef>),
    LimitTenant(Arc<str>, Box<TenantLimits>),
    EndSnooze(Option<Arc<str>>),
}

/// The messages of a send.
#[derive(Debug)]
pub(crate) enum SendMessages<'a> {
    /// Messages without options, each addressed to any queue.
    Plain(PackedMessages<'a>),
    /// Messages with options, all addressed to the request's queue.
    WithOptions(Vec<MessageWithOptions<'a>>),
}

/// A message with its options.
#[derive(Debug)]
pub(crate) struct MessageWithOptions<'a> {
    pub(crate) sent: SentMessageView<'a>,
    pub(crate) message: MessageView<'a>,
    pub(crate) options: SendOptions,
    /// The task to which its deduplication key is confined.
    key_task: Option<&'a [u8]>,
}

/// The leases of a request, each with the settlement to apply to it.
#[derive(Debug)]
pub(crate) enum LeaseSettlements<'a> {
    Alike(EncodedList<'a, LeaseRef>, Settlement),
    Each(Vec<(LeaseRef, Settlement)>),
}

impl<'a> SendMessages<'a> {
    pub(crate) fn iter(
        &self,
    ) -> impl Iterator<Item = (SentMessageView<'a>, Option<&MessageWithOptions<'a>>)> {
        let (plain, with_options) = match self {
            Self::Plain(all) => (Some(all.iter()), &[][..]),
            Self::WithOptions(all) => (None, &all[..]),
        };
        let plain = plain.into_iter().flatten().map(|sent| (sent, None));
        plain.chain(with_options.iter().map(|it| (it.sent, Some(it))))
    }

    /// False if no message has a header.
    #[inline]
    pub(crate) fn may_have_headers(&self) -> bool {
        !matches!(self, Self::Plain(all) if !all.has_headers)
    }

    #[inline]
    pub(crate) fn has_option(&self, is_set: impl Fn(&SendOptions) -> bool) -> bool {
        matches!(self, Self::WithOptions(all) if all.iter().any(|it| is_set(&it.options)))
    }
}

impl Request<'_> {
    /// Checks every name, count, duration and size against its limit. All limits but `body_bytes_max` are the same on
    /// every node.
    #[inline(always)]
    pub(crate) fn check(&self, body_bytes_max: u32) -> Result<(), Invalid> {
        match &self.verb {
            RequestKind::Send { messages: SendMessages::Plain(all), .. } => {
                check_count(all.count as u64, limits::MESSAGES_PER_SEND_MAX)?;
                all.fault.clone().map_or(Ok(()), Err)
            }
            verb => verb.check(self.queue, body_bytes_max),
        }
    }
}

impl RequestKind<'_> {
    #[inline(always)]
    fn check(&self, queue: &str, body_bytes_max: u32) -> Result<(), Invalid> {
        check_queue_name(queue.as_bytes())?;
        let check_messages =
            |count: usize| check_count(count as u64, limits::MESSAGES_PER_RECEIVE_MAX);
        match self {
            Self::Send { messages: SendMessages::WithOptions(all), .. } => {
                check_count(all.len() as u64, limits::MESSAGES_PER_SEND_MAX)?;
                all.iter().try_for_each(|sending| sending.check(queue, body_bytes_max))
            }
            Self::ReceiveAs { worker, .. }
                if !(1..=limits::WORKER_NAME_BYTES_MAX).contains(&worker.len()) =>
            {
                check_count(worker.len() as u64, limits::WORKER_NAME_BYTES_MAX)
            }
            Self::Receive { max, mode, .. } | Self::ReceiveAs { max, mode, .. } => {
                check_messages(*max as usize)?;
                match mode {
                    ReceiveMode::Take => Ok(()),
                    ReceiveMode::Lease { millis } => check_lease(*millis),
                }
            }
            Self::Settle { leases: LeaseSettlements::Alike(all, settlement), .. } => {
                check_messages(all.count)?;
                check_settlement(*settlement)
            }
            Self::Settle { leases: LeaseSettlements::Each(all), .. } => {
                check_messages(all.len())?;
                all.iter().try_for_each(|(_, settlement)| check_settlement(*settlement))
            }
            Self::Fail { leases, settlement, reason } => {
                check_messages(leases.len())?;
                check_settlement(*settlement)?;
                check_count(reason.len() as u64, limits::REASON_BYTES_MAX)
            }
            Self::RedriveMessage { to, .. } => {
                to.iter().try_for_each(|to| check_queue_name(to.as_bytes()))
            }
            Self::Note(_, note) => note.check(),
            Self::Cancel(job) => job.check(),
            Self::LimitTenant(name, limits) => check_tenant(name).and(limits.check()),
            Self::EndSnooze(tenant) => tenant.as_deref().map_or(Ok(()), check_tenant),
            Self::RestoreDropped { max, .. } => check_messages(*max),
            Self::Remove(ids) => check_messages(ids.count),
            Self::Configure(retention) => check_retention(queue, retention),
            Self::Create(settings) | Self::Update(settings) => settings.check(queue),
            Self::StartRedrive { to, per_second } => {
                to.iter().try_for_each(|to| check_queue_name(to.as_bytes()))?;
                per_second.iter().try_for_each(|count| check_messages(*count as usize))
            }
            // `Invalid` cannot describe what is wrong with it; see `ScheduleAction::check`.
            Self::Schedule { .. } => Ok(()),
            Self::Send { messages: SendMessages::Plain(_), .. }
            | Self::Purge
            | Self::Delete
            | Self::CancelRedrive { .. }
            | Self::RemoveAt { .. }
            | Self::Touch
            | Self::DiscardDropped(_) => Ok(()),
        }
    }
}

#[inline]
pub(super) fn check_settlement(settlement: Settlement) -> Result<(), Invalid> {
    match settlement {
        Settlement::Acknowledge | Settlement::Return | Settlement::Remove | Settlement::Reject => {
            Ok(())
        }
        Settlement::Hide { millis } | Settlement::Release { delay_millis: millis } => {
            check_duration(millis)
        }
        Settlement::Extend { lease_millis: millis }
        | Settlement::Defer { delay_millis: millis }
        | Settlement::Snooze { delay_millis: millis, .. } => check_lease(millis),
    }
}

impl<'a> MessageWithOptions<'a> {
    /// Reads a message and its options from `reader`, which holds the rest of `command`.
    pub(super) fn read(command: &'a [u8], reader: &mut Reader<'a>) -> Option<Self> {
        let start = command.len() - reader.0.len();
        let message = MessageView::read(reader)?;
        let sent = SentMessageView::new(command, start..command.len() - reader.0.len(), &message)?;
        let options: SendOptions = read_value(&mut reader.0, "options").ok()?;
        let key_task = options.key.as_ref().and_then(|_| task_of_key(&command[sent.span()]));
        Some(Self { sent, message, options, key_task })
    }

    pub(crate) fn key(&self) -> Option<SendKey<'_>> {
        Some(SendKey { text: &self.options.key.as_ref()?.0, task: self.key_task })
    }

    fn check(&self, queue: &str, body_bytes_max: u32) -> Result<(), Invalid> {
        if self.message.to != queue.as_bytes() {
            return Err(Invalid::Undecodable);
        }
        self.check_contents(body_bytes_max)
    }

    /// Turns the delivery date into a delay from `utc`.
    pub(crate) fn resolve_date(&mut self, utc: Hlc) -> Result<(), Refusal> {
        let ahead = self.options.deliver_at_millis.map_or(0, |at| at.saturating_sub(utc.millis()));
        self.options.delay_millis = self.options.delay_millis.max(ahead);
        if ahead > limits::DATE_AHEAD_MILLIS_MAX { Err(Refusal::DateTooFar) } else { Ok(()) }
    }

    /// Checks everything but the name of the queue.
    pub(super) fn check_contents(&self, body_bytes_max: u32) -> Result<(), Invalid> {
        let Self { sent, message, options, .. } = self;
        message.check_fields(true, body_bytes_max)?;
        check_millis(options.ttl_millis.unwrap_or(1), 1, limits::RETENTION_MILLIS_MAX)?;
        check_at_most(message.headers.count, limits::OPERATION_HEADERS_MAX)?;
        check_at_most(sent.len as usize - message.body.len(), limits::OPERATION_HEADERS_BYTES_MAX)?;
        check_millis(options.delay_millis, 0, limits::DELAY_MILLIS_MAX)?;
        let check_text = |text: &String| check_count(text.len() as u64, limits::KEY_BYTES_MAX);
        options.group.iter().try_for_each(check_text)?;
        options.key.iter().try_for_each(|(key, window_millis)| {
            check_text(key)?;
            check_millis(*window_millis, 1, limits::DELAY_MILLIS_MAX)
        })
    }
}
