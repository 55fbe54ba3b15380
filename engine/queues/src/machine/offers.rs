//! Tells the leader which receives may wait, and which sends they wait for. These are guesses on the applied state:
//! a wrong one costs an empty receive or a second commit. Next: `engine::engine::offers`.

use crate::machine::Queues;
use crate::protocol;
use crate::protocol::command::{Command, Query, Reply};
use crate::protocol::message::ReceiveMode;
use crate::protocol::operation::{Action, Operation, SendOptions, Settlement};
use crate::protocol::request::{RequestKind, SendMessages};
use crate::protocol::transaction::TransactionView;
use crate::state::queue::watch_key;
use crate::store::message::QueueId;
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::limits;
use engine::limits::bounds::network::FORETOLD_MAX;
use engine::state_machine::unstable::Offering;
use engine::time::Micros;
use xxhash_rust::xxh3::xxh3_64;

impl Reply {
    /// The command that gives back what this reply to `receive` has leased, at no cost of an attempt.
    #[doc(hidden)]
    #[must_use]
    pub fn return_command(&self, receive: &[u8]) -> Option<Vec<u8>> {
        let queue = protocol::decode(receive, limits::BODY_BYTES_MAX)?.queue;
        let returns = Vec::from_iter(self.leases().into_iter().map(|it| (it, Settlement::Return)));
        let mut command = Vec::new();
        (!returns.is_empty()).then(|| {
            Operation::new(queue, Action::Settle(returns)).encode_into(&mut command);
            command
        })
    }
}

impl Queues {
    /// When a third of a queue's idle timeout has passed, so that its consumer should show itself in the log.
    fn keepalive_due(&self, queue: QueueId) -> Option<Hlc> {
        let queue = &self.state.queues[queue];
        let unused = queue.meta.ends_at.zip(queue.meta.unused_millis_max());
        let unused = unused.map(|(at, millis)| at.millis().saturating_sub(millis - millis / 3));
        let received_at = queue.history.received_at.millis();
        let abandoned = queue.meta.abandon_after_millis().map(|millis| received_at + millis / 3);
        unused.into_iter().chain(abandoned).min().map(Hlc::from_millis)
    }
}

fn is_immediate(options: &SendOptions) -> bool {
    options.delay_millis == 0 && options.deliver_at_millis.is_none()
}

impl Offering<Reply> for Queues {
    fn watch_for(&self, command: &[u8], log_time: Micros) -> Option<(Vec<u8>, Option<Micros>)> {
        let request = protocol::decode(command, self.body_bytes_max)?;
        let (RequestKind::Receive { mode, .. } | RequestKind::ReceiveAs { mode, .. }) =
            request.verb
        else {
            return None;
        };
        // Neither a take can be undone, nor a receive whose retry under its key has got the messages.
        let may_wait =
            matches!(mode, ReceiveMode::Lease { millis: limits::OFFERED_LEASE_MILLIS_MIN.. })
                && request.terms.is_none_or(|it| it.options.once.is_none())
                && self.state.legacy.has_level(request.level)
                && request.check(self.body_bytes_max).is_ok()
                && self.state.check_precondition(&request).is_ok();
        let due = self.state.queues.find(request.queue).and_then(|it| self.keepalive_due(it));
        let time_max = due.map(|it| Micros::from_millis(it.millis()).since(log_time));
        (may_wait && time_max != Some(Micros::ZERO))
            .then(|| (Query::Available { queue: request.queue.into() }.encode(), time_max))
    }

    fn foretell(&self, command: &[u8], keys: &mut Vec<u64>) -> u64 {
        let mut work = 1;
        if let Some((_, queue)) = Command::first_message_id_and_queue(command) {
            keys.push(xxh3_64(queue));
        } else if Operation::is_send(command) {
            if let Some(request) = protocol::decode(command, self.body_bytes_max)
                && let RequestKind::Send { messages: SendMessages::WithOptions(all), .. } =
                    &request.verb
                && all.iter().any(|it| is_immediate(&it.options))
            {
                keys.push(watch_key(request.queue));
            }
        } else if let Some(transaction) = TransactionView::decode(command) {
            let puts = transaction.put.iter().take(FORETOLD_MAX.get());
            for put in puts.filter(|it| is_immediate(&it.sending.options)) {
                match put.publish {
                    Some(_) => self.state.foretell_copies(put, keys, &mut work),
                    None => keys.push(watch_key(put.to())),
                }
            }
        }
        work
    }

    fn undo(&self, command: &[u8], reply: &Reply) -> Option<Vec<u8>> {
        reply.return_command(command)
    }
}
