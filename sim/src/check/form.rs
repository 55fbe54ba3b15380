//! Canonical forms, by which the model checker deduplicates states: two states are equivalent if their forms are equal.
//!
//! A value's form is its derived `Debug` text, parsed as a tree. The compiler generates that text, so no present or
//! future field of the engine can be forgotten, and ids, instants and counts are recognisable by their types. Three
//! things are removed because behaviour cannot depend on them: the origin of time (instants are relative to now), the
//! number of completed persists, and the random state (every draw has one outcome here). Each form is digested once per
//! renaming of the members, for symmetry reduction.
//!
//! Never decides what a state may do. `Catalog::audit_members` tests that forms omit nothing relevant. Next: `catalog`,
//! which interns values by form.

use engine::raft::Membership;
use engine::record::RECORD_HEADER_BYTES;
use engine::storage::IoId;
use engine::time::Micros;
use std::fmt::Debug;

/// Maximum number of members in a checked group.
pub(super) const MEMBERS_MAX: usize = 4;
/// Maximum number of permutations of the members' ids: the factorial of `MEMBERS_MAX`.
const PERMUTATIONS_MAX: usize = 24;
/// The members' initial clock reading. It is far above every duration, so that instants and durations can be
/// distinguished. It is also far below the time of a leader's next periodic `Vouched` message, so no check sends one.
pub(super) const CLOCK_START: Micros = Micros(1 << 40);
/// Instants further in the past than this many microseconds are equivalent, because no timeout exceeds a microsecond.
const DISTINGUISHABLE_AGE_MICROS_MAX: u64 = 2;

/// All permutations ("renamings") of the node ids 1 to n, for symmetry reduction.
#[derive(Debug)]
pub(super) struct IdPermutations {
    /// For each permutation, the new id of each member, indexed by its old id minus one.
    tables: Vec<[u8; MEMBERS_MAX]>,
}

impl IdPermutations {
    /// All permutations of the ids 1 to `members`, starting with the identity.
    pub(super) fn for_member_count(members: usize) -> Self {
        assert!((1..=MEMBERS_MAX).contains(&members));
        let mut tables = vec![[1, 2, 3, 4]];
        // Extend the list of permutations: for each one so far, add those that swap position `at` with a later one.
        for at in 0..members {
            for table in tables.clone() {
                for other in at + 1..members {
                    let mut swapped = table;
                    swapped.swap(at, other);
                    tables.push(swapped);
                }
            }
        }
        Self { tables }
    }

    pub(super) fn len(&self) -> usize {
        self.tables.len()
    }

    /// The id that the permutation with index `renaming` gives to `node`, which must not be 0.
    pub(super) fn permuted_id(&self, renaming: usize, node: u8) -> u8 {
        self.tables[renaming][usize::from(node) - 1]
    }

    /// The new id of `node` under each permutation. 0 means no node, and is never renamed.
    pub(super) fn permuted_ids(&self, node: u64) -> impl Iterator<Item = u64> + '_ {
        let at = usize::try_from(node).ok().and_then(|node| node.checked_sub(1));
        self.tables
            .iter()
            .map(move |table| at.and_then(|at| table.get(at)).map_or(node, |name| u64::from(*name)))
    }
}

/// Hashes an ordered pair.
pub(super) fn mix(a: u64, b: u64) -> u64 {
    let product = u128::from(a ^ 0xa076_1d64_78bd_642f) * u128::from(b ^ 0xe703_7ed1_a0b4_28db);
    let folded = (product >> 64) as u64 ^ product as u64;
    // XOR both inputs in again, so that a zero product caused by one input does not erase the other from the hash.
    folded ^ a.rotate_left(23) ^ b.rotate_left(47)
}

/// The digests of one value, one for each permutation of the node ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PermutationDigests([u64; PERMUTATIONS_MAX]);

impl PermutationDigests {
    const fn uniform(digest: u64) -> Self {
        Self([digest; PERMUTATIONS_MAX])
    }

    /// The digest without renaming, that is, under the identity permutation.
    pub(super) fn unpermuted_digest(&self) -> u64 {
        self.0[0]
    }

    pub(super) fn under_permutation(&self, renaming: usize) -> u64 {
        self.0[renaming]
    }

    fn mix_ordered(&mut self, next: &Self, renamings: usize) {
        for (digest, next) in self.0.iter_mut().zip(&next.0).take(renamings) {
            *digest = mix(*digest, *next);
        }
    }

    /// Combines these digests with `other` commutatively, as needed for the elements of a set.
    fn mix_unordered(&mut self, other: &Self, renamings: usize) {
        for (digest, other) in self.0.iter_mut().zip(&other.0).take(renamings) {
            *digest = digest.wrapping_add(mix(*other, 0x5f35_6495));
        }
    }
}

/// The context for computing a canonical form: instants and write ids are made relative to these values.
#[derive(Clone, Copy)]
pub(super) struct DigestContext<'a> {
    pub(super) renamings: &'a IdPermutations,
    /// The member's clock.
    pub(super) now: Micros,
    /// The id of the last write reported durable. The canonical form does not distinguish earlier ids from it.
    pub(super) durable_io: IoId,
}

