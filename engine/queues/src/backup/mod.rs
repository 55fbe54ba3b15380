//! What must be in a backup: a state that this build can restore, and the records that it refers to.
//!
//! Verifies a whole backup file. Records are not kept in memory: they are streamed and matched, in order, against the
//! indices that the state refers to. Next: `state_machine` for `live_entries`.

mod erasure;

pub use erasure::LiveBodies;

use crate::{Query, QueueInfo, Queues, Reply};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use engine::engine::restorer::{RestoreFailure, RestoredSections, Restorer};
use engine::ids::LogIndex;
use engine::limits;
use engine::limits::Limits;
use engine::raft::SnapshotMeta;
use engine::record::Record;
use engine::record::checksum::RunningChecksum;
use engine::session::Sessions;
use engine::state_machine::{MachineName, RestoreError, StateMachine};
use engine::storage::backup::{CustomMachine, FormatError, Header, ReadError, Reader, Section};
use engine::timekeeping::Timeline;

/// Page size for listing the queues.
const QUEUE_LIST_PAGE_SIZE: u32 = 1_024;

/// The replicated state, deserialised from a backup.
#[derive(Debug)]
pub struct State {
    queues: Queues,
    sessions: Sessions<Reply>,
    has_users: bool,
    timeline: Timeline,
    custom_machine: Option<MachineName>,
}

impl State {
    /// Restores the state from the bytes of the snapshot that `meta` describes.
    ///
    /// # Errors
    /// The bytes are damaged, or were written by a newer build.
    pub fn restore(meta: &SnapshotMeta, bytes: &[u8]) -> Result<Self, RestoreError> {
        let mut reader = StateReader::new(meta);
        bytes.chunks(limits::SNAPSHOT_CHUNK_BYTES_MAX).for_each(|piece| reader.push(piece));
        reader.finish()
    }

    /// The machine that wrote the state, unless that is the queues. Its state is not read, so it has no queues here.
    #[must_use]
    pub fn custom_machine(&self) -> Option<&MachineName> {
        self.custom_machine.as_ref()
    }

    /// The backed-up cluster's record of log time jumps, which is needed to convert its timestamps to UTC.
    #[must_use]
    pub fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// The number of queues in which something can expire: messages under an age limit, or the queue itself if unused.
    #[must_use]
    pub fn expiring_queues(&self) -> usize {
        self.queues.expiring_queue_count()
    }

    /// Whether the cluster had users or an access policy configured.
    #[must_use]
    pub fn has_users(&self) -> bool {
        self.has_users
    }

    /// The log entries whose message bodies are still needed, in order: the message is still queued, or it is part of a
    /// reply that a session has stored for retries.
    #[must_use]
    pub fn live_entries(&self) -> Vec<LogIndex> {
        let mut live = Vec::new();
        self.queues.live_entries(&mut live);
        let mut bodies = Vec::new();
        self.sessions.replies().for_each(|reply| Queues::bodies(reply, &mut bodies));
        live.extend(bodies.iter().map(|body| body.position.index));
        live.sort_unstable();
        live.dedup();
        live
    }

    /// The bodies in those entries that can still be read. Those of stored replies are not among them: a client never
    /// retries in another cluster.
    #[must_use]
    pub fn live_bodies(&self) -> LiveBodies {
        LiveBodies::of(&self.queues)
    }

    /// All queues in the order of their names.
    #[must_use]
    pub fn queues(&self) -> Vec<QueueInfo> {
        let mut all: Vec<QueueInfo> = Vec::new();
        loop {
            let after: Option<String> = all.last().map(|queue| queue.name.clone());
            let query = Query::List { after, max: QUEUE_LIST_PAGE_SIZE };
            let Reply::Queues(page) = self.queues.query(&query.encode()) else { return all };
            let is_last = page.len() < QUEUE_LIST_PAGE_SIZE as usize;
            all.extend(page);
            if is_last {
                return all;
            }
        }
    }
}

