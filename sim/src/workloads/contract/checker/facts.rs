//! What users did and were told.

pub(crate) type Name = &'static str;

/// From a call to its answer, in milliseconds. A call whose outcome is unknown never ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "described above")]
pub struct Span {
    pub from: u64,
    pub to: u64,
}

/// The settings by which a queue's owner means it to delay, move or drop messages.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Limits {
    pub(crate) max_deliveries: Option<u32>,
    pub(crate) max_age_ms: Option<u64>,
    pub(crate) max_messages: Option<u64>,
    pub(crate) max_bytes: Option<u64>,
    pub(crate) abandon_after_ms: Option<u64>,
    pub(crate) copy_delay_ms: u64,
    pub(crate) has_dead_letter_queue: bool,
    pub(crate) has_expiry_queue: bool,
    pub(crate) quota_bytes: Option<u64>,
    pub(crate) is_grouped: bool,
    pub(crate) is_paused: bool,
}

/// A message. Its number is unique in the run; with a subject, `to` is a topic.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Item {
    pub(crate) number: u64,
    pub(crate) to: Name,
    pub(crate) subject: Option<Name>,
    pub(crate) delay_ms: u64,
    /// Whether its delay was sent as a date.
    pub(crate) is_dated: bool,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) group: Option<Name>,
    pub(crate) tenant: Option<Name>,
    pub(crate) priority: u8,
    /// The bytes of its body, besides its number.
    pub(crate) padding: u64,
    /// Whether it has a deduplication key, under which it is sent again.
    pub(crate) is_keyed: bool,
    /// How long its producer waits before that.
    pub(crate) repeated_after_ms: u64,
}

/// How a delivery ended for its consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    Acknowledged,
    PerhapsAcknowledged,
    /// The consumer said that it had failed.
    Failed,
    /// The consumer said that no retry would help.
    Rejected,
    /// The cluster had no room for the consumer's transaction.
    Refused,
    /// The lease ran out.
    Lapsed,
}

#[derive(Debug)]
pub(crate) enum Fact {
    Created(Limits),
    Changed(Limits),
    /// The finding of another checker.
    Broken(String),
    /// All that happened in a queue with limits for tenants.
    Tenants(Box<super::tenants::TenantHistory>),
    /// The queue takes the messages of a topic with these subjects, from now on.
    Subscribed {
        topic: Name,
        subjects: &'static [Name],
    },
    /// The queue takes the earlier ones once more: all, or some if the replay is cancelled.
    Replayed {
        topic: Name,
        subjects: &'static [Name],
        is_complete: bool,
    },
    /// The run has ended before a replay into the queue did.
    StillReplaying,
    /// Consumers pass each message of the queue on to another, in a transaction.
    Feeds(Name),
    /// The queue holds the dead letters or expired messages of another, and its consumers stand in for that one's.
    Serves(Name),
    Sent {
        message: Item,
        is_confirmed: bool,
        /// How many further attempts may have reached the cluster.
        repeats: usize,
        /// Until when they may have.
        repeated_until: u64,
    },
    /// The queue has a schedule whose messages all carry this item.
    Scheduled(u64),
    /// That schedule had a tick in each second of the span.
    Ticking,
    /// It has sent or skipped this many ticks.
    Ticked(u64),
    /// A receive of up to `max` messages, with or without an answer.
    Polled {
        max: u32,
    },
    /// The queue had nothing for that receive.
    FoundEmpty,
    /// Just before a destructive command, the queue holds exactly these items.
    Inspected(Vec<u64>),
    /// A command has found this message, and removed it.
    Removed(u64),
    /// At the end, the queue and those that serve it still hold exactly these items.
    Remaining(Vec<u64>),
    /// A majority of the nodes is healthy, so the queue must never go for longer than this without a confirmed send, or
    /// without a delivery. A new cluster may need all its nodes before the queue can be created.
    Available {
        limit_ms: u64,
        has_all_nodes: bool,
    },
    /// Nothing keeps the queue's consumers from the cluster, and they acknowledge at once. So no lease runs out through
    /// their fault.
    Reliable,
    /// A delivery; the span is that of its receive.
    Handled {
        item: u64,
        lease_ms: u64,
        /// When the consumer began to settle any message of that receive.
        settled_ms: u64,
        /// When it knew how the delivery had ended.
        ended_ms: u64,
        end: End,
    },
    /// Its topics do not wait for it, so it may miss copies while it is full or deleted.
    Isolated,
    /// The queue's dropped messages are restored now and then.
    Restores,
    /// At the end, the queue keeps this dropped message.
    Kept {
        item: u64,
        padding: u64,
    },
    /// All those are listed, and by then the cluster had counted this many final discards.
    Listed {
        discards: u64,
    },
    /// The date with which a message was sent, and the one that it has at the end unless it is due. The span is that of
    /// the send.
    Dated {
        sent_ms: u64,
        stored_ms: Option<u64>,
    },
    /// A command removed one message, or all.
    Discarded(Option<u64>),
    Counted {
        held: u64,
        delayed: u64,
        dead_lettered: u64,
    },
    Balanced {
        entered: u64,
        held: u64,
        removed: u64,
        /// Those of `removed` that a size limit has dropped.
        evicted: u64,
    },
}

