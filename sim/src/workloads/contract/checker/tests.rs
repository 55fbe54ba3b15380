//! Each rule, on the shortest history that breaks it and on one that just keeps it.

use super::clocks::{ClockError, ClockErrors};
use super::facts::{End, Item, Limits, Span};
use super::*;

type Timed = (Name, u64, u64, Fact);

const OUTAGE: Span = Span { from: 1_100, to: 9_000 };
const NONE: Limits = Limits {
    max_deliveries: None,
    max_age_ms: None,
    max_messages: None,
    max_bytes: None,
    abandon_after_ms: None,
    copy_delay_ms: 0,
    has_dead_letter_queue: false,
    has_expiry_queue: false,
    quota_bytes: None,
    is_grouped: false,
    is_paused: false,
};

fn item(number: u64) -> Item {
    Item { number, to: "q", ..Item::default() }
}

fn at(time: u64, fact: Fact) -> Timed {
    ("q", time, time, fact)
}

fn sent(time: u64, message: Item) -> Timed {
    at(time, Fact::Sent { message, is_confirmed: true, repeats: 0, repeated_until: time })
}

/// A delivery with a lease of two seconds, which its consumer settles at `settled_ms`.
fn held(time: u64, item: u64, settled_ms: u64, end: End) -> Timed {
    at(time, Fact::Handled { item, lease_ms: 2_000, settled_ms, ended_ms: settled_ms, end })
}

fn handled(time: u64, item: u64, end: End) -> Timed {
    held(time, item, time, end)
}

fn ack(time: u64, item: u64) -> Timed {
    handled(time, item, End::Acknowledged)
}

fn counted(held: u64, delayed: u64, dead_lettered: u64) -> Timed {
    at(10_000, Fact::Counted { held, delayed, dead_lettered })
}

/// The name of the finding for a queue with these limits, to which `message` is sent at time 0.
fn finding_under(
    conditions: Conditions<'_>,
    limits: Limits,
    message: Item,
    facts: Vec<Timed>,
) -> String {
    let events = [at(0, Fact::Created(limits)), sent(0, message)].into_iter().chain(facts);
    let events =
        events.map(|(queue, from, to, fact)| Event { queue, span: Span { from, to }, fact });
    let text = check(&Vec::from_iter(events), conditions).err().unwrap_or_default();
    name_of(&text).unwrap_or(&text).to_owned()
}

fn finding(limits: Limits, message: Item, facts: Vec<Timed>) -> String {
    finding_under(Conditions::default(), limits, message, facts)
}

#[test]
fn a_message_is_acknowledged_once_and_within_its_times() {
    let plain = item(0);
    for (message, facts, expected) in [
        (plain, vec![ack(1_000, 0)], ""),
        (plain, vec![at(5, Fact::Discarded(None))], ""),
        (plain, vec![at(5, Fact::Discarded(Some(1))), handled(1_000, 0, End::Failed)], "lost"),
        (plain, vec![ack(1_000, 0), ack(1_000, 0)], "duplicated"),
        (plain, vec![ack(1_000, 0), ack(1_000, 1)], "invented"),
        (Item { delay_ms: 2_000, ..plain }, vec![ack(1_000, 0)], "early"),
        (Item { ttl_ms: Some(100), ..plain }, vec![ack(1_000, 0)], "expired"),
        (
            plain,
            vec![
                ack(1_000, 0),
                at(5, Fact::Balanced { entered: 2, held: 0, removed: 1, evicted: 0 }),
            ],
            "unbalanced",
        ),
        (plain, vec![counted(1, 0, 0)], "stuck"),
        (plain, vec![counted(2, 1, 0)], "blocked"),
    ] {
        assert_eq!(finding(NONE, message, facts), expected);
    }
}

