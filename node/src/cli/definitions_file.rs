//! `--definitions`: a file that is checked before the node starts, and applied before the node is ready.
//!
//! Never deletes anything. Next: `gateway::definitions` for the file and the changes.

use super::{Failure, data};
use client::{Client, Options};
use engine::storage::Identity;
use gateway::definitions::{Definitions, Error, PlanOptions, plan, read_bounded};
use gateway::{DefinitionsState, Lifecycle};
use server::escape::Escaped;
use server::program::program;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::sleep;

/// How long one attempt waits for the members of a new cluster to agree on its level.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after an attempt that the cluster did not answer.
const UNANSWERED_PAUSE: Duration = Duration::from_millis(200);
/// The pause after an attempt that the cluster refused.
const REFUSED_PAUSE: Duration = Duration::from_secs(2);
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A file of definitions without mistakes.
pub(super) struct DefinitionsFile {
    name: String,
    definitions: Definitions,
    /// Whether the node is that of a test suite, which is better stopped than left waiting.
    is_for_tests: bool,
}

/// Why an attempt failed, in lines for the log.
enum Setback {
    Unanswered(String),
    Refused(Vec<String>),
}

impl DefinitionsFile {
    /// Reads the file, and returns all its errors. `is_open` says that the cluster certainly has no secret.
    pub(super) fn read(
        path: &Path,
        is_open: bool,
        is_for_tests: bool,
    ) -> Result<Self, Vec<String>> {
        let name = path.display().to_string();
        let bytes = File::open(path).and_then(read_bounded);
        let bytes = bytes.map_err(|error| vec![format!("cannot read {name}: {error}")])?;
        let mut definitions = Definitions::parse(&bytes)
            .map_err(|problems| Vec::from_iter(problems.iter().map(|it| it.located_in(&name))))?;
        if let Some(line) = definitions.users_line().filter(|_| is_open) {
            let what = format!("{name}, line {line}: an open cluster has no users");
            if !is_for_tests {
                let way = format!("leave them out, or see `{} secure --help`", program());
                return Err(vec![format!("{what}; {way}")]);
            }
            tracing::warn!("{what}, so they are skipped, and every client may do everything");
            definitions.skip_users();
        }
        Ok(Self { name, definitions, is_for_tests })
    }

    /// Applies the file, and tries until that succeeds. Only a node for tests gives up, when the cluster refuses.
    pub(super) async fn apply(
        self,
        data: PathBuf,
        identity: Identity,
        lifecycle: Lifecycle,
    ) -> Result<(), String> {
        let mut logged = Vec::new();
        loop {
            let (lines, pause) = match self.connect_and_apply(&data, &identity).await {
                Ok(changes) => {
                    lifecycle.set_definitions_state(DefinitionsState::Applied);
                    tracing::info!(changes, "definitions applied from {}", self.name);
                    return Ok(());
                }
                Err(Setback::Unanswered(line)) => (vec![line], UNANSWERED_PAUSE),
                Err(Setback::Refused(lines)) if self.is_for_tests => {
                    return Err(lines.join("\n  "));
                }
                Err(Setback::Refused(lines)) => {
                    lifecycle.set_definitions_state(DefinitionsState::Refused);
                    (lines, REFUSED_PAUSE)
                }
            };
            for line in lines.iter().filter(|line| !logged.contains(*line)) {
                tracing::warn!("not ready until the definitions are applied: {}", Escaped(line));
            }
            logged = lines;
            sleep(pause).await;
        }
    }

    async fn connect_and_apply(&self, data: &Path, identity: &Identity) -> Result<usize, Setback> {
        let others = identity.members.iter().filter(|(node, _)| *node != identity.node);
        let addresses = [&identity.address].into_iter().chain(others.map(|(_, address)| address));
        let addresses = Vec::from_iter(addresses.cloned());
        let options = Options { cluster: Some(identity.cluster), ..Options::default() };
        let client = data::connect(data, &addresses, options).await;
        let client = client.map_err(|error: Failure| Setback::Unanswered(error.to_string()))?;
        let applied = self.apply_once(&client).await;
        client.close(CLOSE_TIMEOUT).await;
        applied
    }

    /// Returns the number of changes.
    async fn apply_once(&self, client: &Client) -> Result<usize, Setback> {
        let plan = plan(client, &self.definitions, PlanOptions::default(), LEVEL_TIMEOUT).await;
        let changes = plan.map_err(|error| self.setback(error, ""))?.changes;
        for change in &changes {
            let title = change.title();
            let failed = |error| self.setback(error, &format!("cannot {title}: "));
            change.perform(client).await.map_err(failed)?;
            tracing::info!("{}: {}", self.name, change.to_string().replace("\n ", ";"));
        }
        Ok(changes.len())
    }

    fn setback(&self, error: Error, context: &str) -> Setback {
        let line = format!("{}: {context}{error}", self.name);
        match error {
            Error::Problems(all) => {
                Setback::Refused(all.iter().map(|it| it.located_in(&self.name)).collect())
            }
            Error::Call(error) if error.full().is_none() && error.denied().is_none() => {
                Setback::Unanswered(line)
            }
            Error::Level(_) if self.is_for_tests => Setback::Unanswered(line),
            _ => Setback::Refused(vec![line]),
        }
    }
}
