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
                vec![(10_000, Fact::Polled)],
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