#[test]
fn wrong_clocks_excuse_only_their_error_and_only_while_it_lasts() {
    let span = Span { from: 2_000, to: 20_000 };
    let errors = [ClockError { span, early_ms: 3_000, late_ms: 1_000, is_gradual: false }];
    let conditions = Conditions { clocks: ClockErrors(&errors), ..Conditions::default() };
    let delayed = |delay_ms| Item { delay_ms, ..item(0) };
    let mortal = Item { ttl_ms: Some(2_000), ..item(0) };
    let retry =
        Fact::Sent { message: item(0), is_confirmed: true, repeats: 1, repeated_until: 4_000 };
    for (message, facts, expected) in [
        (delayed(6_000), vec![ack(3_000, 0)], ""),
        (delayed(7_000), vec![ack(3_000, 0)], "early"),
        (delayed(2_000), vec![ack(1_000, 0)], "early"),
        (mortal, vec![ack(3_400, 0)], ""),
        (mortal, vec![ack(3_600, 0)], "expired"),
        (item(0), vec![held(3_000, 0, 5_000, End::Lapsed), ack(3_100, 0)], ""),
        (
            item(0),
            vec![held(30_000, 0, 32_000, End::Lapsed), held(30_100, 0, 31_000, End::Acknowledged)],
            "shared",
        ),
        (item(0), vec![at(0, retry), ack(1_000, 0), ack(5_000, 0)], "duplicated"),
        (delayed(2_000), Vec::new(), "lost"),
    ] {
        assert_eq!(finding_under(conditions, NONE, message, facts), expected, "{message:?}");
    }
}

#[test]
fn wrong_clocks_explain_only_a_loss_within_their_error() {
    let span = Span { from: 2_000, to: 20_000 };
    let errors = [ClockError { span, early_ms: 3_000, late_ms: 0, is_gradual: false }];
    let conditions = Conditions { clocks: ClockErrors(&errors), ..Conditions::default() };
    for (limit_ms, expected) in [(13_000, ""), (14_000, "lost")] {
        let (aging, mortal) = (
            Limits { max_age_ms: Some(limit_ms), ..NONE },
            Item { ttl_ms: Some(limit_ms), ..item(0) },
        );
        assert_eq!(finding_under(conditions, aging, item(0), vec![counted(0, 0, 0)]), expected);
        assert_eq!(finding_under(conditions, NONE, mortal, vec![counted(0, 0, 0)]), expected);
    }
}

#[test]
fn a_date_does_not_move() {
    for (stored_ms, expected) in [(Some(9_000), ""), (Some(9_001), "moved"), (None, "moved")] {
        let facts = vec![ack(1_000, 0), at(0, Fact::Dated { sent_ms: 9_000, stored_ms })];
        assert_eq!(finding(NONE, item(0), facts), expected);
    }
}

#[test]
fn an_age_limit_waits_only_for_a_bounded_uptime() {
    let limits = Limits { max_age_ms: Some(3_000), ..NONE };
    for (gap_ms, gone, expected) in [(200, 0, "overdue"), (200, 5, ""), (1_000, 0, "")] {
        let sends = 10_000 / gap_ms;
        let facts = (1..sends).map(|number| sent(number * gap_ms, item(number)));
        let facts = facts.chain([counted(sends - gone, 0, 0)]).collect();
        assert_eq!(finding(limits, item(0), facts), expected);
    }
}

#[test]
fn an_outage_counts_towards_no_limit() {
    for outages in [&[][..], &[OUTAGE]] {
        for (limits, facts, expected) in [
            (Limits { max_age_ms: Some(5_000), ..NONE }, vec![counted(0, 0, 0)], "lost"),
            (
                Limits { abandon_after_ms: Some(5_000), ..NONE },
                vec![at(10_000, Fact::Polled { max: 1 })],
                "lost",
            ),
            (
                Limits { max_deliveries: Some(1), ..NONE },
                vec![handled(1_000, 0, End::Lapsed)],
                "lost",
            ),
            (
                Limits { max_deliveries: Some(1), has_dead_letter_queue: true, ..NONE },
                vec![handled(1_000, 0, End::Lapsed), ack(9_500, 0), counted(0, 0, 1)],
                "blamed",
            ),
        ] {
            let conditions = Conditions { outages, ..Conditions::default() };
            let found = finding_under(conditions, limits, item(0), facts);
            assert_eq!(found, if outages.is_empty() { "" } else { expected });
        }
    }
}

