//! The bounds of a model check, and named sets of bounds (profiles).
//!
//! Bounds that cover everything at once are too large for any machine, so each profile explores one kind of failure.
//! Next: `command`, which takes them from the command line.

use clap::ValueEnum;
use clap::builder::PossibleValue;
use serde::Serialize;
use serde_json::{Value, json};

/// Bounds on the executions that a check explores.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Bounds {
    /// The number of members in the group, 1 to 4.
    #[serde(rename = "nodes")]
    pub members: u8,
    /// The highest term, 1 to 7: no member starts an election for a later one.
    pub terms: u8,
    /// The total number of entries that leaders append, besides the first of each term.
    pub proposals: u8,
    /// The total number of crashes.
    pub crashes: u8,
    /// The total number of requests to change the membership.
    pub changes: u8,
    /// The total number of messages that arrive twice.
    pub duplicates: u8,
    /// Limit on messages in flight at once, at most 6. Lost messages do not count.
    pub in_flight: u8,
    /// Limit on unsynced writes per member; with 0, every write is durable immediately.
    pub unsynced: u8,
    /// Maximum number of entries in one message, and in flight to one follower.
    pub window: u8,
    /// The number of setup terms that run before the search starts, to make the logs diverge. In each, member 2 elects
    /// a leader (members 1, 3, 3 and 1, in that order) whose entries are never replicated: two in term 1, one in every
    /// other term. If two messages may be in flight, the last leader's vote request to the third member is still in
    /// flight.
    pub feuds: u8,
}

impl Bounds {
    /// Widens the bounds so that a depth limit ends the check first.
    #[must_use]
    pub const fn widened(self) -> Self {
        Self {
            terms: 7,
            proposals: 3,
            crashes: 3,
            duplicates: 2,
            in_flight: 4,
            unsynced: 3,
            ..self
        }
    }

    /// The bounds as a JSON object.
    #[must_use]
    pub fn to_json(&self) -> Value {
        json!(self)
    }
}

/// Bounds by name.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Profile {
    /// Two campaigns for one term, with crashes before and after votes are durable.
    Elections,
    /// Two leaders one after the other: what the first wrote, flushed, sent and lost in a crash.
    Replication,
    /// Two leaders left entries behind that nobody else has; two more terms decide which of them
    /// stay (Figure 8).
    Succession,
    /// A leader overwrites its followers' entries while crashes lose unsynced persists.
    Overwriting,
    /// One or two members are removed at once while leaders change.
    Membership,
    /// Two membership requests (remove members, leave the joint phase, or cancel) with one crash.
    Cancellation,
}

impl Profile {
    /// All profiles, in the order in which `sim check` runs them if none is selected.
    pub const ALL: [Self; 6] = [
        Self::Elections,
        Self::Replication,
        Self::Succession,
        Self::Overwriting,
        Self::Membership,
        Self::Cancellation,
    ];

    /// The profile's name on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Elections => "elections",
            Self::Replication => "replication",
            Self::Succession => "succession",
            Self::Overwriting => "overwriting",
            Self::Membership => "membership",
            Self::Cancellation => "cancellation",
        }
    }

    /// The profile's bounds, for a group of three members.
    #[must_use]
    pub const fn bounds(self) -> Bounds {
        let small = Bounds {
            members: 3,
            terms: 1,
            proposals: 0,
            crashes: 1,
            changes: 0,
            duplicates: 0,
            in_flight: 1,
            unsynced: 2,
            window: 1,
            feuds: 0,
        };
        match self {
            Self::Elections => Bounds { in_flight: 2, duplicates: 1, ..small },
            Self::Replication => Bounds { terms: 2, ..small },
            // Writes are durable immediately here, which keeps the state space small enough for four terms.
            Self::Succession => Bounds { feuds: 2, terms: 4, crashes: 0, unsynced: 0, ..small },
            Self::Membership => Bounds { terms: 2, changes: 1, crashes: 0, unsynced: 0, ..small },
            Self::Cancellation => Bounds { changes: 2, unsynced: 0, ..small },
            Self::Overwriting => Bounds {
                feuds: 3,
                terms: 3,
                in_flight: 2,
                window: 2,
                crashes: 2,
                duplicates: 1,
                ..small
            },
        }
    }
}

/// More bounds, which cannot be fields of [`Bounds`] because released programs construct that.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct RecoveryBounds {
    /// The total number of torn writes and corruptions.
    pub(super) corruptions: u8,
    /// Whether an execution ends as soon as it has elected a leader.
    pub(super) ends_at_election: bool,
}

/// A [`Profile`], or one that has corruption. Released programs may match on all variants of `Profile`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AnyProfile {
    Intact(Profile),
    Recovery,
}

impl AnyProfile {
    pub(super) const ALL: [Self; Profile::ALL.len() + 1] = {
        let (mut all, mut at) = ([Self::Recovery; Profile::ALL.len() + 1], 0);
        while at < Profile::ALL.len() {
            all[at] = Self::Intact(Profile::ALL[at]);
            at += 1;
        }
        all
    };

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Intact(profile) => profile.name(),
            Self::Recovery => "recovery",
        }
    }

    pub(super) const fn bounds(self) -> Bounds {
        match self {
            Self::Intact(profile) => profile.bounds(),
            Self::Recovery => Bounds {
                feuds: 1,
                crashes: 0,
                unsynced: 0,
                window: 2,
                ..Profile::Replication.bounds()
            },
        }
    }

    pub(super) fn recovery_bounds(self) -> RecoveryBounds {
        match self {
            Self::Intact(_) => RecoveryBounds::default(),
            Self::Recovery => RecoveryBounds { corruptions: 1, ends_at_election: true },
        }
    }
}

impl ValueEnum for AnyProfile {
    fn value_variants<'a>() -> &'a [Self] {
        &Self::ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        match self {
            Self::Intact(profile) => profile.to_possible_value(),
            Self::Recovery => Some(
                PossibleValue::new(self.name())
                    .help("Elections after a member has lost entries to corruption"),
            ),
        }
    }
}