impl<'a> DigestContext<'a> {
    /// The digest context of the initial state, before any time has passed or anything was persisted.
    pub(super) fn for_initial_state(renamings: &'a IdPermutations) -> Self {
        Self { renamings, now: CLOCK_START, durable_io: IoId(0) }
    }

    /// The digests of the canonical form of `value`, one for each permutation of the node ids.
    pub(super) fn digest(self, value: &impl Debug) -> PermutationDigests {
        self.digest_text(&format!("{value:?}"))
    }

    pub(super) fn digest_text(self, text: &str) -> PermutationDigests {
        let mut reader = DebugParser { text: text.as_bytes(), at: 0, frame: self };
        let item = reader.parse_value();
        assert_eq!(reader.at, text.len(), "derived Debug text is read whole: {text}");
        item.digests
    }
}

/// A node in the tree of a canonical form.
struct ParsedValue {
    digests: PermutationDigests,
    /// Whether the value begins with a node id. A list of such values is a set or map sorted by node id, so its order
    /// is left out of the digest.
    is_by_member: bool,
    /// Whether the value is an outgoing message that waits for a write to become durable. The order of such messages is
    /// left out of the digest, because each contains the id of its write.
    is_withheld: bool,
}

impl ParsedValue {
    const fn leaf(digest: u64) -> Self {
        Self {
            digests: PermutationDigests::uniform(digest),
            is_by_member: false,
            is_withheld: false,
        }
    }
}

fn digest_bytes(bytes: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(bytes)
}

/// Decodes the membership from a record's bytes, given as their `Debug` text.
fn decode_membership(text: &[u8]) -> Membership {
    let quoted = text.strip_prefix(b"b\"").and_then(|text| text.strip_suffix(b"\""));
    let mut left = quoted.expect("`Debug` quotes bytes").iter().copied();
    let mut bytes = Vec::new();
    while let Some(byte) = left.next() {
        let escaped = if byte == b'\\' { left.next() } else { None };
        bytes.push(match escaped {
            None => byte,
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            Some(b'0') => 0,
            Some(b'x') => {
                let mut digit = || left.next().and_then(|c| char::from(c).to_digit(16));
                let (high, low) = (digit(), digit());
                let byte = high.zip(low).map(|(high, low)| high * 16 + low);
                byte.and_then(|byte| u8::try_from(byte).ok()).expect("two digits")
            }
            Some(other) => other,
        });
    }
    Membership::decode(&bytes[RECORD_HEADER_BYTES..]).expect("encoded by a leader")
}

/// A parser for the output of `derive(Debug)`.
struct DebugParser<'a> {
    text: &'a [u8],
    at: usize,
    frame: DigestContext<'a>,
}

impl<'a> DebugParser<'a> {
    fn peek(&self) -> u8 {
        if self.at < self.text.len() { self.text[self.at] } else { 0 }
    }

    /// Consumes `token` if it comes next, and returns whether it did.
    fn consume(&mut self, token: &str) -> bool {
        let token = token.as_bytes();
        let is_next = self.peek() == token[0] && self.text[self.at..].starts_with(token);
        if is_next {
            self.at += token.len();
        }
        is_next
    }

    fn parse_value(&mut self) -> ParsedValue {
        match self.peek() {
            b'[' => self.parse_list(b']'),
            b'{' => self.parse_list(b'}'),
            b'(' => self.parse_tuple(digest_bytes(b"()"), b')'),
            b'"' => self.parse_string(),
            b'b' if self.text[self.at..].starts_with(b"b\"") => {
                self.at += 1;
                self.parse_string()
            }
            _ => self.parse_named_value(),
        }
    }

    fn parse_string(&mut self) -> ParsedValue {
        let start = self.at;
        self.at += 1;
        while self.peek() != b'"' {
            self.at += if self.peek() == b'\\' { 2 } else { 1 };
            assert!(self.at < self.text.len(), "unterminated string");
        }
        self.at += 1;
        ParsedValue::leaf(digest_bytes(&self.text[start..self.at]))
    }