#[test]
fn a_size_limit_evicts_only_for_a_new_message_that_fits() {
    let (one, small) =
        (Limits { max_messages: Some(1), ..NONE }, Limits { max_bytes: Some(1_000), ..NONE });
    for (limits, newer, evicted, expected) in [
        (one, item(1), 1, ""),
        (Limits { max_messages: Some(2), ..NONE }, item(1), 0, "lost"),
        (one, Item { delay_ms: 100, ..item(1) }, 1, "evicted"),
        (small, Item { padding: 900, ..item(1) }, 1, ""),
        (small, Item { padding: 1_000, ..item(1) }, 1, "oversized"),
    ] {
        let flow = at(2_000, Fact::Balanced { entered: 2, held: 0, removed: 2, evicted });
        assert_eq!(finding(limits, item(0), vec![sent(5, newer), ack(1_000, 1), flow]), expected);
    }
}

#[test]
fn no_setting_drops_a_message_that_no_consumer_could_have_had() {
    let subscribed = || at(0, Fact::Subscribed { topic: "t", subjects: &["s"] });
    for (ttl_ms, expected) in [(2_001, ""), (2_000, "undeliverable")] {
        let message = Item { to: "t", subject: Some("s"), ttl_ms: Some(ttl_ms), ..item(1) };
        let facts = vec![ack(1, 0), subscribed(), sent(5, message)];
        assert_eq!(finding(Limits { copy_delay_ms: 2_000, ..NONE }, item(0), facts), expected);
    }
    let idle = Fact::Created(Limits { abandon_after_ms: Some(1_000), ..NONE });
    let facts =
        vec![("dead", 0, 0, Fact::Serves("q")), ("dead", 0, 0, idle), handled(5, 0, End::Rejected)];
    assert_eq!(finding(Limits { has_dead_letter_queue: true, ..NONE }, item(0), facts), "deleted");
}

#[test]
fn each_tick_is_sent_or_skipped() {
    for (count, expected) in [(3, ""), (2, "unsent")] {
        let facts = vec![ack(1, 0), ("q", 0, 4_000, Fact::Ticking), at(4_000, Fact::Ticked(count))];
        assert_eq!(finding(NONE, item(0), facts), expected);
    }
}

#[test]
fn a_message_overtakes_another_only_by_its_priority_its_group_or_a_lost_response() {
    let grouped = Limits { is_grouped: true, ..NONE };
    for (limits, newer, unanswered_ms, expected) in [
        (NONE, item(1), 101, "reordered"),
        (NONE, item(1), 100, ""),
        (NONE, Item { priority: 1, ..item(1) }, 101, ""),
        (grouped, item(1), 101, "reordered"),
        (grouped, Item { group: Some("other"), ..item(1) }, 101, ""),
    ] {
        let unanswered = ("q", unanswered_ms, u64::MAX, Fact::Polled { max: 1 });
        assert_eq!(
            finding(limits, item(0), vec![sent(5, newer), unanswered, ack(100, 1), ack(200, 0)]),
            expected
        );
    }
}

#[test]
fn a_lost_response_explains_only_as_many_overtaken_messages_as_it_asked_for() {
    for (max, expected) in [(1, "reordered"), (2, "")] {
        let unanswered = ("q", 50, u64::MAX, Fact::Polled { max });
        let sends = [sent(5, item(1)), sent(9, item(2))];
        let facts = sends.into_iter().chain([unanswered, ack(100, 2), ack(200, 0), ack(200, 1)]);
        assert_eq!(finding(NONE, item(0), facts.collect()), expected);
    }
}

