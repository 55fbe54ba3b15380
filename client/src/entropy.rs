//! Randomness: message ids and jitter.
//!
//! Only this module reads the operating system's entropy, and only when no seed is given. With a seed the output is
//! deterministic, so that a simulation can be replayed. The generator is SplitMix64 (Steele, Lea, Flood 2014) in
//! counter mode.
//!
//! Without a seed the keys are refreshed continually, because a process may be copied with its memory (virtual machine
//! snapshots, CRIU). The copies must not generate the same ids: the second message with an id is dropped as a
//! duplicate. The operating system's entropy differs in each copy.

use engine::ids::MessageId;
use queues::sequence_id::SequenceId;
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const SPLITMIX64_INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;
/// How long the generator uses its random keys before it fetches new ones from the operating system. A fetch takes up
/// to a microsecond, which would be half of a busy client's CPU time per message. A mostly idle thread fetches keys for
/// every id.
const RNG_RESEED_INTERVAL: Duration = Duration::from_millis(1);

thread_local! {
    /// Shared by the clients of a thread, so that many slow ones need no more system calls than one fast one.
    static THREAD_KEYS: Cell<Option<OsKeys>> = const { Cell::new(None) };
}

/// A source of ids and jitter. One per client.
#[derive(Debug)]
pub(crate) struct Entropy {
    source: Source,
    counter: AtomicU64,
}

#[derive(Debug)]
enum Source {
    Seeded([u64; 2]),
    /// This client's own keys, which are combined with [`THREAD_KEYS`].
    System(OsKeys),
}

/// The generator's random keys, fetched from the operating system.
#[derive(Clone, Copy, Debug)]
struct OsKeys {
    keys: [u64; 2],
    at: Instant,
}

impl OsKeys {
    fn generate() -> Result<Self, getrandom::Error> {
        let mut keys = [[0; 8]; 2];
        getrandom::fill(keys.as_flattened_mut())?;
        Ok(Self { keys: keys.map(u64::from_le_bytes), at: Instant::now() })
    }

    /// Returns the random keys, refreshed if they have expired, and their age in nanoseconds. Until the next refresh,
    /// only the age makes two clones of a process (from a virtual machine snapshot) generate different ids.
    fn fresh_keys_and_age(&mut self) -> ([u64; 2], u64) {
        let age = self.at.elapsed();
        if age >= RNG_RESEED_INTERVAL {
            // Reading the system's entropy should not fail after it has succeeded once; if it does, keep the old keys.
            *self = Self::generate().unwrap_or(*self);
        }
        (self.keys, u64::try_from(age.as_nanos()).unwrap_or(u64::MAX))
    }
}

impl Entropy {
    /// Creates a generator keyed by `seed`, or by the operating system's entropy if there is no seed.
    ///
    /// # Errors
    /// The operating system has no entropy to give.
    pub(crate) fn new(seed: Option<u64>) -> Result<Self, getrandom::Error> {
        let source = match seed {
            Some(seed) => {
                Source::Seeded([splitmix64_mix(seed), splitmix64_mix(seed ^ SPLITMIX64_INCREMENT)])
            }
            None => {
                // An earlier simulated run on this thread must not influence this client.
                THREAD_KEYS.set(Some(OsKeys::generate()?));
                Source::System(OsKeys::generate()?)
            }
        };
        Ok(Self { source, counter: AtomicU64::new(0) })
    }

    /// The generator's current keys, and their age in nanoseconds, which is always 0 with a seed.
    fn keys_and_age_ns(&self) -> ([u64; 2], u64) {
        match &self.source {
            Source::Seeded(keys) => (*keys, 0),
            Source::System(own) => {
                let mut shared = THREAD_KEYS.get().unwrap_or(*own);
                let (keys, age_ns) = shared.fresh_keys_and_age();
                THREAD_KEYS.set(Some(shared));
                ([0, 1].map(|at| keys[at].wrapping_add(splitmix64_mix(own.keys[at]))), age_ns)
            }
        }
    }

    /// A fresh id for a single message. It is no sequence id, since a range of one costs more than an id.
    pub(crate) fn message_id(&self) -> MessageId {
        loop {
            let id = self.random_uuid();
            if SequenceId::decode(id).is_none() {
                return id;
            }
        }
    }

    /// The first id of a fresh sequence.
    pub(crate) fn sequence_id(&self) -> SequenceId {
        SequenceId::from_random(self.random_uuid())
    }

