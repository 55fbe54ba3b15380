//! Producers whose deadlines have to hold through stalls, long outages and wrong clocks.

use super::broker::{Answer, Request};
use super::checker::facts::{Fact, Item, Name};
use super::user::{User, join_all, put};
use crate::scenario::applications::STALLED_AGE_LIMIT_MS;
use queues::Action;
use std::cell::Cell;
use std::collections::BTreeMap;

/// Near the limit, and beyond most outages.
const DATE_AHEAD_MS: u64 = 360 * 86_400_000;

pub(super) async fn run(user: &User<'_>) {
    join_all(vec![
        Box::pin(dates(user, "appointments")),
        Box::pin(keys(user, "payments")),
        Box::pin(times_to_live(user, "offers")),
        Box::pin(age_limit(user, "readings")),
    ])
    .await;
}

/// The dates are never reached, so they are read back.
async fn dates(user: &User<'_>, queue: Name) {
    let mut dates = BTreeMap::new();
    while user.is_producing() {
        let (item, date) = (user.new_item(queue), user.utc_ms() + DATE_AHEAD_MS);
        let mut it = put(item, item.number);
        it.options.deliver_at_millis = Some(date);
        let reply = user.act(queue, Action::Send(vec![(it.message, it.options)])).await;
        dates.insert(item.number, (reply.span, date));
        user.pause(700).await;
    }
    let (all, timeline) = loop {
        let before = user.call(Request::Timeline).await.answer;
        if let Answer::Listed(all) = user.call(Request::Browse(queue)).await.answer
            && user.call(Request::Timeline).await.answer == before
            && let Answer::Timeline(timeline) = before
        {
            break (all, timeline);
        }
        user.pause(400).await;
    };
    for it in all {
        let (sent, sent_ms) = dates[&super::broker::item_of(&it.message)];
        let stored_ms = it.due.map(|due| timeline.utc(due).millis());
        user.record(queue, sent, Fact::Dated { sent_ms, stored_ms });
    }
}

/// Nearly every outage comes between a send and its repetition.
async fn keys(user: &User<'_>, queue: Name) {
    let (is_over, queues) = (&Cell::new(false), &[queue]);
    let producer = async {
        while user.is_producing() {
            let item = Item { is_keyed: true, repeated_after_ms: 1_000, ..user.new_item(queue) };
            user.send(&[item]).await;
        }
        user.drain(queues, is_over).await;
    };
    user.create_queue(queue, |_| {}).await;
    join_all(vec![Box::pin(producer), user.consume(queue, 8, is_over)]).await;
}

/// The consumer falls behind, so the next message is always about to expire.
async fn times_to_live(user: &User<'_>, queue: Name) {
    let consumer = async {
        while user.is_producing() {
            for it in user.receive(queue, 1).await {
                let end = user.commit(&[it], Vec::new()).await.end();
                user.finish(&[it], end);
            }
            user.pause(500).await;
        }
    };
    user.create_queue(queue, |_| {}).await;
    let producer = user.produce(|| Item { ttl_ms: Some(1_000), ..user.new_item(queue) });
    join_all(vec![Box::pin(producer), Box::pin(consumer)]).await;
}

/// There is no consumer. The sends are so frequent that they show for how long the cluster is up.
async fn age_limit(user: &User<'_>, queue: Name) {
    user.create_queue(queue, |it| it.retention.max_age_millis = Some(STALLED_AGE_LIMIT_MS)).await;
    while user.is_producing() {
        user.send(&[user.new_item(queue)]).await;
        if user.one_in(5) {
            user.count(queue).await;
        }
        user.sleep(200).await;
    }
}
