//! Changes and deletes a topic. Each command states what it has seen; see `crate::attempts`.

use super::Topic;
use crate::attempts::Attempts;
use crate::error::unexpected;
use crate::queue::QueueError;
use engine::ids::LogIndex;
use queues::{
    Inquiry, Outcome, Precondition, Refusal, TopicAction, TopicDescription, TopicInquiry,
    TopicSettings,
};

impl Topic {
    /// Makes this handle's calls fail with [`Refusal::HoldsMessages`] if they would destroy a message: by a deletion, the
    /// end of retention, or a purge.
    #[must_use]
    pub fn non_destructive(self) -> Self {
        Self { may_destroy: false, ..self }
    }

    /// Replaces all settings. Refused if the topic does not exist, or if it retains messages and `settings` has no limit;
    /// [`update`](Self::update) ends retention, and removes them.
    pub async fn set(&self, settings: TopicSettings) -> Result<(), QueueError> {
        let update = TopicAction::Update(settings.into());
        self.clone().non_destructive().perform_as_seen(|_| update.clone()).await
    }

    /// Changes some settings and returns the complete new settings. If another client changes the topic meanwhile,
    /// `change` is called again.
    pub async fn update(
        &self,
        mut change: impl FnMut(&mut TopicSettings),
    ) -> Result<TopicSettings, QueueError> {
        let mut new = TopicSettings::default();
        self.perform_as_seen(|old| {
            new = old.clone();
            change(&mut new);
            TopicAction::Update(new.clone().into())
        })
        .await?;
        Ok(new)
    }

    /// Deletes the topic with its subscriptions and retained messages; refused if it does not exist. Copies that wait in
    /// queues stay.
    pub async fn delete(&self) -> Result<(), QueueError> {
        self.perform_as_seen(|_| TopicAction::Delete).await
    }

    /// Performs the action that `plan` chooses for the topic's settings, provided that the topic is still the same.
    pub(super) async fn perform_as_seen(
        &self,
        mut plan: impl FnMut(&TopicSettings) -> TopicAction,
    ) -> Result<(), QueueError> {
        let mut attempts = Attempts::new(&self.client, self.may_destroy);
        loop {
            let (at, seen) = self.look().await?;
            let action = plan(&seen.settings);
            let ends_retention = action == TopicAction::Delete
                || matches!(&action, TopicAction::Update(new) if seen.settings.retains() && !new.retains());
            if ends_retention
                && seen.info.retained > 0
                && !self.may_destroy
                && !attempts.has_level_11
            {
                return Err(self.refusal_error(Refusal::HoldsMessages { at: Default::default() }));
            }
            let destroys =
                ends_retention || matches!(action, TopicAction::Seek { purge: true, .. });
            let consent = attempts.consent(at).filter(|_| destroys);
            let is_own_condition = matches!(self.precondition, Precondition::Revision(_));
            let precondition = if is_own_condition {
                self.precondition
            } else {
                Precondition::Revision(seen.revision)
            };
            match self.clone().provided(precondition).perform_with(action, consent).await {
                Err(error) if is_own_condition && error.refusal() == Some(Refusal::Changed) => {
                    return Err(error);
                }
                Err(error) if attempts.should_repeat(&error, consent.is_some()) => {}
                done => return done.map(drop),
            }
        }
    }

    /// The topic as of a log entry. If only the command can tell the right error, it is a topic with the revision 0, which
    /// none has: the command names the permission that it lacks, and recognises an earlier attempt that deleted the topic.
    async fn look(&self) -> Result<(LogIndex, TopicDescription), QueueError> {
        let inquiry = Inquiry::Topics(TopicInquiry::Describe { topic: self.name.clone() });
        let read = match self.client.read_from_leader(inquiry).await {
            Err(QueueError::Call(error)) if error.denied().is_some() => {
                return Ok(Default::default());
            }
            read => read?,
        };
        match self.decode_outcome(read.value.0) {
            Ok(Outcome::Topic(seen)) => Ok((read.at, *seen)),
            Ok(other) => Err(unexpected(&other).into()),
            Err(error) if error.refusal() == Some(Refusal::NoTopic) && self.once.is_some() => {
                Ok(Default::default())
            }
            Err(error) => Err(error),
        }
    }
}
