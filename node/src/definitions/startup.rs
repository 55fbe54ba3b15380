//! What a starting node does with its file: it applies each edit once in the cluster's life, and never drops a message.

use super::change::{Change, Step};
use super::cluster::ClusterState;
use super::error::{Error, Problem};
use super::file::Definitions;
use super::history::{Edited, History};
use super::plan::{PlanOptions, compare};
use client::Client;
use engine::limits::REASON_BYTES_MAX;
use queues::{DefinitionsRecord, truncate_reason};
use std::collections::BTreeSet;
use std::time::Duration;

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
    /// The edits that were left because an operator has changed the same object, a line each.
    pub conflicts: Vec<String>,
    /// Whether the cluster refused a change that it may take later, as when it is full.
    pub is_unfinished: bool,
}

/// Applies what it can of the file called `name`, unless the cluster has had that file before.
///
/// # Errors
/// The cluster did not answer.
pub async fn apply_at_start(
    client: &Client,
    name: &str,
    file: &Definitions,
    on_change: impl Fn(&Change),
) -> Result<Startup, Error> {
    let (mut startup, digests) = (Startup::default(), file.digests());
    let options = PlanOptions { is_unattended: true, ..PlanOptions::default() };
    'plan: loop {
        let cluster = ClusterState::read(client, file, false).await?;
        let (changes, problems) = compare(file, &cluster, options);
        // Read after the plan, so that no planned change reverts what was done since the file was applied.
        let applied = client.admin().applied_definitions().await?;
        let (mut history, caller) = (History::read(client, file).await?, cluster.caller.as_ref());
        if digests.iter().any(|own| applied.digests.contains(own)) {
            // It may have been applied before the cluster recorded parts.
            history.keep_unknown_parts();
            history
                .record(client, caller, if applied.problem.is_some() { &changes } else { &[] })
                .await?;
            return Ok(Startup {
                changes: startup.changes,
                kept: changes.len(),
                ..Startup::default()
            });
        }
        let changes = history.classify(changes, &cluster);
        let (changes, mut outstanding) = startup.select(name, changes, &problems);
        history.keep_unapplied_parts();
        history.record(client, caller, &[&changes[..], &outstanding].concat()).await?;
        for change in &changes {
            // A change may depend on one that was refused, but a revocation must not wait for it.
            if startup.is_unfinished && !matches!(change.step, Step::User { .. }) {
                outstanding.push(change.clone());
                continue;
            }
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
                    if change.revoke_beside_dependents(client).await? {
                        startup.changes += 1;
                        on_change(change);
                        let why = why.split_once("; ").map_or(&*why, |it| it.0);
                        let what = format!("{name}: {why}; remove those that should end");
                        startup.problems.insert(0, what);
                        continue;
                    }
                    let at = if startup.is_unfinished { startup.problems.len() } else { 0 };
                    startup
                        .problems
                        .insert(at, format!("{name}: cannot {}: {why}", change.title()));
                    startup.is_unfinished = true;
                    outstanding.push(change.clone());
                }
                Err(error) => return Err(error),
            }
        }
        history.record(client, caller, &outstanding).await?;
        let mut record = DefinitionsRecord::default();
        record.digest = (!startup.is_unfinished).then_some(digests[0]);
        let problem = startup.problems.first().or(startup.conflicts.first());
        record.problem = problem.map(|it| truncate_reason(it, REASON_BYTES_MAX).to_owned());
        client.admin().record_definitions(&record).await?;
        return Ok(startup);
    }
}

impl Startup {
    /// Returns the changes to make, and those that the file asks for in vain. Notes the reasons.
    fn select(
        &mut self,
        name: &str,
        all: Vec<(Edited, Change)>,
        problems: &[Problem],
    ) -> (Vec<Change>, Vec<Change>) {
        let (kept, wanted): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|it| it.0 == Edited::Cluster);
        let [kept_lines, wanted_lines] =
            [&kept, &wanted].map(|all| BTreeSet::from_iter(all.iter().map(|it| it.1.line)));
        let matters =
            |it: &&Problem| wanted_lines.contains(&it.line) || !kept_lines.contains(&it.line);
        self.problems = problems.iter().filter(matters).map(|it| it.located_in(name)).collect();
        (self.kept, self.conflicts) = (kept.len(), Vec::new());
        let (mut possible, mut skipped) = (Vec::new(), Vec::new());
        for (edited, change) in wanted {
            if edited == Edited::Both {
                let why = "both the file and the cluster were edited; `posthaste apply --dry-run` shows the difference";
                let what = format!("did not {}: {why}", change.title());
                self.conflicts.push(Problem::new(change.line, what).located_in(name));
            }
            match edited == Edited::File && problems.iter().all(|it| it.line != change.line) {
                true => possible.push(change),
                false => skipped.push(change),
            }
        }
        (possible, skipped)
    }
}

/// Records that an operator has applied a file, so that no starting node applies it again. This covers the objects that
/// the caller may manage.
///
/// # Errors
/// The cluster did not answer.
pub async fn record_applied(client: &Client, file: &Definitions) -> Result<(), Error> {
    record_applied_except(client, file, &[]).await
}

/// Like [`record_applied`], for a file with changes that were not made.
#[doc(hidden)]
pub async fn record_applied_except(
    client: &Client,
    file: &Definitions,
    outstanding: &[Change],
) -> Result<(), Error> {
    let caller = client.admin().whoami().await?;
    History::read(client, file).await?.record(client, caller.as_ref(), outstanding).await?;
    let (mut record, [digest, _]) = (DefinitionsRecord::default(), file.digests());
    record.digest = Some(digest);
    let applied = client.admin().applied_definitions().await?;
    let is_news = applied.problem.is_some() || !applied.digests.contains(&digest);
    if is_news && outstanding.is_empty() && caller.is_none_or(|user| user.rights.administer) {
        client.admin().record_definitions(&record).await?;
    }
    Ok(())
}
