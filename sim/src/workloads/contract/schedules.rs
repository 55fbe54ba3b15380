//! The owner of some schedules. It sends markers to their queues, so that each queue is a history for `tick_checker`.

use super::broker::{Answer, Request};
use super::checker::facts::{Fact, Item, Name};
use super::tick_checker::{Entry, Promise, Timetable};
use super::user::{User, join_all, put};
use engine::hlc::Hlc;
use engine::probes::Probe;
use engine::timekeeping::Timeline;
use queues::{Action, Message, ScheduleAction, ScheduleSettings, TICK_HEADER};

/// The body of a marker is its index here.
const MARKERS: [Entry; 4] = [Entry::Running, Entry::Changing, Entry::Stopped, Entry::Probe];

fn entry_of(message: &Message) -> Entry {
    let Some((_, header)) = message.headers.iter().find(|it| it.0 == TICK_HEADER) else {
        return MARKERS[super::broker::item_of(message) as usize];
    };
    // A version 7 UUID begins with its time.
    let millis = (u128::from_be_bytes(message.id.0) >> 80) as u64;
    assert_eq!((header, &message.body[..]), (&Hlc::from_millis(millis).to_rfc3339(), &b"run"[..]));
    Entry::Tick(millis)
}

pub(super) async fn run(user: &User<'_>) {
    let promise =
        |timetable, choices: &[u64]| Promise { timetable, catch_up_ms: user.pick(choices) };
    join_all(vec![
        Box::pin(own(
            user,
            "pulse",
            promise(Timetable::EverySeconds(1), &[0, 3_000, 60_000]),
            false,
        )),
        Box::pin(own(user, "poll", promise(Timetable::EverySeconds(2), &[5_000, 60_000]), true)),
        Box::pin(own(
            user,
            "nightly",
            promise(Timetable::HalfPastTwoInBerlin, &[300_000, 366 * 86_400_000]),
            false,
        )),
    ])
    .await;
}

async fn own(user: &User<'_>, queue: Name, promise: Promise, is_restless: bool) {
    let mut settings = match promise.timetable {
        Timetable::EverySeconds(seconds) => ScheduleSettings::new(format!("*/{seconds} * * * * *")),
        Timetable::HalfPastTwoInBerlin => {
            ScheduleSettings::new("30 2 * * *").time_zone("Europe/Berlin")
        }
    };
    (settings.body, settings.catch_up_millis) = ("run".into(), promise.catch_up_ms);
    let set = || ScheduleAction::Set(settings.clone().into());
    // An attempt with an unknown outcome may still take effect later, so nothing that contradicts it may follow.
    let change = async |action, result| {
        let reply = user.act(queue, Action::Schedule { name: "s".into(), action }).await;
        assert!(reply.is_done() || reply.unknown > 0, "{queue}: {:?}", reply.answer);
        mark(user, queue, result).await;
        reply.unknown == 0
    };
    let mut is_certain = change(set(), Entry::Running).await;
    while user.is_producing() {
        user.pause(2_000).await;
        if !is_restless {
            // As an application does at each start.
            is_certain &=
                user.act(queue, Action::Schedule { name: "s".into(), action: set() }).await.unknown
                    == 0;
        } else if is_certain {
            mark(user, queue, Entry::Changing).await;
            is_certain = change(ScheduleAction::Pause, Entry::Stopped).await;
            user.pause(1_500).await;
            if is_certain {
                mark(user, queue, Entry::Changing).await;
                is_certain = change(ScheduleAction::Resume, Entry::Running).await;
            }
        }
    }
    if is_restless && is_certain && user.one_in(2) {
        change(ScheduleAction::Delete, Entry::Stopped).await;
    }
    if let Err(what) = judge(user, queue, promise).await {
        user.declare(queue, Fact::Broken(what));
    }
}

async fn mark(user: &User<'_>, to: Name, marker: Entry) {
    let number = MARKERS.iter().position(|it| *it == marker).expect("a marker") as u64;
    let it = put(Item { number, to, ..Item::default() }, user.new_number());
    while !user
        .act(to, Action::Send(vec![(it.message.clone(), it.options.clone())]))
        .await
        .is_done()
    {
        user.pause(500).await;
    }
}

/// Waits until the schedule has caught up, which is never if it is stuck.
async fn judge(user: &User<'_>, queue: Name, promise: Promise) -> Result<(), String> {
    loop {
        let before = user.call(Request::Timeline).await.answer;
        for millis in [2_100, 300] {
            mark(user, queue, Entry::Probe).await;
            user.sleep(millis).await;
        }
        if let Answer::Listed(all) = user.call(Request::Browse(queue)).await.answer
            && let all =
                Vec::from_iter(all.iter().map(|it| (entry_of(&it.message), it.stamp.millis())))
            && user.call(Request::Timeline).await.answer == before
            && let Answer::Timeline(timeline) = before
            && promise.check(&all, &corrections(&all, &timeline))?
        {
            return Ok(());
        }
    }
}

/// The offsets from UTC that the timestamps of these messages go through, after the initial offset of zero.
fn corrections(all: &[(Entry, u64)], timeline: &Timeline) -> Vec<u64> {
    let offsets = all.iter().map(|it| it.1 - timeline.utc(Hlc::from_millis(it.1)).millis());
    let mut offsets = Vec::from_iter(offsets.skip_while(|it| *it == 0));
    offsets.dedup();
    Probe("a schedule's ticks span several corrections of the clock").hit_if(offsets.len() > 1);
    offsets
}