#[test]
fn a_restore_or_an_expiry_queue_excuses_only_a_message_that_a_limit_has_reached() {
    let aging = |max_age_ms| Limits { max_age_ms: Some(max_age_ms), ..NONE };
    for (limits, restores, expected) in [
        (NONE, true, "reordered"),
        (aging(5_000), true, "reordered"),
        (aging(1_000), true, ""),
        (Limits { max_messages: Some(1), ..NONE }, true, ""),
        (Limits { has_expiry_queue: true, ..aging(5_000) }, false, "reordered"),
        (Limits { has_expiry_queue: true, ..aging(1_000) }, false, ""),
    ] {
        let mut facts = vec![sent(5, item(1)), ack(1_000, 1), ack(2_000, 0)];
        facts.extend(restores.then(|| at(0, Fact::Restores)));
        assert_eq!(finding(limits, item(0), facts), expected, "{limits:?}");
    }
}

#[test]
fn a_stage_of_a_pipeline_delivers_in_the_order_of_the_transactions_before_it() {
    let passed = |time, item| {
        let (_, from, to, fact) = ack(time, item);
        ("next", from, to, fact)
    };
    for (first, expected) in [(0, ""), (1, "reordered")] {
        let start = [at(0, Fact::Feeds("next")), sent(0, item(1)), ack(100, 0), ack(200, 1)];
        let facts = start.into_iter().chain([passed(300, first), passed(400, 1 - first)]);
        assert_eq!(finding(NONE, item(0), facts.collect()), expected);
    }
}

#[test]
fn a_replay_holds_publications_back_in_their_order() {
    let published = |number| Item { to: "t", subject: Some("s"), ..item(number) };
    for (newer, expected) in [(item(2), ""), (published(2), "reordered")] {
        let replayed = Fact::Replayed { topic: "t", subjects: &["s"], is_complete: true };
        let start = [at(0, Fact::Subscribed { topic: "t", subjects: &["s"] }), at(0, replayed)];
        let rest = [sent(5, published(1)), sent(9, newer), ack(50, 0), ack(100, 2), ack(200, 1)];
        assert_eq!(finding(NONE, item(0), start.into_iter().chain(rest).collect()), expected);
    }
}

#[test]
fn only_a_message_that_may_have_been_restored_overtakes_what_a_replay_holds_back() {
    let published = |number, ttl_ms| Item { to: "t", subject: Some("s"), ttl_ms, ..item(number) };
    for (ttl_ms, restores, expected) in
        [(Some(90), true, ""), (Some(90), false, "reordered"), (Some(5_000), true, "reordered")]
    {
        let replayed = Fact::Replayed { topic: "t", subjects: &["s"], is_complete: true };
        let mut facts =
            vec![at(0, Fact::Subscribed { topic: "t", subjects: &["s"] }), at(0, replayed)];
        facts.extend(restores.then(|| at(0, Fact::Restores)));
        facts.extend([sent(5, published(1, None)), sent(9, published(2, ttl_ms))]);
        facts.extend([ack(50, 0), ack(100, 2), ack(200, 1)]);
        assert_eq!(finding(NONE, item(0), facts), expected, "{ttl_ms:?}");
    }
}

#[test]
fn a_replay_may_outwait_the_run_only_at_twice_the_quota() {
    for (quota_bytes, is_excused) in [(Some(128), true), (Some(129), false), (None, false)] {
        let facts = vec![
            at(0, Fact::Subscribed { topic: "t", subjects: &["s"] }),
            sent(5, Item { to: "t", subject: Some("s"), ..item(1) }),
            at(9, Fact::StillReplaying),
            at(9, Fact::Remaining(vec![0])),
        ];
        let blocker = Item { delay_ms: 90_000_000, ..item(0) };
        let finding = finding(Limits { quota_bytes, ..NONE }, blocker, facts);
        assert_eq!(finding.is_empty(), is_excused, "{quota_bytes:?}: {finding}");
    }
}

#[test]
fn a_purge_or_an_absence_explains_no_loss_after_it() {
    let purged = vec![at(5, Fact::Discarded(None)), handled(1_000, 0, End::Failed)];
    assert_eq!(finding(NONE, item(0), purged), "lost");
    for (sent_ms, expected) in [(5_000, ""), (7_000, "deleted")] {
        let polls = [6_000, 7_500].map(|time| at(time, Fact::Polled { max: 1 }));
        let facts = polls.into_iter().chain([sent(sent_ms, item(1))]).collect();
        assert_eq!(
            finding(Limits { abandon_after_ms: Some(5_000), ..NONE }, item(0), facts),
            expected
        );
    }
}

