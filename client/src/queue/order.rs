//! Sets and lists the delivery order of queues. The protocol has no dedicated command for this.
//!
//! Next: `queues::order_by_sent_at` for how it is done.

use crate::api::Client;
use crate::error::{CallError, invalid};
use crate::freshness::ReadFrom;
use crate::message::Order;
use queues::{
    Command, Invalid, ORDER_WINDOW_MILLIS_MAX, ORDERED_NAME_BYTES_MAX, Retention, order_by_sent_at,
    queue_and_reorder_window, reorder_buffer_list_cursor,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// The name and limits of the internal queue that gives `queue` this order.
pub(super) fn reorder_buffer_settings(
    queue: &str,
    order: Order,
) -> Result<(String, Retention), CallError> {
    let window = match order {
        Order::Log => None,
        Order::SentAt { window } => Some(u64::try_from(window.as_millis()).unwrap_or(u64::MAX)),
    };
    let max = ORDER_WINDOW_MILLIS_MAX;
    if let Some(millis) = window.filter(|window| !(1..=max).contains(window)) {
        return Err(invalid(Invalid::Span { millis, max }));
    }
    if queue.len() > ORDERED_NAME_BYTES_MAX {
        return Err(invalid(Invalid::QueueName { bytes: queue.len() as u64 }));
    }
    let Command::Configure { queue: buffer, retention } = order_by_sent_at(queue, window) else {
        unreachable!("`order_by_sent_at` returns a `Configure` command")
    };
    Ok((buffer, retention))
}

impl Client {
    /// The queues that deliver in the order of sending, each with its reordering window.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn ordered_queues(&self) -> Result<BTreeMap<String, Duration>, CallError> {
        // Each such queue has an internal queue as its reorder buffer, whose name sorts before all ordinary queue
        // names.
        let queues =
            self.reader(ReadFrom::Leader).list_after(Some(reorder_buffer_list_cursor())).await?;
        let ordered = queues.value.iter().filter_map(queue_and_reorder_window);
        let window =
            |(queue, millis): (&str, u64)| (queue.to_owned(), Duration::from_millis(millis));
        Ok(ordered.map(window).collect())
    }
}
