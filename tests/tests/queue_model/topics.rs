//! Histories that mix transactions and requests on topics with everything else, half of them under low bounds.
//!
//! `PROPTEST_CASES=20000 cargo test --release --test suites queue_model::topics` runs many more.

use super::operations::{changed, perform_watched, sending, settlement};
use super::{QUEUES, Run, Step, WINDOW_MILLIS, check_damage, check_pieces, step};
use engine::agreement::LEVEL_MAX;
use engine::ids::Position;
use engine::limits::bound::lowered::LoweredBoundsGuard;
use proptest::collection::vec;
use proptest::prelude::*;
use queues::{
    Action, CallId, Condition, FilterChoice, FilterScope, Inquiry, Operation, Outcome,
    Precondition, Put, QueueSettings, SUBJECT_HEADER, SeekTo, SendOptions, Subscription,
    SubscriptionSettings, SubscriptionsOf, Target, TopicAction, TopicInquiry, TopicOperation,
    TopicSettings, Transaction,
};
use sim::history::Request;
use sim::streams::Stream;

/// The first has the name of a queue.
const TOPICS: [&str; 3] = ["a", "t", "topic with a longer name"];
const SUBJECTS: [&str; 6] = ["", "x", "x", "x.y", "y", "x..y"];
const PATTERNS: [&str; 9] =
    ["", "x", "x.y", "x.*", "x.#", "#", "#.y", "#.y.#", "#.a word that fills thirty-two bytes.#"];

/// The bounds that a history may lower, each with the range of its values.
const BOUNDS: [(&str, u64, u64); 15] = [
    ("COMMAND_WORK_MAX", 4, 20),
    ("ENTRY_WORK_MAX", 8, 20),
    ("SUBSCRIPTIONS_PER_TOPIC_MAX", 2, 4),
    ("SUBSCRIPTIONS_PER_TARGET_MAX", 1, 3),
    ("FILTERS_PER_TOPIC_MAX", 1, 1),
    ("REPLAYS_MAX", 1, 2),
    ("REPLAYED_PER_ENTRY_MAX", 1, 3),
    ("REPLAY_BACKLOG_TARGET", 1, 6),
    ("LISTED_PER_PAGE_MAX", 1, 3),
    ("HOLDS_ENDED_PER_ENTRY_MAX", 1, 2),
    ("OVERRIDES_PER_QUEUE_MAX", 1, 2),
    ("PAGE_BYTES_TARGET", 1, 1_200),
    ("DROPS_PER_ENTRY_MAX", 1, 3),
    ("ENDINGS_PER_ENTRY_MAX", 1, 2),
    ("STATE_BYTES_MAX", 24 * 1024, 28 * 1024),
];

pub(super) fn lower_bounds(seed: u64) -> LoweredBoundsGuard {
    let stream = &mut Stream::new(seed, "bounds");
    let mut lowered = Vec::new();
    for (name, low, high) in BOUNDS {
        if seed.is_multiple_of(2) && stream.one_in(3) {
            lowered.push((name, stream.between(low, high)));
        }
    }
    LoweredBoundsGuard::new(lowered)
}

fn inquire(run: &Run, inquiry: TopicInquiry) -> Option<Outcome> {
    Outcome::of(&run.model.queues.read(&Request::Inquiry(Inquiry::Topics(inquiry))))
}

/// Generates a random request that is usually valid for the current state.
pub(super) fn draw(run: &Run, seed: u64) -> Request {
    let stream = &mut Stream::new(seed, "topics");
    let queue = stream.weighted(&[3, 2, 1]);
    let settings = match Outcome::of(
        &run.model
            .queues
            .read(&Request::Inquiry(Inquiry::Describe { queue: QUEUES[queue].into() })),
    ) {
        Some(Outcome::Described(it)) => Some(it.settings),
        _ => None,
    };
    let action = match stream.weighted(&[10, 8, 2, 2]) {
        0 => return Request::Transaction(transaction(stream, run)),
        1 => return Request::Topic(topic_operation(stream, run)),
        2 => {
            let is_grouped = settings.is_some_and(|it| it.grouped);
            let (message, options) = sending(stream, run, queue, is_grouped);
            Action::Send(vec![(message, with_urgency(stream, options))])
        }
        _ if settings.is_none() => Action::Create(queue_settings(stream, queue, settings)),
        _ => Action::Update(queue_settings(stream, queue, settings)),
    };
    Request::Operation(Operation::new(QUEUES[queue], action))
}

