//! Authenticates requests, and keeps an [`UserConnections`] for each user who was recently active.
//!
//! Refuses credentials only after the node has caught up with the leader, so new ones work on every node at once. The
//! check here grants no access by itself: the leader checks the token again on the account's connection.

use crate::account::{CALL_TIMEOUT, ConnectParams, UserConnections};
use crate::accounts::{AccountKey, Accounts, LazyAccount};
use crate::budget::Budget;
use crate::caller::{Caller, SharedResources};
use crate::chores::Chores;
use crate::config::Config;
use crate::exchange::{Rejection, Request, bearer_token, is_encrypted};
use crate::lifecycle::DefinitionsState;
use crate::ports::Environment;
use crate::view::NodeView;
use client::filter::PolicyCache;
use client::{Pass, ReadFrom};
use engine::access::{ADMINISTRATOR, Access, User};
use engine::ids::{LogIndex, MessageId};
use engine::limits::memory_budget::MemoryBudget;
use engine::storage::Identity;
use engine::time::Micros;
use engine::wire::access::Denial;
use hyper::StatusCode;
use server::locked::Locked;
use server::log_limit::LogLimit;
use server::security::{HttpCertificate, Revocation, Security, hash_token};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use zeroize::Zeroizing;

/// How long a request waits for the node to apply its definitions.
const DEFINITIONS_TIMEOUT: Duration = Duration::from_secs(10);
const DEFINITIONS_POLL_INTERVAL: Duration = Duration::from_millis(20);
const BEARER_TOKEN_HINT: &str =
    "send a valid token as `Authorization: Bearer TOKEN`; `posthaste pass token` prints it";
const ANY_CREDENTIALS_HINT: &str = "send the token that `posthaste pass token` prints, or sign with the keys of `posthaste pass aws`";

/// The credentials that an account's connections present to the cluster.
pub(crate) struct Login {
    /// `None` for the administrator.
    pub(crate) user: Option<User>,
    pub(crate) token: Zeroizing<[u8; 32]>,
}

/// The state that all routes of all edges share.
pub(crate) struct Gateway {
    pub(crate) identity: Identity,
    pub(crate) security: Option<Security>,
    pub(crate) has_encrypted_disks: bool,
    pub(crate) node: NodeView,
    pub(crate) environment: Arc<Environment>,
    /// Limits the memory of parsed REST send batches.
    pub(crate) parsed_bytes: tokio::sync::Semaphore,
    pub(crate) resources: Arc<SharedResources>,
    edges: usize,
    accounts: Accounts,
    policies: Arc<PolicyCache>,
    /// The gateway's own account, whose connections carry no traffic of callers.
    own: Locked<(AccountKey, LazyAccount)>,
    started: Instant,
    log_limit: Locked<LogLimit>,
}

impl Gateway {
    pub(crate) fn new(
        config: &Config,
        node: NodeView,
        environment: Environment,
        chores: Chores,
    ) -> Arc<Self> {
        let resources = SharedResources {
            budget: Budget::new(config.memory_bytes),
            lifecycle: config.lifecycle.clone(),
            timeline: node.timeline.clone(),
            chores,
        };
        Arc::new(Self {
            identity: config.identity.clone(),
            security: config.security.clone(),
            has_encrypted_disks: config.has_encrypted_disks,
            node,
            environment: Arc::new(environment),
            parsed_bytes: tokio::sync::Semaphore::new(resources.budget.parsed_bytes_max),
            resources: Arc::new(resources),
            edges: config.edges(),
            accounts: Accounts::new(config.cluster_descriptors_max(), config.edges()),
            policies: PolicyCache::new(MemoryBudget::of(config.memory_bytes).policy_bytes()).into(),
            own: Locked::default(),
            started: Instant::now(),
            log_limit: Locked::default(),
        })
    }

    pub(crate) async fn evict_accounts_of_changed_users(self: Arc<Self>) {
        let mut changes = self.node.access.clone();
        loop {
            tokio::select! {
                biased;
                // Accounts of a dropped secret would try to reconnect for ever.
                () = Revocation::of_keys(self.security.as_ref()).wait() => {
                    self.accounts.clear();
                    *self.own.lock() = Default::default();
                }
                changed = changes.changed() => match changed {
                    Ok(()) => self.accounts.evict_outdated(&changes.borrow()),
                    Err(_) => return,
                },
            }
        }
    }

    /// Unix time in milliseconds: the cluster's time if the node knows it, otherwise this machine's wall clock.
    pub(crate) fn now_millis(&self) -> u64 {
        self.node.cluster_millis().unwrap_or_else(|| self.environment.wall_millis())
    }

    /// Fails if the node was removed: it no longer learns of changes to users, so it must not admit them.
    pub(crate) fn check_not_removed(&self) -> Result<(), Rejection> {
        match self.node.is_removed() {
            true => Err(unavailable("this node was removed from the cluster; use another one")),
            false => Ok(()),
        }
    }

