//! What a starting node does with its file: it applies it once in the cluster's life, and never drops a message.

use super::change::{Action, Change, Step};
use super::error::Error;
use super::file::Definitions;
use super::plan::{PlanOptions, changes_and_problems};
use client::Client;
use engine::limits::REASON_BYTES_MAX;
use engine::queue::{DefinitionsRecord, truncate_reason};
use gateway::topic_forms::if_supported;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_128;

/// The pause after a conflict, in which another node gets ahead with the same file.
const CONFLICT_PAUSE: Duration = Duration::from_millis(200);

/// How a node's file was applied.
#[derive(Default, Debug)]
#[non_exhaustive]
pub struct Startup {
    /// The number of changes that were made.
    pub changes: usize,
    /// The number of differences that were left, because the cluster may be newer than the file.
    pub kept: usize,
    /// What could not be applied, a line each.
    pub problems: Vec<String>,
    /// Whether the cluster refused a change that it may take later, as when it is full.
    pub is_unfinished: bool,
}

impl Definitions {
    /// A hash of the file's meaning, without its comments, order and spelling.
    fn digest(&self) -> [u8; 16] {
        let pauses = Vec::from_iter(self.queues.values().map(|it| u8::from(it.sets_paused)));
        xxh3_128(&[self.to_string().as_bytes(), &pauses].concat()).to_le_bytes()
    }
}

/// Applies what it can of the file called `name`, unless the cluster has had that file before. A cluster below level 9
/// cannot tell, and only gets what it lacks.
///
/// # Errors
/// The cluster did not answer, or its level is too low for the file.
pub async fn apply_at_start(
    client: &Client,
    name: &str,
    file: &Definitions,
    patience: Duration,
    on_change: impl Fn(&Change),
) -> Result<Startup, Error> {
    let (mut startup, digest) = (Startup::default(), file.digest());
    'plan: loop {
        let (changes, problems) =
            changes_and_problems(client, file, PlanOptions::default(), patience).await?;
        // Read after the plan, so that no planned change reverts what was done since the file was applied.
        let applied = if_supported(client.applied_definitions().await)?;
        if applied.as_ref().is_some_and(|it| it.digests.contains(&digest)) {
            return Ok(Startup {
                changes: startup.changes,
                kept: changes.len(),
                ..Startup::default()
            });
        }
        let only_adds =
            |it: &Change| it.action == Action::Create && !matches!(it.step, Step::User { .. });
        let (changes, kept): (Vec<_>, Vec<_>) =
            changes.into_iter().partition(|it| applied.is_some() || only_adds(it));
        (startup.kept, startup.problems) =
            (kept.len(), problems.iter().map(|it| it.located_in(name)).collect());
        for change in
            changes.iter().filter(|it| problems.iter().all(|problem| problem.line != it.line))
        {
            match change.perform_as_planned(client).await {
                Ok(true) => {
                    startup.changes += 1;
                    on_change(change);
                }
                Ok(false) => {
                    tokio::time::sleep(CONFLICT_PAUSE).await;
                    continue 'plan;
                }
                Err(Error::Refused(_, why)) => {
                    startup.problems.insert(0, format!("{name}: cannot {}: {why}", change.title()));
                    startup.is_unfinished = true;
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        let mut record = DefinitionsRecord::default();
        record.digest = (!startup.is_unfinished).then_some(digest);
        record.problem =
            startup.problems.first().map(|it| truncate_reason(it, REASON_BYTES_MAX).to_owned());
        if applied.is_some() {
            client.record_definitions(&record).await?;
        }
        return Ok(startup);
    }
}

/// Records that an operator has applied a file, so that no starting node applies it again. Does nothing unless the
/// caller may administer the cluster.
///
/// # Errors
/// The cluster did not answer.
pub async fn record_applied(client: &Client, file: &Definitions) -> Result<(), Error> {
    let (mut record, digest) = (DefinitionsRecord::default(), file.digest());
    record.digest = Some(digest);
    let applied = if_supported(client.applied_definitions().await)?;
    let is_news = applied.is_some_and(|it| it.problem.is_some() || !it.digests.contains(&digest));
    if is_news && client.whoami().await?.is_none_or(|user| user.rights.administer) {
        client.record_definitions(&record).await?;
    }
    Ok(())
}
