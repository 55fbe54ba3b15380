//! Authorisation of requests, and changes to users.
//!
//! Owns the users as of the last applied entry. A leader *allows* a command only after it has applied all entries of
//! earlier terms, so that a failover never revives a revoked right. It *denies* only after confirming that there is no
//! newer leader. Queries are checked when they are answered, so a stale read uses rights as old as its messages. A
//! session belongs to the user who opened it: ids can be guessed, and another user could otherwise take its next
//! sequence number or read its cached replies.
//!
//! After the entry that makes credentials mandatory, the log holds no unauthenticated command, so message senders count
//! as verified from that entry on.
//!
//! Next: `crate::access` for the values, `apply` for the entry, `snapshots` for their place in a snapshot.

use super::{Effect, Engine, ServeResult};
use crate::access::{
    Access, AccessChange, AccessError, Denied, Dependents, ResolvedAccessChange, Rights, User,
    VerifiedSenders, Who,
};
use crate::agreement::{LEVEL_SAFE_DEFAULTS, LEVEL_VERIFIED_SENDERS};
use crate::api::{AskError, CommandError, Request, Response, Token};
use crate::ids::{LogIndex, SessionId, UserId};
use crate::session::block::{Block, BlockBuilder, BlockKind};
use crate::state_machine::StateMachine;
use crate::state_machine::unstable::{Capabilities, Dependent};
use crate::time::Now;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

/// How many subscriptions and schedules a refusal names.
const DEPENDENTS_LISTED_MAX: usize = 10;

/// The users and their rights, as of the last applied entry.
#[derive(Debug)]
pub(super) struct AccessState {
    access: Access,
    /// See [`VerifiedSenders::since`].
    verified_since: Option<LogIndex>,
    administrator: User,
    /// On a leader: the user whose dependents the entry in flight ends.
    revoking: Option<UserId>,
}

impl Default for AccessState {
    fn default() -> Self {
        let administrator = User::administrator();
        Self { access: Access::default(), verified_since: None, administrator, revoking: None }
    }
}

/// The result of authorising a request.
enum AccessDecision<R> {
    Allowed,
    /// Allowed, but propose this rewritten block instead: it opens the session with the caller as its owner.
    Owned(Bytes),
    /// Cannot be decided yet; the client should retry.
    NotYet,
    /// Denied with this response, provided that this member's state is current.
    Refused(Response<R>),
}

