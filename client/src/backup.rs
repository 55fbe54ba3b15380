//! Downloads a backup from a member.
//!
//! First asks the leader for the log index that the backup must include, then downloads the snapshot, then the log
//! records that the snapshot refers to. Every piece is verified before it is written. Never touches a file: bytes go to
//! a function that the caller gives. Next: `engine::storage::backup` for the format, and for the check of a whole file.

use crate::admin::Admin;
use crate::api::Client;
use crate::error::CallError;
use crate::freshness::ReadFrom;
use crate::handover::IdempotentRequest;
use crate::operate::OperateError;
use bytes::Bytes;
use engine::api::{BackupAnswer, BackupRequest};
use engine::ids::{GroupId, LogIndex, NodeId};
use engine::limits;
use engine::raft::SnapshotMeta;
use engine::record::Record;
use engine::storage::backup::{CustomMachine, Encoder, Header};
use engine::time::Micros;
use queues::Query;
use queues::backup::{LiveBodies, StateReader};
use std::io;
use std::time::Duration;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

/// Pause before a member is asked again whether its snapshot is ready.
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a member may take to save its snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// Why a backup failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// A request to the cluster failed.
    #[error("{0}")]
    Call(#[from] CallError),
    /// The member did not catch up to the index that the leader had applied when the backup began.
    #[error("node {node} is lagging: its applied index is {applied}, and the leader's is {wanted}")]
    Behind {
        /// The member that lags.
        node: NodeId,
        /// The member's applied index.
        applied: LogIndex,
        /// The last index that the backup must include.
        wanted: LogIndex,
    },
    /// The member did not save its snapshot in time.
    #[error("node {node} did not save a snapshot within {} s", after.as_secs())]
    NotReady {
        /// The member that was asked.
        node: NodeId,
        /// How long the client waited.
        after: Duration,
    },
    /// The member dropped the backup's snapshot, because it restarted or got a snapshot from its leader.
    #[error(
        "node {node} discarded the backup's snapshot because it restarted or fell behind; retry the backup"
    )]
    Gone {
        /// The member that was serving the backup.
        node: NodeId,
    },
    /// The member lacks a log record that the backup needs.
    #[error(
        "log entry {index} is corrupt or missing on node {node}; use another node, or retry once it is repaired"
    )]
    Absent {
        /// The member that was serving the backup.
        node: NodeId,
        /// The index of the missing log entry.
        index: LogIndex,
    },
    /// The member is serving another backup.
    #[error(
        "another backup is in progress on node {node}; if its client has stopped, it expires in {} s",
        left.0.div_ceil(1_000_000)
    )]
    Busy {
        /// The busy member.
        node: NodeId,
        /// Time until the other backup expires, if its client stays silent.
        left: Micros,
    },
    /// The response is invalid or does not match the request.
    #[error("node {node} sent {what}; check that client and nodes are of compatible versions")]
    Wrong {
        /// The member that responded.
        node: NodeId,
        /// A description of the response.
        what: String,
    },
    /// The bytes could not be written.
    #[error("cannot write: {0}")]
    Write(#[from] io::Error),
}

/// The progress of a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackupProgress {
    /// The member is saving a snapshot.
    Preparing,
    /// Snapshot bytes received so far, and the snapshot's total size.
    State(u64, u64),
    /// Log records received so far, and their total number.
    Records(u64, u64),
}

/// A backup that is being pulled from one member.
struct BackupDownload<'a> {
    client: &'a Client,
    node: NodeId,
    backup: u64,
}

