//! The black-box checker of jobs: their records, waits and cancellations. Like `checker`, it imports nothing.

/// From the first attempt of a call to its last answer, in milliseconds.
pub(super) type Span = (u64, u64);

/// A healthy cluster ends a wait within this time after its job.
const WAKE_MS_MAX: u64 = 20_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    Queued,
    Running,
    /// With its result.
    Completed(Option<u64>),
    /// The answer does not show the result, or says that it was omitted.
    CompletedSomehow,
    Failed,
    Cancelled,
    NotFound,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fact {
    /// A read of the record, after the job's send was confirmed.
    Seen(State),
    /// With the state afterwards.
    Cancelled(State),
    Delivered,
    /// An acknowledgement that has or may have taken effect. An unconfirmed one never ends.
    Acknowledged(Option<u64>),
    /// A wait that began after the faults, and had no time limit.
    Awaited,
}

#[derive(Default, Debug)]
pub(super) struct JobHistory {
    /// Each with the number of its job.
    pub(super) events: Vec<(u64, Span, Fact)>,
    /// Redrives and restores, and whether each named cancelled jobs.
    pub(super) reopenings: Vec<(Span, bool)>,
    /// Sends that were refused for lack of room, although their queue had few live messages.
    pub(super) refusals: Vec<Span>,
    /// How many dropped messages and completed jobs the cluster has counted as evicted.
    pub(super) evictions: u64,
}

impl State {
    pub(super) const fn is_finished(self) -> bool {
        !matches!(self, Self::Queued | Self::Running)
    }

    const fn is_completed(self) -> bool {
        matches!(self, Self::Completed(_) | Self::CompletedSomehow)
    }
}

impl JobHistory {
    /// A finding reads `name: details`.
    pub(super) fn check(mut self) -> Result<(), String> {
        if let Some(span) = self.refusals.first() {
            return Err(format!(
                "displaced: a send was refused for lack of room during {span:?} ms"
            ));
        }
        self.events.sort_by_key(|it| it.0);
        let mut forgotten = Vec::new();
        for all in self.events.chunk_by(|a, b| a.0 == b.0) {
            let facts = Vec::from_iter(all.iter().map(|it| (it.1, it.2)));
            let each = facts.iter().try_for_each(|it| self.check_fact(*it, &facts));
            each.map_err(|what| format!("{what}: job {} has the history {facts:?}", all[0].0))?;
            let is_missing = facts.iter().any(|it| state_of(it.1) == Some(State::NotFound));
            forgotten.extend(is_missing.then_some(all[0].0));
        }
        if forgotten.len() as u64 > self.evictions {
            let count = self.evictions;
            return Err(format!(
                "forgotten: {forgotten:?} have no record, and {count} were evicted"
            ));
        }
        Ok(())
    }