/// Restores a [`State`] from the chunks of its snapshot, without keeping the chunks in memory.
#[doc(hidden)]
#[derive(Debug)]
pub struct StateReader {
    queues: Queues,
    restorer: Restorer<Reply>,
    outcome: Option<Result<Box<RestoredSections<Reply>>, RestoreFailure>>,
}

impl StateReader {
    /// Creates a reader for the snapshot that `meta` describes.
    #[must_use]
    pub fn new(meta: &SnapshotMeta) -> Self {
        let limits = Limits { sessions_max: limits::SESSIONS_MAX, ..Limits::default() };
        let mut queues = Queues::new(&limits);
        let restorer = Restorer::begin(meta, &limits, &mut queues);
        Self { queues, restorer, outcome: None }
    }

    /// Feeds the next chunk of the snapshot. Any error is reported later, by [`finish`](Self::finish).
    pub fn push(&mut self, piece: &[u8]) {
        if self.outcome.is_some() && !piece.is_empty() {
            self.outcome = Some(Err(RestoreFailure::Damaged));
        }
        self.restorer.feed(piece.len(), piece);
        while self.outcome.is_none() && !self.restorer.needs_input() {
            self.outcome =
                self.restorer.advance(&mut self.queues, usize::MAX, &mut |_| ()).transpose();
        }
    }

    /// Returns the restored state. Call it after the last chunk was pushed.
    ///
    /// # Errors
    /// As [`State::restore`].
    pub fn finish(self) -> Result<State, RestoreError> {
        match self.outcome {
            Some(Ok(restored)) => {
                let RestoredSections { agreed, sessions, .. } = *restored;
                let access = agreed.access;
                let has_users =
                    access.admits_strangers.is_some() || access.users().next().is_some();
                let timeline = agreed.timeline;
                Ok(State {
                    queues: self.queues,
                    sessions,
                    has_users,
                    timeline,
                    custom_machine: None,
                })
            }
            Some(Err(RestoreFailure::Invalid(error))) => Err(error),
            Some(Err(RestoreFailure::Damaged)) | None => {
                let what = "snapshot checksum mismatch";
                Err(RestoreError::Damaged { what, at: self.restorer.position() as usize })
            }
        }
    }
}

/// A summary of a verified backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Contents {
    /// The backup's origin and log position.
    pub header: Header,
    /// The queues, in the order of their names.
    pub queues: Vec<QueueInfo>,
    /// Messages in all queues.
    pub messages: u64,
    /// The number of open sessions.
    pub sessions: u64,
    /// The number of records in the file.
    pub records: u64,
    /// The total size of the records, in bytes.
    pub record_bytes: u64,
    /// The size of the file, in bytes.
    pub file_bytes: u64,
}

/// Reads and verifies a whole backup. `read(n)` returns the next `n` bytes, fewer only at the end of the file. The
/// progress callback `tell` gets the number of bytes read so far.
///
/// # Errors
/// `read` failed, or the file is not an intact backup of a known version.
pub fn check<E: core::error::Error + 'static>(
    read: impl FnMut(usize) -> Result<Bytes, E>,
    tell: impl FnMut(u64),
) -> Result<Contents, ReadError<E>> {
    check_with_state(read, tell).map(|(contents, _)| contents)
}