impl Admin<'_> {
    /// Pulls a backup from one member and passes its bytes to `write`, in order. The backup contains everything
    /// acknowledged before this call, and a prefix of what is sent during it. `tell` is the progress callback.
    ///
    /// # Errors
    /// See [`BackupError`]. The bytes written so far are then unusable.
    pub async fn backup(
        self,
        node: NodeId,
        mut write: impl FnMut(&[u8]) -> io::Result<()>,
        mut tell: impl FnMut(BackupProgress),
    ) -> Result<Header, BackupError> {
        let query = Query::List { after: None, max: 1 }.encode().into();
        let wanted = self
            .client
            .send_sessionless_request(|caller| IdempotentRequest::Query {
                query,
                from: ReadFrom::Leader,
                caller,
            })
            .await?;
        let name = self.client.mint_id().0[..8].try_into().expect("eight bytes of sixteen");
        let pull = BackupDownload { client: self.client, node, backup: u64::from_le_bytes(name) };
        let (running, has_ended) = tokio::sync::oneshot::channel::<()>();
        let (client, backup) = (self.client.clone(), pull.backup);
        // A task, so that it also runs if this future is dropped.
        let release = tokio::spawn(async move {
            drop(has_ended.await);
            // If this request is lost, the member releases the backup after a timeout.
            drop(
                BackupDownload { client: &client, node, backup }
                    .ask(BackupRequest::End { backup })
                    .await,
            );
        });
        let done = pull.run(wanted.at, &mut write, &mut tell).await;
        drop(running);
        drop(release.await);
        done
    }
}