    fn check_fact(&self, (span, fact): (Span, Fact), all: &[(Span, Fact)]) -> Result<(), String> {
        let before = || all.iter().filter(|it| it.0.1 < span.0);
        let is_reopened = |since: Span, needs_cause: bool| {
            let mut all = self.reopenings.iter().filter(|it| it.1 || !needs_cause);
            all.any(|(it, _)| it.0 <= span.1 && since.0 <= it.1)
        };
        let is_stopped = |&(since, it): &(Span, Fact)| {
            matches!(it, Fact::Cancelled(State::Running | State::Cancelled))
                && !is_reopened(since, true)
        };
        let is_ended = |it: &&(Span, Fact)| {
            matches!(it.1, Fact::Acknowledged(_)) || state_of(it.1).is_some_and(State::is_finished)
        };
        match fact {
            Fact::Delivered if before().any(is_stopped) => {
                return Err(format!("uncancelled: delivered during {span:?} ms"));
            }
            Fact::Awaited => {
                let known = all.iter().filter(is_ended).map(|it| it.0.1.max(span.0)).min();
                if known.is_some_and(|at| span.1.saturating_sub(at) > WAKE_MS_MAX) {
                    return Err(format!("hung: a wait lasted during {span:?} ms"));
                }
            }
            _ => {}
        }
        let Some(state) = state_of(fact).filter(|it| *it != State::NotFound) else { return Ok(()) };
        let has_begun =
            |wanted: &dyn Fn(Fact) -> bool| all.iter().any(|it| it.0.0 <= span.1 && wanted(it.1));
        let has_cause = match state {
            State::Completed(result) => has_begun(&|it| it == Fact::Acknowledged(result)),
            State::CompletedSomehow => has_begun(&|it| matches!(it, Fact::Acknowledged(_))),
            State::Cancelled => has_begun(&|it| matches!(it, Fact::Cancelled(_))),
            State::Queued | State::Running | State::Failed | State::NotFound => true,
        };
        let follows = |&(since, earlier): &(Span, Fact)| match (earlier, state_of(earlier)) {
            (Fact::Acknowledged(result), _) | (_, Some(State::Completed(result))) => {
                [State::Completed(result), State::CompletedSomehow].contains(&state)
            }
            (_, Some(State::CompletedSomehow)) => state.is_completed(),
            (_, Some(State::Failed)) => state == State::Failed || is_reopened(since, false),
            (_, Some(State::Cancelled)) => state == State::Cancelled || is_reopened(since, true),
            (_, Some(State::NotFound)) => false,
            _ => true,
        };
        match has_cause && before().all(follows) {
            true => Ok(()),
            false => Err(format!("misreported: {state:?} during {span:?} ms")),
        }
    }
}

const fn state_of(fact: Fact) -> Option<State> {
    match fact {
        Fact::Seen(state) | Fact::Cancelled(state) => Some(state),
        Fact::Delivered | Fact::Acknowledged(_) | Fact::Awaited => None,
    }
}

#[cfg(test)]
mod tests {
    use super::Fact::*;
    use super::*;

    /// The name of the finding for calls that follow each other, with a restore of cancelled jobs after the first or none.
    fn finding(facts: &[Fact], is_restored: bool) -> String {
        let events = (1..).zip(facts).map(|(at, it)| (7, (10 * at, 10 * at + 1), *it)).collect();
        let reopenings = vec![((15, 16), is_restored)];
        let found = JobHistory { events, reopenings, ..JobHistory::default() }.check().err();
        found.unwrap_or_default().split(':').next().unwrap_or_default().to_owned()
    }

    #[test]
    fn each_rule_has_a_history_that_breaks_it_and_one_that_does_not() {
        let (done, stop) = (Acknowledged(Some(1)), Cancelled(State::Cancelled));
        let cases: [(&[Fact], bool, &str); 10] = [
            (&[Delivered, done, Seen(State::Completed(Some(1)))], false, ""),
            (&[Cancelled(State::Running), done, Seen(State::Completed(Some(1)))], false, ""),
            (&[done, Seen(State::Completed(None))], false, "misreported"),
            (&[done, Seen(State::Queued)], true, "misreported"),
            (&[Seen(State::Completed(Some(1))), done], false, "misreported"),
            (&[Seen(State::Cancelled)], false, "misreported"),
            (&[stop, Seen(State::Queued)], false, "misreported"),
            (&[stop, Delivered], false, "uncancelled"),
            (&[stop, Delivered, Seen(State::Running)], true, ""),
            (&[Seen(State::NotFound)], false, "forgotten"),
        ];
        for (facts, is_restored, expected) in cases {
            assert_eq!(finding(facts, is_restored), expected, "{facts:?}");
        }
        let waited = |until| {
            let events = vec![(7, (0, until), Awaited), (7, (5, 6), done)];
            JobHistory { events, ..JobHistory::default() }.check()
        };
        assert!(waited(9).is_ok() && waited(30_000).is_err_and(|it| it.starts_with("hung")));
    }
}