#[test]
fn a_message_or_a_group_has_one_consumer_at_a_time() {
    for (is_grouped, second, settled_ms, expected) in [
        (false, 0, 900, "shared"),
        (false, 0, 500, ""),
        (true, 1, 900, "shared"),
        (false, 1, 900, ""),
    ] {
        let both = [held(100, 0, settled_ms, End::Failed), held(500, second, 600, End::Failed)];
        let facts = both.into_iter().chain([sent(5, item(1)), ack(3_000, 0), ack(3_100, 1)]);
        assert_eq!(finding(Limits { is_grouped, ..NONE }, item(0), facts.collect()), expected);
    }
}

#[test]
fn a_healthy_majority_confirms_and_delivers_in_time() {
    for (to, has_second_send, expected) in
        [(1_500, false, ""), (1_501, false, "stalled"), (2_500, true, ""), (2_501, true, "stalled")]
    {
        let available = ("q", 0, to, Fact::Available { limit_ms: 1_500, has_all_nodes: true });
        let mut facts = vec![available, ack(1_000, 0), at(3_000, Fact::Discarded(None))];
        facts.extend(has_second_send.then(|| sent(1_400, item(1))));
        assert_eq!(finding(NONE, item(0), facts), expected);
    }
}

#[test]
fn an_unanswered_receive_explains_a_dead_letter_only_if_its_response_may_have_been_lost() {
    for (reliable_from, expected) in [(100, "blamed"), (101, "")] {
        let facts = vec![
            ("q", 100, u64::MAX, Fact::Polled { max: 1 }),
            ("q", reliable_from, 5_000, Fact::Reliable),
            ack(1_000, 0),
            counted(0, 0, 1),
        ];
        assert_eq!(finding(Limits { max_deliveries: Some(1), ..NONE }, item(0), facts), expected);
    }
}

#[test]
fn a_dropped_message_is_kept_intact_or_its_discard_is_counted() {
    for (padding, discards, expected) in
        [(Some(0), 0, ""), (None, 1, ""), (None, 0, "destroyed"), (Some(9), 0, "destroyed")]
    {
        let mut facts = vec![handled(1_000, 0, End::Rejected), at(0, Fact::Listed { discards })];
        facts.extend(padding.map(|padding| at(0, Fact::Kept { item: 0, padding })));
        assert_eq!(finding(NONE, item(0), facts), expected);
    }
}

#[test]
fn a_message_whose_date_passes_during_its_send_evicts_like_any_other() {
    for (is_dated, confirmed_ms, expected) in
        [(true, 104, "evicted"), (true, 105, ""), (false, 105, "evicted")]
    {
        let (.., send) = sent(5, Item { delay_ms: 100, is_dated, ..item(1) });
        let flow = at(2_000, Fact::Balanced { entered: 2, held: 0, removed: 2, evicted: 1 });
        let facts = vec![("q", 5, confirmed_ms, send), ack(1_000, 1), flow];
        assert_eq!(finding(Limits { max_messages: Some(1), ..NONE }, item(0), facts), expected);
    }
}

#[test]
fn a_purge_frees_earlier_keys_and_no_ids() {
    for (is_keyed, purged_ms, expected) in [
        (true, 20, ""),
        (true, 5, "duplicated"),
        (true, 25, "duplicated"),
        (false, 20, "duplicated"),
    ] {
        let message = Item { is_keyed, ..item(1) };
        let send =
            at(10, Fact::Sent { message, is_confirmed: true, repeats: 1, repeated_until: 22 });
        let facts = vec![send, ack(15, 1), at(purged_ms, Fact::Discarded(None)), ack(30, 1)];
        assert_eq!(finding(NONE, item(0), facts), expected);
    }
}

