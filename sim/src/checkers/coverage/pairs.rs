//! Feature pairs: each thing that can happen to a message, with each trait that it or its queue can have.
//!
//! Next: `oracle::queues::transitions`, which observes them.

macro_rules! described {
    ($type:ident { $($variant:ident: $text:literal,)* }) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum $type { $($variant,)* }

        impl $type {
            const ALL: &[(Self, &str)] = &[$((Self::$variant, $text),)*];
        }
    };
}

described!(Transition {
    Acknowledged: "is acknowledged",
    Transacted: "is settled by a transaction that sends",
    Nacked: "is nacked",
    LeaseExpired: "outlasts its lease",
    DeadLettered: "is dead-lettered",
    Blocked: "waits for a full dead-letter queue",
    Redriven: "is redriven",
    Replayed: "is replayed",
    Deleted: "is deleted",
    Purged: "is purged",
    Expired: "expires",
    Dropped: "is dropped by a limit",
});

described!(Trait {
    Priority: "a message with a priority",
    TimeToLive: "a message with a time to live",
    Copy: "a published message",
    DeadLetter: "a dead letter",
    Redelivered: "a redelivered message",
    Delayed: "a delayed message",
    Grouped: "a message of a grouped queue",
    Paused: "a message of a paused queue",
    Quota: "a message of a queue with a quota",
    BackOff: "a message of a queue with a back-off",
    Redriving: "a message of a queue under redrive",
});

/// A set of traits, one bit for each.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Traits(u16);

impl Traits {
    pub(crate) fn of(has: impl Fn(Trait) -> bool) -> Self {
        Self(Trait::ALL.iter().map(|&(it, _)| u16::from(has(it)) << it as u8).sum())
    }

    fn numbers(self) -> impl Iterator<Item = usize> {
        (0..Trait::ALL.len()).filter(move |number| self.0 >> number & 1 == 1)
    }
}

/// For each transition and trait, the traits that were seen together with them.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct FeaturePairs(Box<[[Traits; Trait::ALL.len()]; Transition::ALL.len()]>);

impl FeaturePairs {
    pub(crate) fn add(&mut self, transition: Transition, traits: Traits) {
        traits.numbers().for_each(|it| self.0[transition as usize][it].0 |= traits.0);
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        let both = self.0.as_flattened_mut().iter_mut().zip(other.0.as_flattened());
        both.for_each(|(own, other)| own.0 |= other.0);
    }

    /// A number for each transition that was seen with one trait, or with two at once.
    pub(super) fn numbers(&self) -> impl Iterator<Item = usize> {
        let all = self.0.as_flattened().iter().enumerate();
        all.flat_map(|(pair, with)| with.numbers().map(move |it| pair * Trait::ALL.len() + it))
    }

    /// The name of each possible pair, and whether it was seen.
    pub(super) fn named(&self) -> impl Iterator<Item = (String, bool)> {
        Transition::ALL.iter().flat_map(move |&(transition, verb)| {
            let possible = Trait::ALL.iter().filter(move |it| is_possible(transition, it.0));
            possible.map(move |&(it, noun)| {
                (format!("{noun} {verb}"), self.0[transition as usize][it as usize].0 != 0)
            })
        })
    }
}

const fn is_possible(transition: Transition, with: Trait) -> bool {
    use Transition::{Dropped, LeaseExpired, Redriven, Replayed};
    !matches!(
        (transition, with),
        (Replayed, Trait::DeadLetter | Trait::Redelivered | Trait::Delayed)
            | (Redriven | LeaseExpired | Dropped, Trait::Delayed)
    )
}