    fn parse_word(&mut self) -> &'a [u8] {
        let rest = &self.text[self.at..];
        // `matches!` is for speed: searching a slice of delimiters takes a third of a model check's time in a test
        // build.
        let is_end = |byte: &u8| {
            matches!(byte, b',' | b'(' | b')' | b'{' | b'}' | b'[' | b']' | b':' | b' ')
        };
        let len = rest.iter().position(is_end).unwrap_or(rest.len());
        assert!(len > 0, "expected a word at {}", String::from_utf8_lossy(rest));
        self.at += len;
        &rest[..len]
    }

    /// Parses a number, a unit variant, or a name followed by fields.
    fn parse_named_value(&mut self) -> ParsedValue {
        let name = self.parse_word();
        let is_structure = self.text[self.at..].starts_with(b" {");
        if self.peek() != b'(' && !is_structure {
            return ParsedValue::leaf(digest_bytes(name));
        }
        match name {
            b"NodeId" => self.parse_node_id(),
            b"Micros" => {
                let micros = self.parse_newtype_number();
                ParsedValue::leaf(self.digest_time(micros))
            }
            b"IoId" => {
                let io = self.parse_newtype_number();
                ParsedValue::leaf(mix(2, io.saturating_sub(self.frame.durable_io.0)))
            }
            _ if is_structure => self.parse_struct(name),
            _ => self.parse_tuple(digest_bytes(name), b')'),
        }
    }

    fn parse_newtype_number(&mut self) -> u64 {
        assert!(self.consume("("));
        let word = std::str::from_utf8(self.parse_word()).expect("Debug text is UTF-8");
        assert!(self.consume(")"));
        word.parse().expect("a newtype around a number")
    }

    fn parse_node_id(&mut self) -> ParsedValue {
        let node = self.parse_newtype_number();
        let mut item = ParsedValue { is_by_member: true, ..ParsedValue::leaf(0) };
        for (digest, name) in item.digests.0.iter_mut().zip(self.frame.renamings.permuted_ids(node))
        {
            *digest = mix(1, name);
        }
        item
    }

    /// Digests a time value: a duration unchanged, an instant as its offset from now, clamped to
    /// `DISTINGUISHABLE_AGE_MICROS_MAX` in the past.
    fn digest_time(&self, micros: u64) -> u64 {
        let (now, is_span) = (self.frame.now.0, micros < CLOCK_START.0 / 2 || micros == u64::MAX);
        if is_span {
            return mix(4, micros);
        }
        match micros.checked_sub(now) {
            Some(ahead) => mix(5, ahead),
            None => mix(6, (now - micros).min(DISTINGUISHABLE_AGE_MICROS_MAX)),
        }
    }

    fn parse_struct(&mut self, name: &[u8]) -> ParsedValue {
        assert!(self.consume(" {"));
        let mut item = ParsedValue::leaf(digest_bytes(name));
        item.is_withheld = name == b"Withheld";
        // Ignore the RNG state: it changes with every draw, but in the model every draw has only one possible result.
        let is_random_state = name == b"Xoshiro256PlusPlus";
        let mut is_first = true;
        let start = self.at;
        while !self.consume(" }") {
            assert!(is_first || self.consume(","));
            assert!(self.consume(" "));
            let field = self.parse_word();
            assert!(self.consume(": "));
            let at = self.at;
            let mut value = self.parse_value();
            if name == b"Record" && field == b"bytes" {
                let fields = &self.text[start..at];
                if fields.ends_with(b"kind: Membership, bytes: ") {
                    let membership = decode_membership(&self.text[at..self.at]);
                    let digests = self.frame.digest(&membership);
                    item.digests.mix_ordered(&digests, self.frame.renamings.len());
                }
            }
            // `node_last` counts the node ids assigned so far, so it is not permuted like a node id.
            if field == b"node_last" {
                value.digests = PermutationDigests::uniform(value.digests.unpermuted_digest());
            }
            let is_left_out = match field {
                // Ignore a record's encoded bytes: they only repeat its other fields, with a checksum.
                b"bytes" => name == b"Record",
                // Ignore catch-up state: it affects only the promotion of learners, which the model check never makes.
                b"catch_up" => true,
                // Ignore measured disk latencies: they act only through the allowance, and microseconds add nothing to it.
                b"samples" => name == b"DiskLatency",
                // Ignore membership version counters: a leader has the latest version after every event-loop iteration.
                b"version" | b"membership_version" => true,
                _ => is_random_state,
            };
            if !is_left_out {
                item.is_by_member |= is_first && value.is_by_member;
                item.digests.mix_ordered(&value.digests, self.frame.renamings.len());
            }
            is_first = false;
        }
        item
    }

    fn parse_tuple(&mut self, name: u64, end: u8) -> ParsedValue {
        let mut item = ParsedValue::leaf(name);
        for (at, value) in self.parse_items(end).into_iter().enumerate() {
            item.is_by_member |= at == 0 && value.is_by_member;
            item.digests.mix_ordered(&value.digests, self.frame.renamings.len());
        }
        item
    }

    fn parse_list(&mut self, end: u8) -> ParsedValue {
        let items = self.parse_items(end);
        let is_set =
            items.iter().all(|item| item.is_by_member) || items.iter().all(|item| item.is_withheld);
        let mut list = ParsedValue::leaf(mix(3, items.len() as u64));
        for item in &items {
            if is_set {
                list.digests.mix_unordered(&item.digests, self.frame.renamings.len());
            } else {
                list.digests.mix_ordered(&item.digests, self.frame.renamings.len());
            }
        }
        list
    }

    /// Parses comma-separated items up to `end`. A map's key and value form one item.
    fn parse_items(&mut self, end: u8) -> Vec<ParsedValue> {
        self.at += 1;
        let mut items = Vec::new();
        while self.peek() != end {
            let mut item = self.parse_value();
            if self.consume(": ") {
                let value = self.parse_value();
                item.digests.mix_ordered(&value.digests, self.frame.renamings.len());
            }
            items.push(item);
            if !self.consume(", ") {
                assert_eq!(self.peek(), end, "items are separated");
            }
        }
        self.at += 1;
        items
    }
}