impl BackupDownload<'_> {
    async fn run(
        &self,
        wanted: LogIndex,
        write: &mut impl FnMut(&[u8]) -> io::Result<()>,
        tell: &mut impl FnMut(BackupProgress),
    ) -> Result<Header, BackupError> {
        let (group, meta) = self.begin(wanted, tell).await?;
        let cluster = self.client.admin().nodes().cluster.unwrap_or_default();
        let header = Header { cluster, group, node: self.node, meta };
        let machine = self.custom_machine().await?;
        let (mut encoder, bytes) = Encoder::for_machine(&header, machine.as_ref());
        write(&bytes)?;
        if machine.is_some() {
            let mut checksum = Xxh3::new();
            self.download_snapshot(&header.meta, &mut encoder, write, tell, |it| {
                checksum.update(it)
            })
            .await?;
            if checksum.digest() != header.meta.checksum {
                return Err(self.invalid_response("a snapshot with a checksum mismatch".to_owned()));
            }
            write(&encoder.finish())?;
            return Ok(header);
        }
        let mut state = StateReader::new(&header.meta);
        self.download_snapshot(&header.meta, &mut encoder, write, tell, |it| state.push(it))
            .await?;
        let state = state.finish().map_err(|error| self.invalid_response(error.to_string()))?;
        let (live, kept) = (state.live_entries(), state.live_bodies());
        // Free the snapshot's memory early: downloading the log records, which may take long, needs only these lists.
        drop(state);
        self.download_log_records(&header, &live, &kept, &mut encoder, write, tell).await?;
        write(&encoder.finish())?;
        Ok(header)
    }

    async fn custom_machine(&self) -> Result<Option<CustomMachine>, BackupError> {
        let Some(name) = self.client.custom_machine() else { return Ok(None) };
        match self.client.admin().security(self.node).await {
            Ok(status) => Ok(Some(CustomMachine::new(name.clone(), status.fingerprint.is_some()))),
            Err(OperateError::Call(error)) => Err(error.into()),
            Err(error) => Err(self.invalid_response(error.to_string())),
        }
    }

    async fn begin(
        &self,
        wanted: LogIndex,
        tell: &mut impl FnMut(BackupProgress),
    ) -> Result<(GroupId, SnapshotMeta), BackupError> {
        let (node, backup) = (self.node, self.backup);
        let begun_at = Instant::now();
        let (mut seen, mut moved_at) = (LogIndex::ZERO, begun_at);
        loop {
            tell(BackupProgress::Preparing);
            let begin = BackupRequest::Begin { backup, at_least: wanted };
            let applied = match self.ask(begin).await? {
                (BackupAnswer::Ready { group, meta }, _)
                    if meta.is_sound() && meta.last.index >= wanted =>
                {
                    return Ok((group, *meta));
                }
                (BackupAnswer::Preparing { applied }, _) => applied,
                (other, _) => return Err(self.unexpected_response_error(other)),
            };
            let now = Instant::now();
            if applied > seen {
                (seen, moved_at) = (applied, now);
            }
            if applied < wanted && now >= moved_at + self.client.timeout() {
                return Err(BackupError::Behind { node, applied, wanted });
            }
            if now >= begun_at + SNAPSHOT_TIMEOUT {
                return Err(BackupError::NotReady { node, after: SNAPSHOT_TIMEOUT });
            }
            tokio::time::sleep(SNAPSHOT_POLL_INTERVAL).await;
        }
    }

    async fn download_snapshot(
        &self,
        meta: &SnapshotMeta,
        encoder: &mut Encoder,
        write: &mut impl FnMut(&[u8]) -> io::Result<()>,
        tell: &mut impl FnMut(BackupProgress),
        mut verify: impl FnMut(&[u8]),
    ) -> Result<(), BackupError> {
        let (backup, mut offset) = (self.backup, 0);
        while offset < meta.bytes {
            tell(BackupProgress::State(offset, meta.bytes));
            let len = u32::try_from(limits::SNAPSHOT_CHUNK_BYTES_MAX).expect("1 MiB fits a u32");
            let (answer, bodies) = self.ask(BackupRequest::State { backup, offset, len }).await?;
            let (BackupAnswer::State, [piece]) = (&answer, &bodies[..]) else {
                return Err(self.unexpected_response_error(answer));
            };
            if piece.is_empty() {
                return Err(BackupError::Gone { node: self.node });
            }
            write(&encoder.state(piece))?;
            write(piece)?;
            verify(piece);
            offset += piece.len() as u64;
        }
        Ok(())
    }

    async fn download_log_records(
        &self,
        header: &Header,
        live: &[LogIndex],
        kept: &LiveBodies,
        encoder: &mut Encoder,
        write: &mut impl FnMut(&[u8]) -> io::Result<()>,
        tell: &mut impl FnMut(BackupProgress),
    ) -> Result<(), BackupError> {
        let mut done = 0;
        while done < live.len() {
            tell(BackupProgress::Records(done as u64, live.len() as u64));
            let asked = &live[done..live.len().min(done + limits::BACKUP_RECORDS_MAX)];
            let (backup, indices) = (self.backup, asked.to_vec());
            let (answer, bodies) = self.ask(BackupRequest::Records { backup, indices }).await?;
            if answer != BackupAnswer::Records || bodies.is_empty() || bodies.len() > asked.len() {
                return Err(self.unexpected_response_error(answer));
            }
            let records = bodies.into_iter().zip(asked).map(|(body, index)| {
                Ok(kept
                    .erase_others(header, self.verify_record(header, body, *index)?)
                    .into_bytes())
            });
            let bodies = records.collect::<Result<Vec<_>, BackupError>>()?;
            write(&encoder.records(&bodies))?;
            bodies.iter().try_for_each(|body| write(body))?;
            done += bodies.len();
        }
        tell(BackupProgress::Records(done as u64, live.len() as u64));
        Ok(())
    }

    fn verify_record(
        &self,
        header: &Header,
        mut bytes: Bytes,
        index: LogIndex,
    ) -> Result<Record, BackupError> {
        let found = match Record::take(header.record_seed(), &mut bytes) {
            Ok(record) if record.index() == index && bytes.is_empty() => return Ok(record),
            Ok(_) => "another".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(self.invalid_response(format!("an invalid record for entry {index}: {found}")))
    }

    async fn ask(&self, request: BackupRequest) -> Result<(BackupAnswer, Vec<Bytes>), BackupError> {
        Ok(self
            .client
            .send_sessionless_request(|caller| IdempotentRequest::Backup {
                node: self.node,
                request,
                caller,
            })
            .await?)
    }

    fn invalid_response(&self, what: String) -> BackupError {
        BackupError::Wrong { node: self.node, what }
    }

    fn unexpected_response_error(&self, answer: BackupAnswer) -> BackupError {
        let node = self.node;
        match answer {
            BackupAnswer::Gone => BackupError::Gone { node },
            BackupAnswer::Busy { left } => BackupError::Busy { node, left },
            BackupAnswer::Absent { index } => BackupError::Absent { node, index },
            BackupAnswer::Preparing { .. }
            | BackupAnswer::Ready { .. }
            | BackupAnswer::State
            | BackupAnswer::Records
            | BackupAnswer::Ended => self.invalid_response("an unexpected response".to_owned()),
        }
    }
}
