//! Schedules, which send a message to their queue at each tick of a cron expression.

use super::{Queue, QueueError};
use crate::ambiguity::check_cron;
use crate::api::Client;
use crate::error::unexpected;
use engine::limits::SCHEDULES_PER_BATCH_MAX;
use queues::{Action, Inquiry, Outcome, ScheduleAction, ScheduleInfo, ScheduleSettings};

/// A cheap handle on one schedule of a queue, which need not exist.
///
/// ```no_run
/// # async fn example(client: client::Client) -> Result<(), client::QueueError> {
/// let settings = client::ScheduleSettings::new("0 3 * * *").time_zone("Europe/Berlin").body("run");
/// client.queue("reports").schedule("nightly").set(settings).await
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Schedule {
    queue: Queue,
    name: String,
}

impl Schedule {
    /// Creates the schedule, and its queue if necessary. Refused if the schedule exists with other settings.
    pub async fn create(&self, settings: ScheduleSettings) -> Result<(), QueueError> {
        check_cron(&settings.cron)?;
        self.perform(ScheduleAction::Create(settings.into())).await
    }

    /// Creates the schedule or replaces its settings. A paused schedule stays paused.
    pub async fn set(&self, settings: ScheduleSettings) -> Result<(), QueueError> {
        check_cron(&settings.cron)?;
        self.perform(ScheduleAction::Set(settings.into())).await
    }

    /// Stops the ticks. Overdue ones count as skipped.
    pub async fn pause(&self) -> Result<(), QueueError> {
        self.perform(ScheduleAction::Pause).await
    }

    /// Continues with the next tick from now.
    pub async fn resume(&self) -> Result<(), QueueError> {
        self.perform(ScheduleAction::Resume).await
    }

    /// Deletes the schedule. Its messages stay in the queue.
    pub async fn delete(&self) -> Result<(), QueueError> {
        self.perform(ScheduleAction::Delete).await
    }

    /// Reads the schedule's settings and progress.
    pub async fn describe(&self) -> Result<ScheduleInfo, QueueError> {
        let inquiry = Inquiry::Schedule { queue: self.queue.name.clone(), name: self.name.clone() };
        match self.queue.run_query(inquiry).await?.0 {
            Outcome::Schedules(mut found) if found.len() == 1 => Ok(found.remove(0)),
            other => Err(unexpected(&other).into()),
        }
    }

    async fn perform(&self, action: ScheduleAction) -> Result<(), QueueError> {
        // An older leader would blame a header.
        if let ScheduleAction::Create(it) | ScheduleAction::Set(it) = &action
            && it.needs_level_11()
            && !self.queue.supports_jobs().await?
        {
            return Err(QueueError::TooOld);
        }
        let action = Action::Schedule { name: self.name.clone(), action };
        self.queue.change(|_| Ok(action.clone())).await.map(drop)
    }
}

impl Queue {
    /// A handle on this queue's schedule of this name.
    #[must_use]
    pub fn schedule(&self, name: impl Into<String>) -> Schedule {
        Schedule { queue: self.clone(), name: name.into() }
    }

    /// This queue's schedules, ordered by name.
    pub async fn schedules(&self) -> Result<Vec<ScheduleInfo>, QueueError> {
        self.client.all_schedules(Some(&self.name)).await
    }
}

impl Client {
    /// All schedules, ordered by queue and name. Needs the permission to observe.
    pub async fn schedules(&self) -> Result<Vec<ScheduleInfo>, QueueError> {
        self.all_schedules(None).await
    }

    /// A page of the schedules of one queue or of all, after this queue and name.
    #[doc(hidden)]
    pub async fn schedule_page(
        &self,
        queue: Option<&str>,
        after: (String, String),
    ) -> Result<Vec<ScheduleInfo>, QueueError> {
        self.inquire_schedules(Inquiry::Schedules { queue: queue.map(Into::into), after }).await
    }

    /// The first page of the schedules that have an error. Needs feature level 10.
    #[doc(hidden)]
    pub async fn blocked_schedules(&self) -> Result<Vec<ScheduleInfo>, QueueError> {
        self.inquire_schedules(Inquiry::BlockedSchedules).await
    }

    async fn inquire_schedules(&self, inquiry: Inquiry) -> Result<Vec<ScheduleInfo>, QueueError> {
        match self.inquire(inquiry, QueueError::Aborted).await? {
            Outcome::Schedules(page) => Ok(page),
            other => Err(unexpected(&other).into()),
        }
    }

    async fn all_schedules(&self, queue: Option<&str>) -> Result<Vec<ScheduleInfo>, QueueError> {
        let mut all = Vec::<ScheduleInfo>::new();
        loop {
            let after = all.last().map(|it| (it.queue.clone(), it.name.clone()));
            let page = self.schedule_page(queue, after.unwrap_or_default()).await?;
            let is_last = page.len() < SCHEDULES_PER_BATCH_MAX;
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
    }
}