#[test]
fn a_send_that_is_repeated_after_a_purge_has_a_new_time_to_live() {
    for (is_keyed, at_ms, expected) in
        [(true, 6_000, ""), (true, 7_000, "expired"), (false, 6_000, "expired")]
    {
        let message = Item { is_keyed, ttl_ms: Some(1_000), ..item(1) };
        let send =
            at(10, Fact::Sent { message, is_confirmed: true, repeats: 1, repeated_until: 5_000 });
        let facts = vec![ack(5, 0), send, at(20, Fact::Discarded(None)), ack(at_ms, 1)];
        assert_eq!(finding(NONE, item(0), facts), expected);
    }
}

#[test]
fn a_delay_may_end_a_second_early_only_at_an_election_near_a_leap_second() {
    for (expects_leap_second, election_ms, at_ms, expected) in [
        (true, 500, 2_000, ""),
        (true, 500, 1_000, "early"),
        (true, 2_500, 2_000, "early"),
        (false, 500, 2_000, "early"),
    ] {
        let elections_ms = &[election_ms];
        let conditions = Conditions { expects_leap_second, elections_ms, ..Conditions::default() };
        let message = Item { delay_ms: 3_000, ..item(0) };
        assert_eq!(finding_under(conditions, NONE, message, vec![ack(at_ms, 0)]), expected);
    }
}

#[test]
fn an_expiry_may_be_a_second_late_after_an_outage_near_a_leap_second() {
    let outage = &[Span { from: 100, to: 900 }][..];
    for (outages, expects_leap_second, at_ms, expected) in [
        (outage, true, 2_400, ""),
        (outage, true, 2_600, "expired"),
        (outage, false, 2_400, "expired"),
        (&[], true, 2_400, "expired"),
    ] {
        let conditions = Conditions { outages, expects_leap_second, ..Conditions::default() };
        let message = Item { ttl_ms: Some(1_000), ..item(0) };
        assert_eq!(finding_under(conditions, NONE, message, vec![ack(at_ms, 0)]), expected);
    }
}

#[test]
fn the_tolerance_is_smaller_while_log_time_runs_without_a_break() {
    for (steady_until_ms, at_ms, expected) in [(5_000, 300, ""), (5_000, 299, "early"), (0, 0, "")]
    {
        let conditions = Conditions { steady_until_ms, ..Conditions::default() };
        let message = Item { delay_ms: 500, ..item(0) };
        assert_eq!(finding_under(conditions, NONE, message, vec![ack(at_ms, 0)]), expected);
    }
}

#[test]
fn a_lost_response_explains_no_message_that_is_delivered_within_its_lease() {
    let conditions = Conditions { unseen_lease_ms: 2_000, ..Conditions::default() };
    for (at_ms, expected) in [(1_549, "reordered"), (1_550, "")] {
        let unanswered = ("q", 50, u64::MAX, Fact::Polled { max: 1 });
        let facts = vec![sent(5, item(1)), unanswered, ack(100, 1), ack(at_ms, 0)];
        assert_eq!(finding_under(conditions, NONE, item(0), facts), expected);
    }
}

#[test]
fn a_delayed_message_is_overtaken_only_by_one_that_may_be_due_sooner_and_has_no_group() {
    let delayed = |number, delay_ms, is_dated| Item { delay_ms, is_dated, ..item(number) };
    for (is_grouped, sent_ms, newer, expected) in [
        (false, 5, delayed(1, 1_000, false), "reordered"),
        (false, 5, delayed(1, 999, false), ""),
        (false, 5, delayed(1, 1_000, true), ""),
        (false, 1_499, item(1), ""),
        (false, 1_500, item(1), "reordered"),
        (true, 5, item(1), "reordered"),
    ] {
        let facts = vec![sent(sent_ms, newer), ack(3_000, 1), ack(4_000, 0)];
        let limits = Limits { is_grouped, ..NONE };
        assert_eq!(finding(limits, delayed(0, 1_000, false), facts), expected, "{newer:?}");
    }
}