/// Like [`check`], but also returns the restored state.
///
/// # Errors
/// As [`check`].
pub fn check_with_state<E: core::error::Error + 'static>(
    read: impl FnMut(usize) -> Result<Bytes, E>,
    mut tell: impl FnMut(u64),
) -> Result<(Contents, State), ReadError<E>> {
    let (mut reader, header) = Reader::open(read)?;
    if let Some(machine) = reader.custom_machine().cloned() {
        return check_custom(reader, header, machine, tell);
    }
    let mut state = Some(StateReader::new(&header.meta));
    let mut expected = None;
    let (mut records, mut record_bytes) = (0, 0);
    let end = loop {
        let at = reader.at();
        tell(at);
        match reader.next_section()? {
            Some(Section::State(piece)) => {
                let what = "snapshot data follows the log records";
                state.as_mut().ok_or(FormatError::Damaged { at, what })?.push(&piece);
            }
            Some(Section::Records(found)) => {
                if let Some(state) = state.take() {
                    expected = Some(ExpectedRecords::from_state_reader(state, at)?);
                }
                let expected = expected.as_mut().expect("set above");
                found.iter().try_for_each(|record| expected.check_next_record(record, at))?;
                records += found.len() as u64;
                record_bytes += found.iter().map(|record| record.bytes().len() as u64).sum::<u64>();
            }
            None => break at,
        }
    };
    let expected =
        state.map(|state| ExpectedRecords::from_state_reader(state, end)).transpose()?.or(expected);
    let state =
        expected.expect("the state is read before the records, or at the end").finish(end)?;
    let (queues, file_bytes) = (state.queues(), reader.at());
    let (messages, sessions) = (state.queues.message_count(), state.sessions.len() as u64);
    Ok((Contents { header, queues, messages, sessions, records, record_bytes, file_bytes }, state))
}

fn check_custom<E: core::error::Error + 'static>(
    mut reader: Reader<impl FnMut(usize) -> Result<Bytes, E>>,
    header: Header,
    CustomMachine { name, is_secured, .. }: CustomMachine,
    mut tell: impl FnMut(u64),
) -> Result<(Contents, State), ReadError<E>> {
    let (mut checksum, mut bytes) = (RunningChecksum::default(), 0);
    while let Some(section) = reader.next_section()? {
        tell(reader.at());
        let Section::State(piece) = section else {
            return Err(FormatError::Damaged {
                at: reader.at(),
                what: "unexpected log records for a custom state machine",
            }
            .into());
        };
        checksum.update(&piece);
        bytes += piece.len() as u64;
    }
    let (file_bytes, limits) = (reader.at(), Limits::default());
    if (bytes, checksum.value()) != (header.meta.bytes, header.meta.checksum) {
        return Err(FormatError::Damaged {
            at: file_bytes,
            what: "the snapshot does not match the header",
        }
        .into());
    }
    let state = State {
        queues: Queues::new(&limits),
        sessions: Sessions::new(&limits),
        has_users: is_secured,
        timeline: Timeline::default(),
        custom_machine: Some(name),
    };
    Ok((
        Contents {
            header,
            queues: Vec::new(),
            messages: 0,
            sessions: 0,
            records: 0,
            record_bytes: 0,
            file_bytes,
        },
        state,
    ))
}

/// The records that the state refers to, and how many of them were found so far.
struct ExpectedRecords {
    state: State,
    live: Vec<LogIndex>,
    found: usize,
}

impl ExpectedRecords {
    fn from_state_reader(state: StateReader, at: u64) -> Result<Self, FormatError> {
        let damaged = |what| FormatError::Damaged { at, what };
        let state = state.finish().map_err(|error| match error {
            RestoreError::Version { version } => FormatError::Version { version },
            RestoreError::Damaged { what, .. } => damaged(what),
        })?;
        let live = state.live_entries();
        Ok(Self { state, live, found: 0 })
    }

    fn check_next_record(&mut self, record: &Record, at: u64) -> Result<(), FormatError> {
        if self.live.get(self.found) != Some(&record.index()) {
            let what = "the log records do not match those that the snapshot refers to";
            return Err(FormatError::Damaged { at, what });
        }
        self.found += 1;
        Ok(())
    }

    fn finish(self, at: u64) -> Result<State, FormatError> {
        if self.found < self.live.len() {
            let what = "log records that the snapshot refers to are missing";
            return Err(FormatError::Damaged { at, what });
        }
        Ok(self.state)
    }
}
