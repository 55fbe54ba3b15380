//! Dedup keys: a message's id, either global or scoped to the queue that it was sent to.
//!
//! Owns the rule for which sends are duplicates. At level 1 ids are global. After the entry in which the members agree
//! on level 2, ids are per queue: the same id in two queues is two messages. Messages sent earlier keep a *plain* key,
//! the bare id. A send duplicates such a message if that message is in the target queue, and also if it is gone or a
//! dead letter, because its original queue is then unknown.
//!
//! Scoping costs no memory per message. Each queue has a [`Mask`], and a message's [`Key`] is its id XOR the mask of
//! the queue that it was sent to. Masks derive from a secret of the members, so clients cannot choose ids whose keys
//! collide across queues.
//!
//! A dead letter keeps its key, so a retried send is still a duplicate. A separate table finds it by id in its current
//! queue. If several messages there share an id, a lookup returns the one with the lowest place.
//! Next: `dedup` finds keys, `dead_letters` for how a message moves to another queue.

use super::dedup::HashedKey;
use super::garbage::Garbage;
use super::line::Lines;
use super::machine::Queues;
use super::messages::{At, Messages, SlotNo, Wait};
use super::protocol::codec::SentView;
use super::table::Table;
use crate::agreement::{Agreement, LEVEL_SETTINGS};
use crate::ids::{LogIndex, MessageId};
use crate::limits::PREFETCH_MAX;
use alloc::vec;
use alloc::vec::Vec;
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The first level at which ids are per queue.
const LEVEL_IDS_PER_QUEUE: u16 = LEVEL_SETTINGS;

/// The unique key of a message.
// Two integers, because a byte array is copied piecewise at every move.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Key {
    pub(super) low: u64,
    pub(super) high: u64,
}

impl Key {
    #[inline]
    fn new(bits: u128) -> Self {
        Self { low: bits as u64, high: (bits >> 64) as u64 }
    }

    fn bits(self) -> u128 {
        u128::from(self.high) << 64 | u128::from(self.low)
    }

    pub(super) fn from_bytes(bytes: [u8; 16]) -> Self {
        Self::new(u128::from_le_bytes(bytes))
    }

    pub(super) fn to_bytes(self) -> [u8; 16] {
        self.bits().to_le_bytes()
    }
}

/// XORed into a queue's ids to distinguish them from the ids of other queues.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Mask(u128);

impl Mask {
    /// The identity mask: the key equals the id.
    pub(super) const NONE: Self = Self(0);

    #[inline]
    pub(super) fn key(self, id: MessageId) -> Key {
        Key::new(u128::from_le_bytes(id.0) ^ self.0)
    }

    /// The inverse of [`key`](Self::key).
    fn id(self, key: Key) -> MessageId {
        MessageId((key.bits() ^ self.0).to_le_bytes())
    }
}

/// The parameters of per-queue ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PerQueue {
    /// Known to the members alone.
    pub(super) secret: u64,
    /// The entry in which the members agreed on per-queue ids.
    pub(super) since: LogIndex,
}

impl PerQueue {
    fn mask(&self, queue: &str) -> Mask {
        Mask(xxh3_128_with_seed(queue.as_bytes(), self.secret))
    }
}

/// Key derivation, and the secondary index for dead letters.
#[derive(Debug)]
pub(super) struct Keys {
    /// None at level 1.
    per_queue: Option<PerQueue>,
    /// The number of messages with plain keys; 0 at level 1.
    plain: u64,
    /// Dead letters by id and current queue, except those with plain keys.
    letters: Table<SlotNo>,
}

impl Keys {
    pub(super) fn new(per_queue: Option<PerQueue>) -> Self {
        Self { per_queue, plain: 0, letters: Table::new() }
    }

    pub(super) fn per_queue(&self) -> Option<PerQueue> {
        self.per_queue
    }

    /// The members' secret; 0 at level 1.
    pub(super) fn secret(&self) -> u64 {
        self.per_queue.map_or(0, |per_queue| per_queue.secret)
    }

    pub(super) fn mask(&self, queue: &str) -> Mask {
        self.per_queue.map_or(Mask::NONE, |per_queue| per_queue.mask(queue))
    }

    /// Whether the messages of this entry have plain keys.
    pub(super) fn is_plain(&self, index: LogIndex) -> bool {
        self.per_queue.is_none_or(|per_queue| index <= per_queue.since)
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        self.letters.discard(garbage);
    }

    /// Counts a restored message if its key is plain.
    pub(super) fn count_restored(&mut self, index: LogIndex) {
        self.plain += u64::from(self.per_queue.is_some() && self.is_plain(index));
    }
}