#[test]
fn a_purge_explains_no_message_that_was_gone_before_it() {
    for (limits, empty_ms, expected) in
        [(NONE, 50, "lost"), (NONE, 100, ""), (Limits { is_paused: true, ..NONE }, 50, "")]
    {
        let facts = vec![at(empty_ms, Fact::FoundEmpty), at(100, Fact::Discarded(None))];
        assert_eq!(finding(limits, item(0), facts), expected);
    }
}

#[test]
fn a_purge_explains_only_what_was_listed_before_it_or_sent_since() {
    for (sent_ms, items, expected) in [(5, vec![0, 1], ""), (5, vec![0], "lost"), (50, vec![0], "")]
    {
        let inspected = at(50, Fact::Inspected(items));
        let facts = vec![sent(sent_ms, item(1)), inspected, at(100, Fact::Discarded(None))];
        assert_eq!(finding(NONE, item(0), facts), expected);
    }
}

#[test]
fn a_message_that_is_not_due_within_the_run_is_still_there_at_its_end() {
    for (delay_ms, items, expected) in
        [(90_000_000, vec![0], ""), (90_000_000, Vec::new(), "lost"), (0, vec![0], "lost")]
    {
        let facts = vec![at(0, Fact::Remaining(items))];
        assert_eq!(finding(NONE, Item { delay_ms, ..item(0) }, facts), expected);
    }
}

#[test]
fn what_differs_at_level_10_is_excused_only_until_the_level_rises() {
    let span = Span { from: 0, to: 20_000 };
    let errors = [ClockError { span, early_ms: 3_600_000, late_ms: 0, is_gradual: false }];
    let cases = || {
        let published = Item { to: "t", subject: Some("s"), ..item(1) };
        let missed = [
            at(0, Fact::Subscribed { topic: "t", subjects: &["s"] }),
            at(0, Fact::Isolated),
            at(0, Fact::Listed { discards: 0 }),
            sent(5_000, published),
        ];
        let repeated =
            Fact::Sent { message: item(1), is_confirmed: true, repeats: 1, repeated_until: 6_000 };
        let of_ann = |number| Item { tenant: Some("ann"), ..item(number) };
        let overtaken =
            vec![sent(5_000, of_ann(1)), sent(5_005, of_ann(2)), ack(6_000, 2), ack(7_000, 1)];
        [
            (overtaken, "reordered"),
            (Vec::from(missed), "destroyed"),
            (vec![at(5_000, repeated), ack(5_000, 1), ack(7_000, 1)], "duplicated"),
            (vec![sent(5, Item { ttl_ms: Some(100), ..item(1) }), ack(5_000, 1)], "expired"),
            (vec![at(5_000, Fact::Dated { sent_ms: 1, stored_ms: Some(2) })], "moved"),
        ]
    };
    for level_11_from_ms in [5_000, 5_001] {
        let conditions =
            Conditions { clocks: ClockErrors(&errors), level_11_from_ms, ..Conditions::default() };
        for (mut facts, name) in cases() {
            facts.push(ack(1, 0));
            let expected = if level_11_from_ms == 5_000 { name } else { "" };
            assert_eq!(finding_under(conditions, NONE, item(0), facts), expected);
        }
    }
}

#[test]
fn a_consumer_that_waits_for_a_hanging_read_is_not_absent() {
    let hanging_reads = Some(Span { from: 100, to: 20_000 });
    let conditions = Conditions { hanging_reads, ..Conditions::default() };
    let limits = Limits { abandon_after_ms: Some(5_000), ..NONE };
    for (asked_ms, back_ms, expected) in
        [(200, 21_000, "lost"), (50, 21_000, ""), (3_500, 21_000, ""), (200, 25_000, "")]
    {
        let polls = [(asked_ms, u64::MAX), (back_ms, back_ms)];
        let facts = polls.map(|(from, to)| ("q", from, to, Fact::Polled { max: 1 }));
        assert_eq!(finding_under(conditions, limits, item(0), facts.into()), expected);
    }
}
