//! The task that owns a lease from its request to its revocation, so that no cancelled future can leak it.
//!
//! Grants and renewals use the client's keepalive session. The revocation uses the holder's own, and so follows its writes.

use super::protocol::{LeaseId, MapCommand, MapQuery, MapReply};
use super::untyped::{UntypedMap, UntypedReply};
use crate::codec::opaque::Opaque;
use crate::error::{Error, MapError};
use crate::handle::{own_reply, unexpected};
use bytes::Bytes;
use client::{CallError, CancelOnDrop, ErrorKind, Unknown, Withdrawal};
use server::published::Published;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const RENEWALS_PER_TTL: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// A lock that is held for less than this needs no watch.
const WATCH_DELAY: Duration = Duration::from_millis(10);
/// Time for the client to report that a withdrawn request was never sent.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_millis(10);
/// How long an unreachable cluster is tried for the sake of a lease that nobody wants. Then it is left to expire.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(600);

type Answer<T> = oneshot::Sender<Result<T, Error>>;

#[derive(Clone, PartialEq, Default, Debug)]
enum State {
    #[default]
    Pending,
    HeldUntil(Instant),
    Ended(Error),
}

impl State {
    /// The cluster counts from a later moment than the request. A fifth is left for log time that is slewed by an eighth,
    /// on a clock that is a tenth faster than the holder's.
    fn renewed(asked_at: Instant, ttl: Duration) -> Self {
        Self::HeldUntil(asked_at + ttl * 4 / 5)
    }

    fn time_left(self) -> Option<Duration> {
        let Self::HeldUntil(until) = self else { return None };
        until.checked_duration_since(Instant::now()).filter(|it| !it.is_zero())
    }
}

/// The lease is revoked when this is dropped.
#[derive(Debug)]
pub(super) struct Guard {
    pub(super) number: u64,
    state: Arc<Published<State>>,
    release: oneshot::Sender<Answer<bool>>,
}

pub(super) enum Grant {
    Granted(Guard),
    /// With the encoded reply.
    Declined(Bytes),
}

fn closed<E>(_: E) -> Error {
    CallError::from(Unknown::Closed).into()
}

/// Sends a command that may grant a lease named `name`, and returns once that is held.
pub(super) async fn acquire(
    map: UntypedMap,
    command: Bytes,
    name: Opaque,
    ttl: Duration,
) -> Result<Grant, Error> {
    let ((answer, mut answered), token) = (oneshot::channel(), Withdrawal::default());
    let (patience, mut cancel) = (map.client().timeout(), CancelOnDrop(Some(token.clone())));
    let (keepalives, state) = (UntypedMap::new(map.client().for_keepalives())?, Arc::default());
    tokio::spawn(Keeper { map, keepalives, name, ttl, state }.run(command, token, answer));
    let grant = if let Ok(grant) = timeout(patience, &mut answered).await {
        cancel.0.take();
        grant
    } else {
        drop(cancel);
        let trouble = "the lease is revoked if it is still granted".to_owned();
        let unknown = CallError::from(Unknown::Deadline { timeout: patience, trouble });
        timeout(WITHDRAWAL_TIMEOUT, answered).await.map_err(|_| unknown)?
    };
    let grant = grant.map_err(closed)??;
    if let Grant::Granted(guard) = &grant
        && let State::Ended(error) =
            guard.state.wait_for(|it| (it != State::Pending).then_some(it)).await
    {
        return Err(error);
    }
    Ok(grant)
}

impl Guard {
    pub(super) fn is_held(&self) -> bool {
        self.state.get().time_left().is_some()
    }

    pub(super) async fn lost(&self) {
        self.state.wait_for(|it| matches!(it, State::Ended(_)).then_some(())).await;
    }

    /// Takes note if a call under this lease has found it ended.
    pub(super) fn on_error(&self, error: &Error) {
        if matches!(error, Error::Map(MapError::LeaseEnded { .. })) {
            self.state.set(State::Ended(error.clone()));
        }
    }

    pub(super) async fn revoke(self) -> Result<bool, Error> {
        let (answer, answered) = oneshot::channel();
        self.release.send(answer).map_err(closed)?;
        answered.await.map_err(closed)?
    }
}

struct Keeper {
    map: UntypedMap,
    keepalives: UntypedMap,
    name: Opaque,
    ttl: Duration,
    state: Arc<Published<State>>,
}

impl Keeper {
    async fn run(self, command: Bytes, token: Withdrawal, answer: Answer<Grant>) {
        let (asked_at, client) = (Instant::now(), self.keepalives.client());
        let client = client.with_timeout(client.timeout() + self.ttl.min(CLEANUP_TIMEOUT));
        let (number, is_waiting) =
            match client.with_cancellation(&token).typed_acquire(command).await {
                Err(error) => return drop(answer.send(Err(error.into()))),
                Ok(reply) => match own_reply::<UntypedReply>(&reply) {
                    Ok(MapReply::Leased(number)) => (number, false),
                    Ok(MapReply::Waiting(number)) => (number, true),
                    _ => return drop(answer.send(Ok(Grant::Declined(reply)))),
                },
            };
        let ((release, mut released), state) = (oneshot::channel(), self.state.clone());
        drop(answer.send(Ok(Grant::Granted(Guard { number, state, release }))));
        let id = &LeaseId::new(self.name.clone(), number);
        let caller = tokio::select! {
            biased;
            caller = &mut released => caller,
            Err(error) = self.keep(id, is_waiting, asked_at) => {
                self.state.set(State::Ended(error));
                released.await
            }
        };
        #[cfg(feature = "sim")]
        crate::audit::observer().inspect(|it| it.on_belief(number, None));
        self.revoke(id, caller.ok()).await;
    }