/// The key that a dead letter would have if it had been sent to its current queue, `line`.
fn letter_key(messages: &Messages, lines: &Lines, number: SlotNo, line: u32) -> HashedKey {
    let sent_to = messages.letter_sent_to(number).expect("plain keys are not indexed");
    let id = lines[sent_to as usize].mask.id(messages.key(number));
    HashedKey::new(lines[line as usize].mask.key(id))
}

impl Queues {
    /// Switches to per-queue ids after the entry at `index`, if the agreed level has them.
    pub(super) fn raise_level(&mut self, index: LogIndex, agreement: &Agreement) {
        if agreement.level < LEVEL_IDS_PER_QUEUE || self.keys.per_queue.is_some() {
            return;
        }
        let per_queue = PerQueue { secret: agreement.id_secret, since: index };
        self.keys.per_queue = Some(per_queue);
        self.keys.plain = self.messages.used();
        self.lines.iter_mut().for_each(|line| line.mask = per_queue.mask(&line.name));
    }

    /// Frees the slots that stand for nothing but have the id of a send. Frees one more, so that sends never add to
    /// the memory of detached messages.
    #[cold]
    pub(super) fn free_for_send(&mut self, sent: &SentView<'_>) {
        let queue = core::str::from_utf8(sent.to).expect("parsing checked UTF-8");
        for mask in [self.keys.mask(queue), Mask::NONE] {
            let known = self.dedup.find(&self.messages, HashedKey::new(mask.key(sent.id())));
            if let Some(number) = known.filter(|number| self.is_void(*number)) {
                self.free_message(number);
            }
        }
        self.free_detached(1);
    }

    /// The message with a plain key that a send duplicates, unless the queue knows the id under its own key.
    #[inline]
    pub(super) fn find_repeated(&self, sent: &SentView<'_>) -> Option<SlotNo> {
        if self.keys.plain == 0 { None } else { self.find_repeated_among_plain(sent) }
    }

    #[cold]
    fn find_repeated_among_plain(&self, sent: &SentView<'_>) -> Option<SlotNo> {
        let queue = core::str::from_utf8(sent.to).expect("parsing checked UTF-8");
        let own = HashedKey::new(self.keys.mask(queue).key(sent.id()));
        if self.dedup.find(&self.messages, own).is_some_and(|it| !self.is_void(it)) {
            return None;
        }
        let line = self.find_queue(queue);
        let is_repeated = |number: &SlotNo| {
            self.queued(*number).is_none_or(|wait| wait.is_letter() || Some(wait.queue) == line)
        };
        self.find_plain(sent.id()).filter(|it| !self.is_void(*it)).filter(is_repeated)
    }

    /// Whether a send to `queue` would store nothing, because of its id. Ids must be per queue.
    pub(super) fn knows_id(&self, queue: &str, sent: &SentView<'_>) -> bool {
        let key = HashedKey::new(self.keys.mask(queue).key(sent.id()));
        let own = self.dedup.find(&self.messages, key);
        own.is_some_and(|it| !self.is_void(it)) || self.find_repeated(sent).is_some()
    }

    /// The message with this id that was sent to a queue, wherever it is now.
    fn find_sent_to(&self, line: u32, id: MessageId) -> Option<SlotNo> {
        let key = self.lines[line as usize].mask.key(id);
        self.dedup.find(&self.messages, HashedKey::new(key))
    }

    /// The message with this id as its plain key.
    fn find_plain(&self, id: MessageId) -> Option<SlotNo> {
        let key = HashedKey::new(Mask::NONE.key(id));
        (self.keys.plain > 0).then(|| self.dedup.find(&self.messages, key)).flatten()
    }

    /// The first message with this id that waits or is leased in this queue.
    pub(super) fn find_in_line(&self, line: Option<u32>, id: MessageId) -> Option<SlotNo> {
        let line = line?;
        let room = self.lines[line as usize].room;
        let is_here = |number: &SlotNo| {
            self.queued(*number).is_some_and(|wait| wait.queue == line || Some(wait.queue) == room)
        };
        let own = self.find_sent_to(line, id).filter(is_here);
        let Self { messages, lines, keys, .. } = self;
        if keys.plain == 0 && !lines[line as usize].has_letters {
            return own;
        }
        let key = HashedKey::new(lines[line as usize].mask.key(id));
        let letters = keys.letters.find_all(key.hash()).copied();
        let letters = letters.filter(|number| letter_key(messages, lines, *number, line) == key);
        let letters = letters.filter(|number| !self.is_detached(*number));
        let others = self.find_plain(id).filter(is_here).into_iter().chain(letters);
        own.into_iter().chain(others).min_by_key(|number| messages.place(*number))
    }

    /// The candidates for the message that was sent to `queue` with this id.
    pub(super) fn find_sent(&self, queue: &str, id: MessageId) -> impl Iterator<Item = SlotNo> {
        let own = self.find_line(queue).and_then(|line| self.find_sent_to(line, id));
        own.into_iter().chain(self.find_plain(id))
    }

