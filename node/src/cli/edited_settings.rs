//! Applies a cluster-wide setting whose flag, variable or key has changed since the node's last start.
//!
//! The node remembers what it was last given, so a restart changes nothing, even if the members' flags differ. The
//! cluster remembers the last edit, so that a rollout applies it once, and a late node does not undo `settings set`.

use super::{Failure, data};
use crate::claims::{given_settings, record_given_settings};
use crate::settings::{Settings, Span};
use client::Client;
use client::admin::SettingsChange;
use engine::storage::Identity;
use engine::time::Micros;
use queues::{Part, PartOwner, PartsRecord};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::sleep;

const RETRY_PAUSE: Duration = Duration::from_secs(1);
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The cluster-wide settings that a node was given at its last start, and now.
pub(super) struct EditedSettings {
    data: PathBuf,
    identity: Identity,
    old: SettingsChange,
    new: SettingsChange,
}

impl EditedSettings {
    /// `None` if nothing was edited. Without a record of the last start that is unknown, and this one is recorded.
    pub(super) fn find(data: &Path, identity: &Identity, settings: &Settings) -> Option<Self> {
        let mut new = SettingsChange::default();
        new.dedup_window_millis = settings.dedup_window.map(|span| span.0.as_millis());
        new.sessions_max = settings.sessions_max.map(|count| count as u64);
        let Some(old) = given_settings(data, identity) else {
            record_given_settings(data, identity, &new);
            return None;
        };
        (old != new).then(|| Self { data: data.to_owned(), identity: identity.clone(), old, new })
    }

    /// Tries until the cluster has the edits. If the node stops before that, its next start finds them again.
    pub(super) async fn apply(self) {
        let mut logged = String::new();
        while let Err(error) = self.try_to_apply().await.map_err(|error| error.to_string()) {
            if error != logged {
                tracing::warn!("the edited cluster-wide settings are not applied yet: {error}");
            }
            logged = error;
            sleep(RETRY_PAUSE).await;
        }
        let Self { data, identity, new, .. } = self;
        let record = move || record_given_settings(&data, &identity, &new);
        if tokio::task::spawn_blocking(record).await.is_ok() {
            tracing::info!("the edits of cluster-wide settings are complete");
        }
    }

    async fn try_to_apply(&self) -> Result<(), Failure> {
        let client = data::connect_to_own_cluster(&self.data, &self.identity).await?;
        let (old, new) = (self.old, self.new);
        let (mut window, mut sessions) = (SettingsChange::default(), SettingsChange::default());
        window.dedup_window_millis = new.dedup_window_millis;
        sessions.sessions_max = new.sessions_max;
        let applied = async {
            if old.dedup_window_millis != new.dedup_window_millis {
                let shown = |millis| Span(Micros::from_millis(millis)).to_string();
                apply_once(&client, "dedup_window", new.dedup_window_millis, shown, window).await?;
            }
            if old.sessions_max != new.sessions_max {
                let shown = |count: u64| count.to_string();
                apply_once(&client, "sessions_max", new.sessions_max, shown, sessions).await?;
            }
            Ok::<_, Failure>(())
        };
        let applied = applied.await;
        client.close(CLOSE_TIMEOUT).await;
        applied
    }
}

/// Makes `change`, unless another node has. A setting that was removed has no `value`, and stays as it is.
async fn apply_once(
    client: &Client,
    key: &str,
    value: Option<u64>,
    shown: fn(u64) -> String,
    change: SettingsChange,
) -> Result<(), Failure> {
    // No setting can be 0.
    let (part, digest) = (Part::new(PartOwner::Cluster, format!("flag {key}")), value.unwrap_or(0));
    let history = client.admin().defined_parts(vec![part.clone()]).await?;
    if history.iter().flatten().any(|last| last.digest == digest) {
        return Ok(());
    }
    if let Some(value) = value {
        client.admin().change_settings(change).await?;
        tracing::info!("{key} was edited, and is now {} for the whole cluster", shown(value));
    }
    client.admin().record_parts(&PartsRecord::new(0, vec![(part, digest)])).await?;
    Ok(())
}