fn queue_settings(
    stream: &mut Stream,
    queue: usize,
    old: Option<QueueSettings>,
) -> Box<QueueSettings> {
    let mut it = changed(stream, QUEUES[queue], old.unwrap_or_default());
    it.copy_delay_millis = stream.pick(&[0, 0, 0, 15]);
    let other = QUEUES[(queue + 1 + stream.below(2)) % QUEUES.len()];
    it.expired_to = stream.one_in(3).then(|| other.into());
    it.abandon_after_millis = stream.one_in(5).then(|| stream.pick(&[1, 30, 100, 1_500]));
    it.share_bytes = stream.one_in(8).then(|| stream.between(2_500, 5_000));
    it
}

fn with_urgency(stream: &mut Stream, mut options: SendOptions) -> SendOptions {
    options.priority = stream.pick(&[0, 0, 0, 0, 1, 1, 9]);
    options.ttl_millis = stream.one_in(3).then(|| stream.skewed(1, 200));
    options
}

fn pick_topic(stream: &mut Stream) -> String {
    TOPICS[stream.weighted(&[4, 2, 1])].into()
}

fn precondition(stream: &mut Stream, run: &Run, topic: &str) -> Precondition {
    let revision = match inquire(run, TopicInquiry::Describe { topic: topic.into() }) {
        Some(Outcome::Topic(it)) => it.revision + stream.pick(&[0, 0, 1]),
        _ => 0,
    };
    [Precondition::None, Precondition::Exists, Precondition::Revision(revision)]
        [stream.weighted(&[30, 1, 1])]
}

fn call(stream: &mut Stream) -> Option<CallId> {
    stream.one_in(8).then(|| CallId([stream.below(3) as u8; 16]))
}

fn transaction(stream: &mut Stream, run: &Run) -> Transaction {
    let mut it = Transaction::default();
    for _ in 0..stream.weighted(&[6, 3, 2]) {
        let (held, how) = settlement(stream, run);
        let has_it = |queue: &&str| {
            run.model.browse(queue).iter().any(|it| it.receipt.position == held.position)
        };
        let queue = QUEUES.into_iter().find(has_it).or(stream.one_in(8).then_some(QUEUES[0]));
        it.settle.extend(queue.map(|queue| (queue.to_owned(), held, how)));
    }
    let count = stream.between(it.settle.is_empty().into(), 3);
    it.put = (0..count).map(|_| put(stream, run)).collect();
    it.once = call(stream);
    it
}

fn put(stream: &mut Stream, run: &Run) -> Put {
    let (queue, is_send) = (stream.below(QUEUES.len()), stream.one_in(5));
    let has_group = stream.one_in(if is_send { 8 } else { 2 });
    let (mut message, options) = sending(stream, run, queue, has_group);
    let options = with_urgency(stream, options);
    if is_send {
        return Put::send(message, options);
    }
    message.to = pick_topic(stream);
    message.headers.extend(
        (!stream.one_in(6)).then(|| (SUBJECT_HEADER.into(), stream.pick(&SUBJECTS).into())),
    );
    let mut it = Put::publish(message, options);
    it.precondition = precondition(stream, run, &it.message.to);
    let filters = inquire(run, TopicInquiry::Filters { topic: it.message.to.clone(), after: 0 });
    if let Some(Outcome::Filters { revision, .. }) = filters.filter(|_| !stream.one_in(30)) {
        // Also ids of other topics, which count for nothing.
        let ids = subscriptions(run).into_iter().map(|it| it.id);

        let choice = FilterChoice::new(revision, ids.filter(|_| stream.one_in(2)).collect());
        it.publish.insert(choice).is_body_unreadable = stream.one_in(12);
    }
    it
}

