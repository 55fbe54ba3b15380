//! Each rule, on the shortest history that breaks it and on one that just keeps it.

use super::*;

const OUTAGE: Span = Span { from: 1_100, to: 9_000 };

/// The finding for a queue with these limits, to which item 0 is sent at time 0.
fn finding(limits: Limits, message: Item, facts: Vec<(u64, Fact)>, outages: &[Span]) -> String {
    let start = [
        (0, Fact::Created(limits)),
        (0, Fact::Sent { message: Item { to: "q", ..message }, is_confirmed: true }),
    ];
    let events = start.into_iter().chain(facts).map(|(at, fact)| Event {
        queue: "q",
        span: Span { from: at, to: at },
        fact,
    });
    let text = check(&Vec::from_iter(events), outages).err().unwrap_or_default();
    text.split(':').next().unwrap_or_default().to_owned()
}

fn handled(item: u64, end: End) -> (u64, Fact) {
    (1_000, Fact::Handled { item, lease_ms: 2_000, end })
}

#[test]
fn a_message_is_acknowledged_once_and_within_its_times() {
    let (plain, ack) = (Item::default(), |item| handled(item, End::Acknowledged));
    for (message, facts, expected) in [
        (plain, vec![ack(0)], ""),
        (plain, vec![(5, Fact::Discarded(None))], ""),
        (plain, vec![(5, Fact::Discarded(Some(1))), handled(0, End::Failed)], "lost"),
        (plain, vec![ack(0), ack(0)], "duplicated"),
        (plain, vec![ack(0), ack(1)], "invented"),
        (Item { delay_ms: 2_000, ..plain }, vec![ack(0)], "early"),
        (Item { ttl_ms: Some(100), ..plain }, vec![ack(0)], "expired"),
        (
            plain,
            vec![ack(0), (5, Fact::Balanced { entered: 2, held: 0, removed: 1 })],
            "unbalanced",
        ),
    ] {
        assert_eq!(finding(Limits::default(), message, facts, &[]), expected);
    }
}

#[test]
fn an_outage_counts_towards_no_limit() {
    let (none, counted) =
        (Limits::default(), |dead_lettered| (10_000, Fact::Counted { held: 0, dead_lettered }));
    for outages in [&[][..], &[OUTAGE]] {
        for (limits, facts, expected) in [
            (Limits { max_age_ms: Some(5_000), ..none }, vec![counted(0)], "lost"),
            (
                Limits { abandon_after_ms: Some(5_000), ..none },
                vec![(10_000, Fact::Polled { max: 1 })],
                "lost",
            ),
            (
                Limits { max_deliveries: Some(1), ..none },
                vec![handled(0, End::Lapsed), handled(0, End::Acknowledged), counted(1)],
                "blamed",
            ),
        ] {
            assert_eq!(
                finding(limits, Item::default(), facts, outages),
                if outages.is_empty() { "" } else { expected }
            );
        }
    }
}

/// The finding for a queue with one delivery for each message, to which item 0 is sent at time 0.
fn finding_with_spans(facts: Vec<(u64, u64, Fact)>) -> String {
    let message = Item { to: "q", ..Item::default() };
    let start = [
        (0, 0, Fact::Created(Limits { max_deliveries: Some(1), ..Limits::default() })),
        (0, 0, Fact::Sent { message, is_confirmed: true }),
        (900, 1_000, handled(0, End::Acknowledged).1),
    ];
    let events = start.into_iter().chain(facts);
    let events = events.map(|(from, to, fact)| Event { queue: "q", span: Span { from, to }, fact });
    check(&Vec::from_iter(events), &[]).err().unwrap_or_default()
}

#[test]
fn a_healthy_majority_confirms_and_delivers_in_time() {
    let available = |to, limit_ms| (0, to, Fact::Available { limit_ms, has_all_nodes: true });
    let send = |at| {
        let message = Item { number: at, to: "q", ..Item::default() };
        [(at, at, Fact::Sent { message, is_confirmed: true }), (at, at, Fact::Discarded(Some(at)))]
    };
    assert_eq!(finding_with_spans(vec![available(1_500, 1_500)]), "");
    let finding = finding_with_spans(vec![available(1_501, 1_500)]);
    assert!(finding.starts_with("stalled: no send was confirmed from 0 to 1501 ms"), "{finding}");
    let finding =
        finding_with_spans(send(1_400).into_iter().chain([available(2_600, 1_500)]).collect());
    assert!(
        finding.starts_with("stalled: no message was delivered from 1000 to 2600"),
        "{finding}"
    );
}

#[test]
fn an_unanswered_receive_explains_a_dead_letter_only_if_its_response_may_have_been_lost() {
    for (reliable_from, is_blamed) in [(100, true), (101, false)] {
        let finding = finding_with_spans(vec![
            (100, u64::MAX, Fact::Polled { max: 1 }),
            (reliable_from, 5_000, Fact::Reliable),
            (6_000, 6_000, Fact::Counted { held: 0, dead_lettered: 1 }),
        ]);
        assert_eq!(finding.starts_with("blamed"), is_blamed, "{finding}");
    }
}