    /// Delays a request until the node has applied its definitions.
    pub(crate) async fn await_definitions(&self) {
        let is_starting =
            || self.resources.lifecycle.definitions_state() == DefinitionsState::Pending;
        if is_starting() {
            // Polled, since the random wake-up order of a `watch` channel would make simulations nondeterministic.
            let applied = timeout(DEFINITIONS_TIMEOUT, async {
                while is_starting() {
                    tokio::time::sleep(DEFINITIONS_POLL_INTERVAL).await;
                }
            });
            // A timeout is ignored here: the operation itself then fails, and says why.
            self.resources.lifecycle.unless_leader_unreachable(applied).await;
        }
    }

    /// Checks credentials from the headers alone, before the body is read. `signer` is the user that the AWS access key
    /// names; the signature cannot be verified yet, because it covers the body.
    pub(crate) async fn check_header_credentials(
        &self,
        head: &Request,
        signer: Option<&str>,
    ) -> Result<(), Rejection> {
        let Some(security) = &self.security else { return Ok(()) };
        match signer {
            Some(name) => {
                let find = |_: &Security, access: &Access| {
                    (name == ADMINISTRATOR || access.named(name).is_some()).then_some(())
                };
                self.look_up_credentials(security, head, &find, ANY_CREDENTIALS_HINT).await
            }
            None if bearer_token(head.headers()).is_some() || certificate_of(head).is_some() => {
                self.caller(head).await.map(drop)
            }
            None => self.anonymous_caller(head, ANY_CREDENTIALS_HINT).await.map(drop),
        }
    }

    /// Authenticates a request by its bearer token or, if it has none, by the client certificate of its connection.
    pub(crate) async fn caller(&self, request: &Request) -> Result<Rc<Caller>, Rejection> {
        let Some(token) = bearer_token(request.headers()) else {
            return match certificate_of(request) {
                Some(certificate) => self.caller_from_certificate(request, certificate).await,
                None => self.anonymous_caller(request, BEARER_TOKEN_HINT).await,
            };
        };
        let find = |security: &Security, access: &Access| {
            let shown = hash_token(&token);
            let has_token = |user: &&User| user.tokens.contains(&shown);
            // Look for an existing account with this token first, to avoid searching all users.
            let known = self.accounts.user_of(&Some((shown.0, security.fingerprint())));
            let known = known.and_then(|id| access.user(id));
            let user = known.filter(has_token).or_else(|| access.users().find(has_token)).cloned();
            (user.is_some() || security.is_administrator(&token))
                .then(|| Login { user, token: token.into() })
        };
        self.authenticate(request, &find, BEARER_TOKEN_HINT).await
    }

    async fn caller_from_certificate(
        &self,
        request: &Request,
        certificate: &HttpCertificate,
    ) -> Result<Rc<Caller>, Rejection> {
        let find = |security: &Security, access: &Access| {
            let (user, token) = security.authenticate_certificate(certificate, access)?;
            Some(Login { user: Some(user.clone()), token })
        };
        // While unauthenticated callers are admitted, a certificate that names no user counts as unauthenticated.
        let is_stranger =
            |it: &Security| it.is_gradual() && find(it, &self.node.access.borrow()).is_none();
        if self.security.as_ref().is_some_and(is_stranger) {
            return self.connect(request, None).await;
        }
        let way = "the client certificate belongs to no user; use a registered certificate, or send a token as \
             `Authorization: Bearer TOKEN`";
        self.authenticate(request, &find, way).await
    }

    /// The node's own account, which has all rights.
    pub(crate) async fn node_account(&self) -> Result<Arc<UserConnections>, Rejection> {
        let token = self.security.as_ref().map(Security::administrator_token);
        let login = token.map(|token| Login { user: None, token });
        let key = self.account_key(login.as_ref());
        let slot = {
            let mut own = self.own.lock();
            if own.0 != key {
                *own = (key, LazyAccount::default());
            }
            own.1.clone()
        };
        slot.get_or_try_init(|| Box::pin(self.connect_account(login, true, 0))).await.cloned()
    }

    /// The caller of a request without credentials. `way` is a hint on how to get them.
    pub(crate) async fn anonymous_caller(
        &self,
        request: &Request,
        way: &str,
    ) -> Result<Rc<Caller>, Rejection> {
        match &self.security {
            Some(security) if !security.is_gradual() => {
                Err(self.reject_unauthenticated(security, request, way))
            }
            Some(_) | None => self.connect(request, None).await,
        }
    }

    /// Authenticates a request with the credentials that `find` looks up. An unsecured cluster admits every caller.
    pub(crate) async fn authenticate(
        &self,
        request: &Request,
        find: &dyn Fn(&Security, &Access) -> Option<Login>,
        way: &str,
    ) -> Result<Rc<Caller>, Rejection> {
        let Some(security) = &self.security else { return self.connect(request, None).await };
        self.connect(request, Some(self.look_up_credentials(security, request, find, way).await?))
            .await
    }