fn subscriptions(run: &Run) -> Vec<Subscription> {
    let mut all: Vec<Subscription> = Vec::new();
    loop {
        let (of, after) = (SubscriptionsOf::Cluster, all.last().map_or(0, |it| it.id));
        match inquire(run, TopicInquiry::Subscriptions { of, after, max: 100 }) {
            Some(Outcome::Subscriptions(page)) if !page.is_empty() => all.extend(page),
            _ => return all,
        }
    }
}

fn topic_operation(stream: &mut Stream, run: &Run) -> TopicOperation {
    let (mut topic, all) = (pick_topic(stream), subscriptions(run));
    let existing = (!all.is_empty()).then(|| all[stream.below(all.len())].clone());
    let action = match (stream.weighted(&[3, 4, 1, 2, 2, 6, 10]), existing) {
        (0, _) => TopicAction::Create(topic_settings(stream)),
        (1, _) => TopicAction::Update(topic_settings(stream)),
        (2, _) => TopicAction::Delete,
        (verb @ 3..=5, Some(Subscription { id, topic: own, settings, .. })) => {
            let (id, target) = (id + u64::from(stream.one_in(20)), settings.target);
            topic = own;
            match verb {
                3 => TopicAction::Change { id, settings: subscription(stream, target) },
                4 => TopicAction::Unsubscribe { id, target },
                _ => {
                    let (to, purge) = (seek(stream, run), stream.one_in(4));
                    TopicAction::Seek { id, queue: target.name().into(), to, purge }
                }
            }
        }
        _ => match pick_topic(stream) {
            other if other != topic && stream.one_in(2) => {
                let settings = subscription(stream, Target::Topic(other));
                TopicAction::Subscribe { settings, from: SeekTo::Now }
            }
            _ => {
                let queue = if stream.one_in(50) { "\0sent at\0a" } else { stream.pick(&QUEUES) };
                let from = if stream.one_in(4) { seek(stream, run) } else { SeekTo::Now };
                TopicAction::Subscribe {
                    settings: subscription(stream, Target::Queue(queue.into())),
                    from,
                }
            }
        },
    };
    let mut it = TopicOperation::new(topic, action);
    (it.precondition, it.once) = (precondition(stream, run, &it.topic), call(stream));
    it.consent = super::operations::consent(stream, run);
    it
}

fn topic_settings(stream: &mut Stream) -> Box<TopicSettings> {
    let mut it = TopicSettings::default();
    [it.max_age_millis, it.max_bytes, it.max_messages] = [(400, 3), (900, 6), (20, 2)]
        .map(|(max, odds)| stream.one_in(odds).then(|| stream.between(1, max)));
    it.tags.extend(stream.one_in(3).then(|| ("owner".into(), "shop".into())));
    Box::new(it)
}

fn subscription(stream: &mut Stream, target: Target) -> Box<SubscriptionSettings> {
    let mut it = SubscriptionSettings::to(target);
    it.pattern = stream.one_in(2).then(|| stream.pick(&PATTERNS).into());
    for _ in 0..stream.weighted(&[10, 1, 1]) {
        it = it.when(match stream.below(4) {
            0 => Condition::Equals(SUBJECT_HEADER.into(), "x".into()),
            1 => Condition::Prefix("n".into(), "1".into()),
            2 => Condition::Present(SUBJECT_HEADER.into()),
            _ => Condition::Absent("wide".into()),
        });
    }
    if stream.one_in(8) {
        it = it.filtered(stream.pick(&["one policy", "another"]), FilterScope::Body);
    }
    [it.any_condition, it.wrapped, it.outlives_target] = [4; 3].map(|odds| stream.one_in(odds));
    it.fallback = stream.one_in(4).then(|| stream.pick(&QUEUES).into());
    it.attributes.extend(stream.one_in(8).then(|| ("raw".into(), "true".into())));
    Box::new(it)
}