    /// `asked_at` is when the last successful grant or renewal was requested.
    async fn keep(
        &self,
        id: &LeaseId<Opaque>,
        is_waiting: bool,
        mut asked_at: Instant,
    ) -> Result<Infallible, Error> {
        if is_waiting {
            tokio::select! {
                biased;
                result = self.change_from(id, MapReply::Waiting(id.number)) => result?,
                result = self.keep_place(id, &mut asked_at) => result?,
            }
        }
        // After a slow grant, as during an election, little of the time is certain.
        if asked_at.elapsed() > self.ttl / 3 {
            asked_at = Instant::now();
            self.renew(id).await?;
        }
        self.on_renewed(id, asked_at);
        tokio::select! {
            biased;
            () = self.keep_alive(id, asked_at) => {}
            () = self.ended_by_another(id) => {}
        }
        Err(MapError::LeaseEnded { number: id.number }.into())
    }

    #[cfg_attr(
        not(feature = "sim"),
        allow(unused_variables, reason = "only an audit needs the id")
    )]
    fn on_renewed(&self, id: &LeaseId<Opaque>, asked_at: Instant) {
        self.state.set(State::renewed(asked_at, self.ttl));
        #[cfg(feature = "sim")]
        if let (Some(observer), State::HeldUntil(until)) =
            (crate::audit::observer(), self.state.get())
        {
            observer.on_belief(id.number, Some(until));
        }
    }

    async fn renew(&self, id: &LeaseId<Opaque>) -> Result<UntypedReply, Error> {
        self.keepalives.command_once_upgraded(MapCommand::RenewLease(id.clone())).await
    }

    async fn change_from(&self, id: &LeaseId<Opaque>, known: UntypedReply) -> Result<(), Error> {
        let mut watch = self.map.watch(MapQuery::Lease(id.clone())).after(&known);
        watch.next().await?.unless_refused().map(drop)
    }

    /// Returns when a renewal finds the lock handed over.
    async fn keep_place(&self, id: &LeaseId<Opaque>, asked_at: &mut Instant) -> Result<(), Error> {
        loop {
            sleep_until(*asked_at + self.ttl / RENEWALS_PER_TTL).await;
            let now = Instant::now();
            match self.renew(id).await.inspect(|_| *asked_at = now) {
                Ok(MapReply::Waiting(_)) => {}
                Err(Error::Call(_)) => sleep(RETRY_DELAY).await,
                result => return result.map(drop),
            }
        }
    }

    /// Returns when the lease is lost.
    async fn keep_alive(&self, id: &LeaseId<Opaque>, mut asked_at: Instant) {
        let time_left = || self.state.get().time_left();
        loop {
            sleep_until(asked_at + self.ttl / RENEWALS_PER_TTL).await;
            loop {
                let Some(left) = time_left() else { return };
                asked_at = Instant::now();
                match timeout(left, self.renew(id)).await {
                    Ok(Ok(_)) if time_left().is_some() => break,
                    Ok(Err(Error::Call(_))) => {}
                    _ => return,
                }
                sleep(time_left().unwrap_or_default().min(RETRY_DELAY)).await;
            }
            self.on_renewed(id, asked_at);
        }
    }

    async fn ended_by_another(&self, id: &LeaseId<Opaque>) {
        sleep(WATCH_DELAY).await;
        // After any other error, as from an older leader, renewals still notice the end.
        while !matches!(self.change_from(id, MapReply::Leased(id.number)).await, Err(Error::Map(_)))
        {
            sleep(10 * RETRY_DELAY).await;
        }
    }

    /// The caller gets the result of the first attempt.
    async fn revoke(&self, id: &LeaseId<Opaque>, caller: Option<Answer<bool>>) {
        let until = Instant::now() + self.ttl.min(CLEANUP_TIMEOUT);
        let attempt = || async {
            match self.map.command_once_upgraded(MapCommand::RevokeLease(id.clone())).await? {
                MapReply::Removed(was_held) => Ok(was_held),
                other => Err(unexpected(&other)),
            }
        };
        let is_final = |error: Error| {
            matches!(
                error.kind(),
                ErrorKind::PermissionDenied | ErrorKind::Unauthenticated | ErrorKind::Closed
            )
        };
        let mut result = attempt().await;
        caller.into_iter().for_each(|it| drop(it.send(result.clone())));
        while result.is_err_and(|it| !is_final(it)) && Instant::now() < until {
            sleep(RETRY_DELAY).await;
            result = attempt().await;
        }
    }
}