    /// Prefetches the dedup buckets of up to [`PREFETCH_MAX`] upcoming sends, each an id and a queue. Every bucket is a
    /// random access into a table of many megabytes.
    pub(super) fn prefetch_sends<'a>(&self, sends: impl Iterator<Item = (MessageId, &'a [u8])>) {
        let (mut hashes, mut count) = ([0; PREFETCH_MAX], 0);
        let (mut name, mut mask) = (&[][..], Mask::NONE);
        for (id, queue) in sends.take(PREFETCH_MAX) {
            if queue != name {
                let line = core::str::from_utf8(queue).ok().and_then(|queue| self.find_line(queue));
                let line = line.filter(|_| self.keys.per_queue.is_some());
                (name, mask) =
                    (queue, line.map_or(Mask::NONE, |line| self.lines[line as usize].mask));
            }
            hashes[count] = HashedKey::new(mask.key(id)).hash();
            count += 1;
        }
        self.dedup.prefetch(&self.messages, &hashes[..count]);
    }

    /// The queue that a message was originally sent to; `None` if its key is plain.
    pub(super) fn sent_to(&self, number: SlotNo, wait: &Wait) -> Option<u32> {
        match wait.is_letter() {
            true => self.messages.letter_sent_to(number),
            false => {
                let is_plain = self.keys.is_plain(self.messages.position(number).index);
                (!is_plain).then_some(wait.queue)
            }
        }
    }

    /// Indexes a dead letter under its new queue.
    pub(super) fn index_letter(&mut self, number: SlotNo) {
        if let Some(source) = self.messages.letter_source(number) {
            self.lines[source as usize].references += 1;
        }
        let Some(sent_to) = self.messages.letter_sent_to(number) else { return };
        self.lines[sent_to as usize].references += 1;
        let Self { messages, lines, keys, .. } = self;
        let hash_of =
            |number: &SlotNo| letter_key(messages, lines, *number, messages[*number].queue).hash();
        keys.letters.insert(hash_of(&number), number, hash_of);
    }

    /// Removes a dead letter from the index as it leaves the queue named in `wait`.
    #[inline]
    pub(super) fn unindex_letter(&mut self, number: SlotNo, wait: &Wait) {
        if wait.is_letter()
            && let Some(source) = self.messages.letter_source(number)
        {
            self.release_line(source);
        }
        if wait.is_letter()
            && let Some(sent_to) = self.messages.letter_sent_to(number)
        {
            let hash = letter_key(&self.messages, &self.lines, number, wait.queue).hash();
            let found = self.keys.letters.find_entry(hash, |other| *other == number);
            found.expect("each dead letter is in the table").remove();
            self.release_line(sent_to);
        }
    }

    /// Updates the count of plain keys before a message is forgotten.
    #[inline]
    pub(super) fn leave_plain(&mut self, number: SlotNo) {
        if self.keys.plain > 0 && self.keys.is_plain(self.messages.position(number).index) {
            self.keys.plain -= 1;
        }
    }

    /// Checks the masks, the count of plain keys and the index of dead letters. Returns how many of those were sent to
    /// each line or failed in it.
    pub(super) fn check_keys(&self) -> Vec<u64> {
        let mut references = vec![0; self.lines.len()];
        let masks = self.lines.iter().all(|line| line.mask == self.keys.mask(&line.name));
        assert!(masks, "ids_count_in_each_queue");
        let (mut plain, mut letters) = (0, 0);
        let is_plain = |number: SlotNo| self.keys.is_plain(self.messages.position(number).index);
        let queued = self.lines.iter().flat_map(|line| line.after(&self.messages, None));
        for number in queued.chain(self.all_detached()) {
            let wait = &self.messages[number];
            let line = wait.queue;
            plain += u64::from(is_plain(number) && !wait.is_remembered());
            if let Some(source) =
                self.messages.letter_at(At::Now, number).and_then(|it| it.source())
            {
                references[source as usize] += 1;
            }
            let is_known = self.sent_to(number, wait).is_some();
            assert!(is_known != is_plain(number), "ids_are_plain_or_of_a_queue");
            if let Some(sent_to) = self.sent_to(number, wait).filter(|_| wait.is_letter()) {
                references[sent_to as usize] += 1;
                letters += 1;
                let hash = letter_key(&self.messages, &self.lines, number, line).hash();
                let is_found = self.keys.letters.find(hash, |other| *other == number).is_some();
                assert!(is_found, "letters_are_found_by_their_ids");
            }
        }
        plain += self.dedup.remembered().filter(|number| is_plain(*number)).count() as u64;
        let counted = if self.keys.per_queue.is_some() { plain } else { 0 };
        assert!(counted == self.keys.plain, "plain_ids_are_counted");
        assert!(letters == self.keys.letters.len(), "letters_are_found_by_their_ids");
        references
    }
}