    async fn look_up_credentials<T>(
        &self,
        security: &Security,
        request: &Request,
        find: &dyn Fn(&Security, &Access) -> Option<T>,
        way: &str,
    ) -> Result<T, Rejection> {
        if !is_encrypted(request) {
            return Err(self.reject_unauthenticated(security, request, way));
        }
        let mut found = find(security, &self.node.access.borrow());
        if found.is_none() {
            let caught_up = timeout(CALL_TIMEOUT, Box::pin(self.catch_up()));
            let caught_up = self.resources.lifecycle.unless_leader_unreachable(caught_up).await;
            caught_up
                .and_then(Result::ok)
                .ok_or_else(|| unavailable("this node lags behind; try another"))??;
            found = find(security, &self.node.access.borrow());
        }
        found.ok_or_else(|| self.reject_unauthenticated(security, request, way))
    }

    fn reject_unauthenticated(
        &self,
        security: &Security,
        request: &Request,
        way: &str,
    ) -> Rejection {
        security.counters().count_refusal(&Denial::Unknown);
        let now = Micros::from_secs(self.started.elapsed().as_secs());
        let admitted = self.log_limit.lock().try_admit_line(now);
        if let Some(suppressed) = admitted {
            let from = crate::proxy::describe_request_source(request);
            tracing::warn!(target: "audit", suppressed, "refused an HTTP request from {from}: no valid credentials");
        }
        if is_encrypted(request) {
            Rejection::new(StatusCode::UNAUTHORIZED, format!("authentication required: {way}"))
        } else {
            let reason = format!(
                "TLS required: use https://, and {way}; if a proxy terminates TLS, have it send X-Forwarded-Proto, \
                 and list it in --trusted-proxies"
            );
            Rejection::new(StatusCode::FORBIDDEN, reason)
        }
    }

    /// The cluster's current commit index.
    pub(crate) async fn read_index(&self) -> Result<LogIndex, Rejection> {
        let leader = self.node_account().await?.client.reader(ReadFrom::Leader);
        // Any linearizable read returns the commit index, so look up a dummy message.
        Ok(leader.get("-", MessageId([0; 16])).await.map_err(unavailable)?.at)
    }

    /// Waits until this node has applied all that is committed now.
    async fn catch_up(&self) -> Result<(), Rejection> {
        let at = self.read_index().await?;
        let lags = || self.node.inspect(move |_, replica| replica.applied_index() < at);
        while lags().await.ok_or_else(|| unavailable("this node is stopping; try another"))? {}
        Ok(())
    }

    async fn connect(
        &self,
        request: &Request,
        login: Option<Login>,
    ) -> Result<Rc<Caller>, Rejection> {
        let user = login.as_ref().and_then(|login| login.user.as_ref());
        let slot = self.accounts.find_or_add(self.account_key(login.as_ref()), user);
        let dial = || {
            let is_full = self.accounts.has_room_for_full_account();
            Box::pin(self.connect_account(login, is_full, request.arrival.edge))
        };
        let account = slot.get_or_try_init(dial).await?.clone();
        Ok(Rc::new(Caller::new(account, self.resources.clone(), request).await))
    }

    fn account_key(&self, login: Option<&Login>) -> AccountKey {
        login
            .zip(self.security.as_ref())
            .map(|(login, it)| (hash_token(&login.token).0, it.fingerprint()))
    }

    async fn connect_account(
        &self,
        login: Option<Login>,
        is_full: bool,
        edge: usize,
    ) -> Result<Arc<UserConnections>, Rejection> {
        let Identity { node, address, members, .. } = &self.identity;
        let others =
            members.iter().filter(|(member, _)| member != node).map(|(_, address)| address);
        let addresses: Vec<_> = [address].into_iter().chain(others).cloned().collect();
        let pass = login.as_ref().zip(self.security.as_ref()).map(|(login, security)| {
            let name = login.user.as_ref().map_or(ADMINISTRATOR, |user| &user.name).to_owned();
            let pass =
                Pass::new(addresses.clone(), name, login.token.clone(), security.authority());
            pass.expect("the node's own authority is a certificate")
        });
        let (cluster, edges, environment) =
            (self.identity.cluster, self.edges, self.environment.clone());
        let dial = ConnectParams {
            cluster,
            addresses,
            pass,
            is_full,
            edges,
            edge,
            environment,
            policies: self.policies.clone(),
        };
        // The administrator's token is this node's own, so a denial of it is not the caller's fault.
        let is_administrator = login.as_ref().is_some_and(|login| login.user.is_none());
        let account = UserConnections::connect(dial, login.and_then(|login| login.user)).await;
        account.map(Arc::new).map_err(|error| match error.denied() {
            Some(reason) if !is_administrator => Rejection::new(StatusCode::UNAUTHORIZED, reason),
            Some(_) | None => unavailable(error),
        })
    }
}

fn certificate_of(request: &Request) -> Option<&HttpCertificate> {
    request.extensions().get::<Arc<HttpCertificate>>().map(Arc::as_ref)
}

fn unavailable(reason: impl ToString) -> Rejection {
    Rejection::new(StatusCode::SERVICE_UNAVAILABLE, reason.to_string())
}