    /// A version 4 UUID. While the random keys are unchanged, its first half is a bijection of a counter, so one client
    /// never generates the same twice.
    fn random_uuid(&self) -> MessageId {
        let count = self.counter.fetch_add(1, Ordering::Relaxed);
        let (keys, moment) = self.keys_and_age_ns();
        let high = splitmix64_mix(keys[0].wrapping_add(count.wrapping_mul(SPLITMIX64_INCREMENT)));
        let low = splitmix64_mix(keys[1] ^ splitmix64_mix(count.wrapping_add(keys[0])) ^ moment);
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&high.to_be_bytes());
        bytes[8..].copy_from_slice(&low.to_be_bytes());
        MessageId(uuid::Builder::from_random_bytes(bytes).into_uuid().into_bytes())
    }

    /// A duration drawn uniformly from `span / 2` to `span`, so that clients that failed together do not retry
    /// together.
    pub(crate) fn jittered(&self, span: Duration) -> Duration {
        let count = self.counter.fetch_add(1, Ordering::Relaxed);
        let ([_, key], _) = self.keys_and_age_ns();
        let share = (splitmix64_mix(key.wrapping_add(count)) >> 40) as u32;
        span / 2 + (span / 2).mul_f64(f64::from(share) / f64::from(1 << 24))
    }
}

fn splitmix64_mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(SPLITMIX64_INCREMENT);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    /// Simulates a copy of the process, as after a virtual machine snapshot.
    fn copy(original: &Entropy) -> Entropy {
        let Source::System(drawn) = &original.source else { panic!("seeded on purpose") };
        let source = Source::System(*drawn);
        Entropy { source, counter: AtomicU64::new(original.counter.load(Ordering::Relaxed)) }
    }

    #[test]
    fn a_client_that_was_copied_with_its_memory_mints_other_ids() {
        let original = Entropy::new(None).unwrap();
        let copies = [copy(&original), copy(&original)];
        let mut ids: Vec<_> =
            (0..1_000).flat_map(|_| copies.each_ref().map(Entropy::message_id)).collect();
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), 2_000);
    }

    #[test]
    fn keys_of_the_operating_system_do_not_last() {
        let mut drawn = OsKeys::generate().unwrap();
        drawn.at = drawn.at.checked_sub(RNG_RESEED_INTERVAL).unwrap();
        let before = drawn.keys;
        assert_ne!(drawn.fresh_keys_and_age().0, before);
    }

    #[test]
    fn the_clients_of_a_thread_share_one_reseed_but_not_their_keys() {
        let clients = [(); 2].map(|()| Entropy::new(None).unwrap());
        let keys_with = |keys, at| {
            THREAD_KEYS.set(Some(OsKeys { keys, at }));
            clients.each_ref().map(|it| it.keys_and_age_ns().0)
        };
        let unexpired = Instant::now() + Duration::from_secs(3_600);
        let [first, second] = keys_with([1, 2], unexpired);
        assert_ne!(first, second);
        assert_eq!(keys_with([1, 2], unexpired), [first, second]);
        let reseeded = keys_with([1, 2], Instant::now() - RNG_RESEED_INTERVAL);
        assert!(reseeded[0] != first && reseeded[1] != second);
        assert_ne!(THREAD_KEYS.get().unwrap().keys, [1, 2]);
    }

    #[test]
    fn equal_seeds_mint_equal_ids_and_different_seeds_different_ones() {
        let ids = |seed| {
            let entropy = Entropy::new(Some(seed)).unwrap();
            (0..100).map(|_| entropy.message_id()).collect::<Vec<_>>()
        };
        assert_eq!(ids(1), ids(1));
        let mut all: Vec<_> = ids(1).into_iter().chain(ids(2)).collect();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 200);
    }

    #[test]
    fn ids_are_version_4_uuids() {
        let id = Entropy::new(Some(3)).unwrap().message_id();
        assert_eq!(uuid::Uuid::from_bytes(id.0).get_version_num(), 4);
    }

    #[test]
    fn jitter_stays_within_half_and_whole() {
        let entropy = Entropy::new(Some(4)).unwrap();
        let span = Duration::from_millis(100);
        for _ in 0..1_000 {
            let drawn = entropy.jittered(span);
            assert!(drawn >= span / 2);
            assert!(drawn <= span);
        }
    }
}
