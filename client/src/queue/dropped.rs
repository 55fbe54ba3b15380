//! Lists, restores and discards the messages that a queue's rules dropped. Every call needs feature level 10.

use super::{Queue, QueueError, check_bounds};
use crate::api::{Client, millis};
use crate::attempts::Attempts;
use crate::error::{invalid, unexpected};
use crate::message::{check_queue, decode};
use engine::ids::Position;
use engine::limits::{FAILURES_PER_READ_MAX, MESSAGES_PER_RECEIVE_MAX};
use queues::{
    Action, DroppedFilter, DroppedInfo, DroppedPage, DroppedProgress, DroppedStatus, Inquiry,
    KeepDropped, Message, Outcome, is_copy,
};
use std::ops::ControlFlow;
use std::time::Duration;

const RESTORES_PER_STEP_MAX: u32 = 1_024;
/// Each step of a blocked restore is a log entry, so the pause between steps doubles within these bounds.
const BLOCKED_PAUSE_MIN: Duration = Duration::from_millis(10);
const BLOCKED_PAUSE_MAX: Duration = Duration::from_secs(1);

/// A message that can be restored.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct DroppedMessage {
    /// When and why it was dropped.
    pub info: DroppedInfo,
    /// The message as it was sent.
    pub message: Message,
}

impl DroppedMessage {
    /// The topic to which the message was published, if it is a copy.
    #[must_use]
    pub fn topic(&self) -> Option<&str> {
        is_copy(self.info.receipt.position).then_some(&self.message.to)
    }
}

/// A page of [`Queue::dropped`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct DroppedList {
    /// In the order of their drops. Only the last page can be empty.
    pub messages: Vec<DroppedMessage>,
    /// The filter for the next page; `None` after the last.
    pub rest: Option<DroppedFilter>,
    /// How many dropped messages the queue keeps, matching or not.
    pub kept: u64,
}