#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) queue: Name,
    pub(crate) span: Span,
    pub(crate) fact: Fact,
}

/// What happened to the cluster, as far as it changes what users were promised.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Conditions<'a> {
    /// The times during which all nodes were down.
    pub(crate) outages: &'a [Span],
    /// Whether a read may have hung, which is an outage that no send shows.
    pub(crate) may_stall_unseen: bool,
    /// A time in which only a hanging read can keep a receive from being answered.
    pub(crate) hanging_reads: Option<Span>,
    /// By how much, and when, clocks may have been wrong.
    pub(crate) clocks: super::clocks::ClockErrors<'a>,
    /// Time is then known only to a second, so after an outage log time may be that far behind.
    pub(crate) expects_leap_second: bool,
    /// When each leader was first seen to commit.
    pub(crate) elections_ms: &'a [u64],
    /// Until then log time has run without a break.
    pub(crate) steady_until_ms: u64,
    /// Before that time the cluster may have been at feature level 10.
    pub(crate) level_11_from_ms: u64,
    /// For how long a receive without an answer holds its messages at least.
    pub(crate) unseen_lease_ms: u64,
}

impl Conditions<'_> {
    /// How far the cluster's clock may be from the users', up to this time.
    pub(super) const fn tolerance_ms(&self, at_ms: u64) -> u64 {
        // Healthy clocks are within 100 ms of true time, on either side. After a break, log time may also begin at the
        // far end of their error bound.
        if at_ms < self.steady_until_ms { 200 } else { 500 }
    }

    /// How early a deadline may come that runs between these times.
    pub(super) fn early_ms(&self, from: u64, to: u64) -> u64 {
        // A new leader that was cut off while log time slewed has not given up that second yet.
        let has_election = || self.elections_ms.iter().any(|at| (from..=to).contains(at));
        let leap_ms = if self.expects_leap_second && has_election() { 1_000 } else { 0 };
        self.clocks.early_ms(from, to).saturating_add(self.tolerance_ms(to) + leap_ms)
    }

    pub(super) const fn may_be_at_level_10(&self, at_ms: u64) -> bool {
        at_ms < self.level_11_from_ms
    }
}

/// For how many messages or runs each rule could have failed. A copy in each queue counts as a message.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct Scrutiny {
    /// Messages that had to arrive.
    pub confirmed: u64,
    /// Those of them that were acknowledged.
    pub acknowledged: u64,
    /// Those of them whose loss a command or a long delay would explain.
    pub may_be_lost: u64,
    /// Messages that were delivered.
    pub delivered: u64,
    /// Those of them that could have been reported as overtaken: by any later one or, if delayed, by one that is due later.
    pub ordered: u64,
    /// Runs whose applications have also finished on a restored backup.
    #[serde(default)]
    pub restored: u64,
    /// Runs in which a fault lasted for longer than a healthy quorum may go without a commit.
    #[serde(default)]
    pub progress_required: u64,
    /// Those of them in which that was a fault of a voter or its links, and not just random losses and stalls.
    #[serde(default)]
    pub progress_required_of_a_part: u64,
}

impl core::ops::AddAssign for Scrutiny {
    fn add_assign(&mut self, other: Self) {
        self.confirmed += other.confirmed;
        self.acknowledged += other.acknowledged;
        self.may_be_lost += other.may_be_lost;
        self.delivered += other.delivered;
        self.ordered += other.ordered;
        self.restored += other.restored;
        self.progress_required += other.progress_required;
        self.progress_required_of_a_part += other.progress_required_of_a_part;
    }
}