fn seek(stream: &mut Stream, run: &Run) -> SeekTo {
    let (ago, bodies) = (stream.skewed(0, 100), &run.model.bodies);
    let position = bodies.keys().rev().nth(stream.below(8)).copied();
    stream.pick(&[
        SeekTo::Start,
        SeekTo::Start,
        SeekTo::MillisAgo(ago),
        SeekTo::UnixMillis(run.context.log_time.millis() + 2 - ago),
        SeekTo::Position(position.unwrap_or(Position { index: run.context.index, offset: 0 })),
        SeekTo::Now,
    ])
}

/// Compares every read of topics.
pub(super) fn compare(run: &Run) {
    let check = |inquiry| run.check(Request::Inquiry(Inquiry::Topics(inquiry)));
    let list = |of, after| check(TopicInquiry::Subscriptions { of, after, max: 5 });
    check(TopicInquiry::List { after: None, max: 9 });
    check(TopicInquiry::List { after: Some("a".into()), max: 1 });
    list(SubscriptionsOf::Target(Target::Queue(QUEUES[0].into())), 0);
    subscriptions(run).iter().for_each(|it| list(SubscriptionsOf::Cluster, it.id - 1));
    for topic in TOPICS {
        check(TopicInquiry::Describe { topic: topic.into() });
        check(TopicInquiry::Filters { topic: topic.into(), after: 0 });
        check(TopicInquiry::Browse { topic: topic.into(), after: None, max: 4_096 });
        list(SubscriptionsOf::Topic(topic.into()), 0);
        list(SubscriptionsOf::Target(Target::Topic(topic.into())), 0);
    }
}

fn mixed(len_max: usize) -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        24 => any::<u64>().no_shrink().prop_map(Step::UseTopics),
        14 => any::<u64>().no_shrink().prop_map(Step::Operate),
        10 => step(),
        3 => (1u64..20).prop_map(|millis| Step::Wait { millis }),
    ];
    vec(step, 0..len_max)
}

/// A few steps at the first level, which refuses all that is new, and then many at the newest.
fn history() -> impl Strategy<Value = Vec<Step>> {
    let agree = Step::Agree { window_millis: WINDOW_MILLIS, level: LEVEL_MAX };
    (mixed(8), mixed(160))
        .prop_map(move |(early, late)| [early, vec![agree.clone()], late].concat())
}

#[test]
fn the_first_topic_of_a_cluster_is_not_the_queue_of_its_name() {
    let mut run = Run::new();
    run.agree(WINDOW_MILLIS, LEVEL_MAX);
    let create = TopicOperation::new(QUEUES[0], TopicAction::Create(Box::default()));
    run.apply(Request::Topic(create));
    run.compare();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tests::runs(64)))]

    #[test]
    fn topics_answer_like_the_model(steps in history(), new_entries: u64, bounds: u64) {
        let _lowered = lower_bounds(bounds);
        let mut run = Run::new();
        for (step, at) in steps.iter().zip(0..) {
            let new_entry = new_entries.rotate_left(at) & 1 == 1;
            perform_watched(&mut run, step, new_entry);
            run.compare();
            compare(&run);
            if at % 16 == 15 {
                run.compare_lookups();
            }
            if new_entry {
                run.follow_body_changes();
            }
        }
    }

    #[test]
    fn a_snapshot_in_pieces_is_that_of_when_it_began(
        steps in history(),
        at in any::<prop::sample::Index>(),
        pieces in vec(0usize..60, 80),
        restored: bool,
        bounds: u64,
    ) {
        let _lowered = lower_bounds(bounds);
        let (before, during) = steps.split_at(at.index(steps.len()));
        check_pieces(before, during, pieces, restored);
    }

    #[test]
    fn a_damaged_snapshot_is_refused_or_a_sound_state(
        before in history(),
        after in mixed(60),
        at in any::<prop::sample::Index>(),
        value in prop_oneof![0u8..4, any::<u8>()],
    ) {
        check_damage(&before, &after, at, value, false);
    }
}