impl Client {
    /// How many dropped messages the cluster keeps, and in which queues. Needs the permission to observe.
    pub async fn dropped_status(&self) -> Result<DroppedStatus, QueueError> {
        match self.inquire(Inquiry::DroppedStatus, QueueError::Aborted).await? {
            Outcome::DroppedStatus(status) => Ok(*status),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Sets how long queues keep dropped messages by default, up to 100 years; zero keeps none. It also applies to
    /// the messages that are already kept. Needs the permission to administer.
    pub async fn set_keep_dropped(&self, retention: Duration) -> Result<(), QueueError> {
        let (keep, mut attempts) = (KeepDropped(millis(retention)), Attempts::new(self, true));
        loop {
            let (mut command, has_level_11) = (Vec::new(), attempts.has_level_11);
            match has_level_11 {
                true => keep.encode_as_of(
                    self.read_from_leader(Inquiry::DroppedStatus).await?.at,
                    &mut command,
                ),
                false => keep.encode_into(&mut command),
            }
            match self.submit_encoded(command, QueueError::Aborted).await {
                Err(error) if attempts.should_repeat(&error, has_level_11) => {}
                done => return done.map(drop),
            }
        }
    }
}

impl Queue {
    /// The first dropped messages that match: at most `max`, and at most 256. The queue need not exist. Like all calls
    /// on dropped messages, it fails with [`QueueError::TooOld`] below feature level 10.
    pub async fn dropped(
        &self,
        mut filter: DroppedFilter,
        max: usize,
    ) -> Result<DroppedList, QueueError> {
        check_bounds("messages to list", max.min(FAILURES_PER_READ_MAX), FAILURES_PER_READ_MAX)?;
        loop {
            let (page, bodies) =
                self.dropped_page(filter, max.try_into().unwrap_or(u32::MAX)).await?;
            match page.rest {
                Some(rest) if page.messages.is_empty() => filter = rest,
                rest => {
                    let pairs = page.messages.into_iter().zip(bodies);
                    let messages = pairs.map(|(info, message)| DroppedMessage { info, message });
                    return Ok(DroppedList { messages: messages.collect(), rest, kept: page.kept });
                }
            }
        }
    }

    /// Moves the matching dropped messages to the end of the queue, which must exist, and returns their number.
    ///
    /// It waits without a deadline while the queue or the cluster is full. It takes effect in steps, and each message
    /// moves once, so it is safe to cancel, and to repeat after an error.
    ///
    /// ```no_run
    /// # async fn example(orders: client::Queue) -> Result<(), client::QueueError> {
    /// let mut filter = client::DroppedFilter::default();
    /// filter.cause = Some(client::DropCause::MaxDeliveries);
    /// println!("restored {}", orders.restore_dropped(filter).await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn restore_dropped(&self, filter: DroppedFilter) -> Result<u64, QueueError> {
        Ok(self.restore_dropped_with(filter, |_| ControlFlow::Continue(())).await?.count)
    }

    /// Like [`restore_dropped`](Self::restore_dropped), but reports the total so far between steps, also while it
    /// waits. If `on_progress` breaks, the result has the filter with which to continue.
    pub async fn restore_dropped_with(
        &self,
        filter: DroppedFilter,
        on_progress: impl FnMut(&DroppedProgress) -> ControlFlow<()>,
    ) -> Result<DroppedProgress, QueueError> {
        run_steps(filter, |it| self.restore_dropped_step(it, RESTORES_PER_STEP_MAX), on_progress)
            .await
    }

    /// Destroys the matching dropped messages, and returns their number. The queue need not exist. It takes effect in
    /// steps, so some may be gone after an error.
    pub async fn discard_dropped(&self, filter: DroppedFilter) -> Result<u64, QueueError> {
        Ok(self.discard_dropped_with(filter, |_| ControlFlow::Continue(())).await?.count)
    }

    /// Like [`discard_dropped`](Self::discard_dropped), with progress as in
    /// [`restore_dropped_with`](Self::restore_dropped_with).
    pub async fn discard_dropped_with(
        &self,
        mut filter: DroppedFilter,
        on_progress: impl FnMut(&DroppedProgress) -> ControlFlow<()>,
    ) -> Result<DroppedProgress, QueueError> {
        if filter.up_to.is_none() {
            // So that a request which is delayed destroys nothing that is dropped meanwhile.
            filter.up_to = Some(Position { index: self.read_index().await?, offset: u32::MAX });
        }
        run_steps(filter, |it| self.discard_dropped_step(it), on_progress).await
    }

    /// One request of a listing.
    #[doc(hidden)]
    pub async fn dropped_page(
        &self,
        filter: DroppedFilter,
        max: u32,
    ) -> Result<(DroppedPage, Vec<Message>), QueueError> {
        check_queue(&self.name).map_err(invalid)?;
        let inquiry = Inquiry::Dropped { queue: self.name.clone(), filter: filter.into(), max };
        let (reply, bodies) = self.client.query_leader(inquiry).await?;
        match self.decode_outcome(reply)?.0 {
            Outcome::Dropped(page) if page.messages.len() == bodies.len() => {
                Ok((*page, bodies.iter().map(|it| decode(it)).collect::<Result<_, _>>()?))
            }
            other => Err(unexpected(&other).into()),
        }
    }

    /// One request of a restore.
    #[doc(hidden)]
    pub async fn restore_dropped_step(
        &self,
        filter: DroppedFilter,
        max: u32,
    ) -> Result<DroppedProgress, QueueError> {
        check_bounds("messages to restore", max as usize, MESSAGES_PER_RECEIVE_MAX)?;
        let places = vec![0; max as usize];
        self.perform_step(Action::RestoreDropped { filter: filter.into(), places }).await
    }

    /// One request of a discard.
    #[doc(hidden)]
    pub async fn discard_dropped_step(
        &self,
        filter: DroppedFilter,
    ) -> Result<DroppedProgress, QueueError> {
        self.perform_step(Action::DiscardDropped(filter.into())).await
    }

    async fn perform_step(&self, action: Action) -> Result<DroppedProgress, QueueError> {
        match self.perform(action).await? {
            (Outcome::DroppedProgress(progress), _) => Ok(*progress),
            (other, _) => Err(unexpected(&other).into()),
        }
    }
}

async fn run_steps<F: Future<Output = Result<DroppedProgress, QueueError>>>(
    mut filter: DroppedFilter,
    step: impl Fn(DroppedFilter) -> F,
    mut on_progress: impl FnMut(&DroppedProgress) -> ControlFlow<()>,
) -> Result<DroppedProgress, QueueError> {
    let (mut total, mut pause) = (0, BLOCKED_PAUSE_MIN);
    loop {
        let mut progress = step(filter).await?;
        if progress.count > 0 {
            pause = BLOCKED_PAUSE_MIN;
        }
        total += progress.count;
        progress.count = total;
        match progress.rest {
            Some(rest) if on_progress(&progress).is_continue() => filter = rest,
            _ => return Ok(progress),
        }
        if progress.is_blocked {
            tokio::time::sleep(pause).await;
            pause = BLOCKED_PAUSE_MAX.min(2 * pause);
        }
    }
}
