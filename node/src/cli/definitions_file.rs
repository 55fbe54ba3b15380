//! `--definitions`: a file that is checked before the node starts, and applied before the node is ready.
//!
//! Never deletes anything. Next: `crate::definitions` for the file and the changes.

use super::{Failure, data};
use crate::definitions::{Change, Definitions, Startup, apply_at_start, read_bounded};
use engine::storage::Identity;
use gateway::{DefinitionsState, Lifecycle};
use server::escape::Escaped;
use server::program::program;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::sleep;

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

impl DefinitionsFile {
    /// Reads the file, and returns all its errors. `is_open` says that the cluster certainly has no secret.
    pub(super) fn read(
        path: &Path,
        is_open: bool,
        has_encrypted_disks: bool,
        is_for_tests: bool,
    ) -> Result<Self, Vec<String>> {
        let name = path.display().to_string();
        let bytes = File::open(path).and_then(read_bounded);
        let bytes = bytes.map_err(|error| vec![format!("cannot read {name}: {error}")])?;
        let mut definitions = Definitions::parse(&bytes)
            .map_err(|problems| Vec::from_iter(problems.iter().map(|it| it.located_in(&name))))?;
        definitions.set_encrypted_disks(has_encrypted_disks);
        if let Some(line) = definitions.users_line().filter(|_| is_open) {
            let what = format!("{name}, line {line}: an unsecured cluster has no users");
            if !is_for_tests {
                let way = format!("leave them out, or see `{} secure --help`", program());
                return Err(vec![format!("{what}; {way}")]);
            }
            tracing::warn!("{what}, so they are skipped, and every client may do everything");
            definitions.skip_users();
        }
        Ok(Self { name, definitions, is_for_tests })
    }

    /// Applies the file, and makes the node ready as soon as the cluster has answered, so that consumers can always reach
    /// it. Only a node for tests gives up, when something cannot be applied.
    pub(super) async fn apply(
        self,
        data: PathBuf,
        identity: Identity,
        lifecycle: Lifecycle,
    ) -> Result<(), String> {
        let mut logged = Vec::new();
        loop {
            let (lines, pause) = match self.connect_and_apply(&data, &identity).await {
                Ok(startup) if self.is_for_tests && !startup.problems.is_empty() => {
                    return Err(startup.problems.join("\n  "));
                }
                Ok(startup) => {
                    lifecycle.set_definitions_state(DefinitionsState::Applied);
                    let lines = [&startup.problems[..], &startup.conflicts].concat();
                    if lines.is_empty() {
                        self.log_success(&startup);
                    }
                    (lines, startup.is_unfinished.then_some(REFUSED_PAUSE))
                }
                Err(error) => (vec![format!("{}: {error}", self.name)], Some(UNANSWERED_PAUSE)),
            };
            for line in lines.iter().filter(|line| !logged.contains(*line)) {
                tracing::warn!("the definitions are not fully applied: {}", Escaped(line));
            }
            let Some(pause) = pause else { return Ok(()) };
            logged = lines;
            sleep(pause).await;
        }
    }

    fn log_success(&self, &Startup { changes, kept, .. }: &Startup) {
        let name = &self.name;
        tracing::info!(changes, "definitions applied from {name}");
        if kept > 0 {
            tracing::warn!(
                "the cluster differs from {name} in {kept} place(s), which a start does not revert; `posthaste apply` does"
            );
        }
    }

    async fn connect_and_apply(&self, data: &Path, identity: &Identity) -> Result<Startup, String> {
        let client = data::connect_to_own_cluster(data, identity).await;
        let client = client.map_err(|error: Failure| error.to_string())?;
        let log = |change: &Change| {
            tracing::info!("{}: {}", self.name, change.to_string().replace("\n ", ";"))
        };
        let applied = apply_at_start(&client, &self.name, &self.definitions, log).await;
        client.close(CLOSE_TIMEOUT).await;
        match applied {
            // The leader is of an older release. A rolling upgrade waits for this node to become ready.
            Err(error) if error.kind() == client::ErrorKind::Unsupported => {
                let problems = vec![format!("{}: {error}", self.name)];
                Ok(Startup { problems, is_unfinished: true, ..Startup::default() })
            }
            applied => applied.map_err(|error| error.to_string()),
        }
    }
}