impl<S: StateMachine> Engine<S> {
    /// The users and their rights, as of the last applied entry.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.accessing.access
    }

    /// The range of entries whose senders are verified, as of the last applied entry.
    #[must_use]
    pub fn verified_senders(&self) -> VerifiedSenders {
        VerifiedSenders { since: self.accessing.verified_since, until: self.applied_index }
    }

    /// See [`Replica::request_of`](crate::replica::Replica::request_of).
    pub fn request_of(
        &mut self,
        now: Now,
        who: Who,
        asked: (Token, Request),
        effects: &mut Vec<Effect<S::Reply>>,
    ) {
        let (token, request) = asked;
        if let Request::ProposeWhenReady { block, until } = request {
            return self.propose_when_ready(now, Some(who), (token, block, until), effects);
        }
        let refusal = match self.authorise_request(who, &request) {
            AccessDecision::Allowed => return self.on_request(now, who, token, request, effects),
            AccessDecision::Owned(block) => {
                return self.on_request(now, who, token, Request::Propose(block), effects);
            }
            AccessDecision::NotYet => self.busy_rejection(),
            // Do not deny until leadership is confirmed: a newer leader may have granted the right.
            AccessDecision::Refused(_) => match self.check_request_limits() {
                Ok(()) => {
                    self.queue_until_leadership_confirmed(who, token, request);
                    return self.process_raft_outputs(now, effects);
                }
                Err(rejection) => rejection,
            },
        };
        effects.push(Effect::Respond { token, response: Response::Rejected(refusal) });
    }

    /// Rechecks a denied request, now that this member's state is confirmed to be current.
    pub(super) fn reauthorise(&self, who: Who, request: &Request) -> Response<S::Reply> {
        match self.authorise_request(who, request) {
            AccessDecision::Refused(response) => response,
            AccessDecision::Allowed | AccessDecision::Owned(_) | AccessDecision::NotYet => {
                Response::Rejected(self.busy_rejection())
            }
        }
    }

    fn authorise_request(&self, who: Who, request: &Request) -> AccessDecision<S::Reply> {
        let checked = match request {
            Request::Propose(block) if self.raft.is_leader() => {
                return self.authorise_block(who, block);
            }
            Request::Change(_) | Request::Transfer { .. } | Request::Backup(_) => {
                self.check(who, User::check_administer)
            }
            Request::Watch { query, .. } | Request::QueryStale(query) => {
                self.check(who, |user| self.machine.authorise_query(user, query))
            }
            // A follower redirects proposals; queries are checked when they are answered.
            Request::Propose(_) | Request::Query(_) | Request::QueryHere(_) => Ok(()),
            Request::ProposeWhenReady { .. } => unreachable!("`offers` authorises it"),
        };
        checked.map_or_else(
            |denied| AccessDecision::Refused(Response::Rejected(denied.into())),
            |()| AccessDecision::Allowed,
        )
    }

    /// Runs `check` on the rights of `who`, as of the last applied entry.
    ///
    /// # Errors
    /// The user does not exist or lacks the right.
    pub fn check(
        &self,
        who: Who,
        check: impl FnOnce(&User) -> Result<(), Denied>,
    ) -> Result<(), Denied> {
        match who {
            Who::Anybody => Ok(()),
            Who::Administrator => check(&self.accessing.administrator),
            Who::User(id) => match self.accessing.access.user(id) {
                Some(user) => check(user),
                None => Err(Denied::new("the user no longer exists".into())),
            },
        }
    }

    /// The user that `who` stands for, without its tokens; `None` if anonymous or unknown.
    #[must_use]
    pub fn user(&self, who: Who) -> Option<User> {
        let user = match who {
            Who::Anybody => None,
            Who::Administrator => Some(&self.accessing.administrator),
            Who::User(id) => self.accessing.access.user(id),
        };
        user.map(User::without_tokens)
    }

    pub(super) fn is_block_allowed(&self, who: Who, bytes: &[u8]) -> bool {
        matches!(self.authorise_block(who, bytes), AccessDecision::Allowed)
    }

    fn authorise_block(&self, who: Who, bytes: &[u8]) -> AccessDecision<S::Reply> {
        if !self.can_authorise(who) {
            return AccessDecision::NotYet;
        }
        // A malformed block is rejected later, by the usual validation.
        let Ok(block) = Block::parse(bytes) else { return AccessDecision::Allowed };
        let checked = match block.kind {
            BlockKind::CloseSession if !self.owns_session(who, block.session) => {
                return AccessDecision::Refused(Response::SessionClosed);
            }
            BlockKind::Commands if !self.owns_session(who, block.session) => {
                let results = alloc::vec![Err(CommandError::SessionExpired); block.len()];
                let (index, bodies) = (self.applied_index, Vec::new());
                return AccessDecision::Refused(Response::Applied { index, results, bodies });
            }
            BlockKind::OpenSession | BlockKind::CloseSession => self.check(who, |_| Ok(())),
            BlockKind::Commands => {
                self.check(who, |user| check_commands(&self.machine, user, &block))
            }
        };
        match checked {
            Err(denied) => AccessDecision::Refused(Response::Rejected(denied.into())),
            Ok(()) if block.kind == BlockKind::OpenSession && who.id() != UserId::ZERO => {
                AccessDecision::Owned(Bytes::from(BlockBuilder::open_session_of(who.id())))
            }
            Ok(()) => AccessDecision::Allowed,
        }
    }

    /// Whether this leader's state is current enough to authorise commands of `who`.
    fn can_authorise(&self, who: Who) -> bool {
        match who {
            Who::Administrator => true,
            // A subscription that followed the revocation in the log would outlive it.
            Who::User(id) if self.accessing.revoking == Some(id) => self.may_append_control_entry(),
            Who::User(_) => self.has_applied_earlier_terms(),
            // An anonymous caller must wait while an entry that makes credentials mandatory may be pending. Such an
            // entry may also have been applied while the caller's connection is still open.
            Who::Anybody => {
                self.may_append_control_entry()
                    && self.accessing.access.admits_strangers != Some(false)
            }
        }
    }

    /// Whether `who` owns the session. An unknown session counts as owned by user id 0, never by a stored user.
    fn owns_session(&self, who: Who, session: SessionId) -> bool {
        match self.sessions.session(session) {
            Some(session) => session.owner() == who.id(),
            None => who.id() == UserId::ZERO,
        }
    }

    /// Checks a query against the rights as of the last applied entry.
    pub(super) fn check_query(&self, who: Who, query: &[u8]) -> ServeResult<S> {
        let checked = self.check(who, |user| self.machine.authorise_query(user, query));
        checked.map_err(|denied| Response::Rejected(denied.into()))
    }

    /// Proposes an administrator's change to the users. Answered when it is applied.
    pub(super) fn change_access(
        &mut self,
        now: Now,
        token: Token,
        change: &AccessChange,
        dependents: Option<Dependents>,
    ) -> Result<(), AskError> {
        self.check_may_append_control_entry()?;
        // Commands already accepted without credentials must precede an entry that makes credentials mandatory.
        self.seal_open_batch(now);
        let mut decided = self.accessing.access.resolve_change(change)?;
        let remaining = match change {
            _ if dependents == Some(Dependents::Keep) => None,
            AccessChange::SetRights { name, rights } => Some((name, Some(rights))),
            AccessChange::Remove { name } => Some((name, None)),
            AccessChange::Add { .. }
            | AccessChange::Renew { .. }
            | AccessChange::AdmitStrangers(_) => None,
        };
        if let Some((name, rights)) = remaining
            && let Some(user) = self.accessing.access.named(name)
        {
            self.check_dependents(user, rights.unwrap_or(&Rights::default()), dependents)?;
            // Also if there are none now: a command that is not applied yet may add one.
            if self.agreement().level >= LEVEL_SAFE_DEFAULTS {
                decided = ResolvedAccessChange::Revoked(user.id, rights.cloned());
                self.accessing.revoking = Some(user.id);
            }
        }
        self.append_control_entry(now, Some(token), |payload| decided.write(payload));
        Ok(())
    }

    /// Checks that nothing of `user` would go on working beyond `rights`, unless it is to be ended.
    fn check_dependents(
        &self,
        user: &User,
        rights: &Rights,
        dependents: Option<Dependents>,
    ) -> Result<(), AccessError> {
        let all = self.machine.accounting().map(|it| it.dependents(user, rights));
        let (own, unknown): (Vec<_>, Vec<_>) =
            all.into_iter().flatten().partition(|it| it.is_creator_known);
        let name = user.name.clone();
        if !unknown.is_empty() {
            return Err(AccessError::MayHaveDependents {
                name,
                listed: list(&[unknown, own].concat()),
            });
        }
        if !own.is_empty() && dependents.is_none() {
            return Err(AccessError::HasDependents { name, listed: list(&own) });
        }
        Ok(())
    }

    /// Applies a committed change to the users.
    pub(super) fn apply_access_change(&mut self, index: LogIndex, decided: ResolvedAccessChange) {
        if let Some((user, rights)) = self.accessing.access.revoked_by(&decided) {
            self.machine
                .accounting_mut()
                .into_iter()
                .for_each(|it| it.end_dependents(user, &rights));
            self.turn.applying.add(self.machine.take_work());
        }
        self.accessing.revoking = None;
        self.accessing.access.apply(index, decided);
        self.note_revision(index);
        self.machine.note_access_change();
        self.update_senders_verified_since(index);
    }

    /// Updates `verified_since` after entry `index`, which may have changed the level or whether credentials are
    /// mandatory.
    pub(super) fn update_senders_verified_since(&mut self, index: LogIndex) {
        let is_known = self.agreement().level >= LEVEL_VERIFIED_SENDERS;
        let are_away = is_known && self.accessing.access.admits_strangers == Some(false);
        let since = self.accessing.verified_since.unwrap_or(index);
        self.accessing.verified_since = are_away.then_some(since);
    }

    pub(super) fn restore_access(&mut self, access: Access, verified_since: Option<LogIndex>) {
        self.accessing.access = access;
        self.accessing.verified_since = verified_since;
    }
}

fn list(dependents: &[Dependent]) -> String {
    let (first, rest) = dependents.split_at(dependents.len().min(DEPENDENTS_LISTED_MAX));
    let listed = Vec::from_iter(first.iter().map(|it| it.title.as_str())).join(", ");
    if rest.is_empty() { listed } else { format!("{listed}, and {} more", rest.len()) }
}

fn check_commands(
    machine: &impl StateMachine,
    user: &User,
    block: &Block<'_>,
) -> Result<(), Denied> {
    for (ordinal, (_, command)) in block.commands().enumerate() {
        machine.authorise_command(user, command).map_err(|denied| {
            let command = u32::try_from(ordinal).expect("bounded by the block's count");
            Denied { command: Some(command), ..denied }
        })?;
    }
    Ok(())
}
