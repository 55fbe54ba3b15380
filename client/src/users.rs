//! Users of a secured cluster, their rights and their passes (credentials files).
//!
//! A user's token is generated here and written only to the pass: the cluster stores its hash. Next: `engine::access`
//! for rights, `pass` for the file.

use crate::admin::Admin;
use crate::api::Client;
use crate::members::Changed;
use crate::operate::OperateError;
use crate::pass::Pass;
use engine::access::{
    ADMINISTRATOR, AccessChange, Dependents, Rights, TokenHash, User, VerifiedSenders,
};
use engine::api::{AdminChange, AskError};
use engine::ids::NodeId;
use engine::wire::access::{ACCESS_KEY_PREFIX, SecurityStatus};
use engine::wire::operator::{AdminRequest, AdminResponse};
use ring::digest::{SHA256, digest};
use zeroize::Zeroizing;

impl Admin<'_> {
    /// This client's user; `None` for an anonymous client.
    ///
    /// # Errors
    /// See [`CallError`](crate::CallError).
    pub async fn whoami(self) -> Result<Option<User>, OperateError> {
        match self.client.admin_query(AdminRequest::Me, None).await? {
            AdminResponse::Me(user) => Ok(user.map(|user| *user)),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// All users. Only administrators may list or change users.
    ///
    /// # Errors
    /// See [`CallError`](crate::CallError); also [`OperateError::Refused`] for non-administrators and in open clusters.
    pub async fn users(self) -> Result<Vec<User>, OperateError> {
        match self.client.admin_query(AdminRequest::Users, None).await? {
            AdminResponse::Users(users) => Ok(users),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// Creates a user and returns its credentials.
    ///
    /// # Errors
    /// As [`users`](Self::users); and if there is a user with this name.
    pub async fn add_user(self, name: &str, rights: Rights) -> Result<Pass, OperateError> {
        let (token, hash) = self.generate_token()?;
        let change = AccessChange::Add { name: name.to_owned(), rights, token: hash };
        self.change_access(change).await?;
        self.credentials_for_user(name, token)
    }

    /// Issues new credentials for a user. The previous ones stay valid until the next renewal, unless `is_at_once`
    /// revokes them now.
    ///
    /// # Errors
    /// As [`users`](Self::users); and if there is no such user.
    pub async fn renew_user(self, name: &str, is_at_once: bool) -> Result<Pass, OperateError> {
        let (token, hash) = self.generate_token()?;
        let change = AccessChange::Renew { name: name.to_owned(), token: hash, is_at_once };
        self.change_access(change).await?;
        self.credentials_for_user(name, token)
    }

    /// Replaces all rights of a user.
    ///
    /// # Errors
    /// As [`renew_user`](Self::renew_user); and if subscriptions or schedules of the user need the rights that it loses.
    pub async fn set_rights(self, name: &str, rights: Rights) -> Result<Changed, OperateError> {
        self.change_access(AccessChange::SetRights { name: name.to_owned(), rights }).await
    }

    /// Like [`set_rights`](Self::set_rights), and says what becomes of those subscriptions and schedules.
    ///
    /// # Errors
    /// As [`renew_user`](Self::renew_user).
    pub async fn set_rights_with(
        self,
        name: &str,
        rights: Rights,
        dependents: Dependents,
    ) -> Result<Changed, OperateError> {
        let change = AccessChange::SetRights { name: name.to_owned(), rights };
        self.client.change_as_of_now(AdminChange::Access(change, Some(dependents))).await
    }

    /// Removes a user and disconnects its clients. Does nothing if the user does not exist.
    ///
    /// # Errors
    /// As [`users`](Self::users); and if the user has subscriptions or schedules.
    pub async fn remove_user(self, name: &str) -> Result<Changed, OperateError> {
        self.change_access(AccessChange::Remove { name: name.to_owned() }).await
    }

    /// Like [`remove_user`](Self::remove_user), and says what becomes of the user's subscriptions and schedules.
    ///
    /// # Errors
    /// As [`users`](Self::users).
    pub async fn remove_user_with(
        self,
        name: &str,
        dependents: Dependents,
    ) -> Result<Changed, OperateError> {
        let change = AccessChange::Remove { name: name.to_owned() };
        self.client.change_as_of_now(AdminChange::Access(change, Some(dependents))).await
    }

    /// Sets for all nodes whether they admit clients without credentials and nodes without the cluster secret.
    ///
    /// # Errors
    /// As [`users`](Self::users).
    pub async fn admit_strangers(self, admits: bool) -> Result<Changed, OperateError> {
        self.change_access(AccessChange::AdmitStrangers(admits)).await
    }

    /// A node's security status, including whether it admits unauthenticated callers.
    ///
    /// # Errors
    /// See [`CallError`](crate::CallError). Also, the node's release may be too old.
    pub async fn security(self, node: NodeId) -> Result<SecurityStatus, OperateError> {
        match self.client.admin_query(AdminRequest::Security, Some(node)).await? {
            AdminResponse::Security(status) => Ok(status),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// The part of a pass (credentials file) that is the same for all users: the current CA certificate, in PEM, and
    /// the nodes' addresses.
    ///
    /// # Errors
    /// See [`CallError`](crate::CallError); also [`OperateError::Refused`] if the cluster is open.
    pub async fn authority(self) -> Result<(String, Vec<String>), OperateError> {
        match self.client.admin_query(AdminRequest::Authority, None).await? {
            AdminResponse::Authority(Some(told)) => {
                Ok((certificates_in(&told).next().unwrap_or(&told).to_owned(), self.addresses()))
            }
            AdminResponse::Authority(None) => {
                let why = "this cluster is unsecured, and needs no credentials".to_owned();
                Err(OperateError::Refused(AskError::Denied(why)))
            }
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// The certificates that an HTTPS client must trust to reach every node, in PEM: one for each cluster secret that a
    /// node has, so two while the secret is being rotated. Also returns the nodes that did not answer.
    #[doc(hidden)]
    pub async fn https_authorities(self) -> (Vec<String>, Vec<NodeId>) {
        let (mut trusted, mut silent) = (Vec::new(), Vec::new());
        for node in self.nodes().nodes {
            let Ok(AdminResponse::Authority(told)) =
                self.client.admin_query(AdminRequest::Authority, Some(node.node)).await
            else {
                silent.push(node.node);
                continue;
            };
            // The first certificate is the CA certificate found in credentials files. Skip it if it is followed by the
            // root certificates that signed it; an older node sends no roots.
            let told: Vec<_> = told.iter().flat_map(|told| certificates_in(told)).collect();
            for certificate in &told[usize::from(told.len() > 1)..] {
                if !trusted.iter().any(|known| known == certificate) {
                    trusted.push((*certificate).to_owned());
                }
            }
        }
        (trusted, silent)
    }

    /// The access key id and the secret access key with which AWS clients act as this client's user. They become
    /// invalid when the pass's token is revoked, or when the cluster's secret is replaced.
    ///
    /// # Errors
    /// See [`CallError`](crate::CallError); also [`OperateError::Refused`] without a pass that has a token.
    pub async fn aws_keys(self) -> Result<(String, Zeroizing<String>), OperateError> {
        let secret = match self.client.credentials() {
            Some(pass) if pass.user == ADMINISTRATOR => pass.token(),
            Some(_) | None => match self.client.admin_query(AdminRequest::SecretKey, None).await? {
                AdminResponse::SecretKey(key) => Zeroizing::new(hex::encode(key.0)),
                other => return Err(OperateError::unexpected(&other)),
            },
        };
        let user = self.client.credentials().map_or("", |pass| &pass.user);
        Ok((format!("{ACCESS_KEY_PREFIX}{user}"), secret))
    }

    fn addresses(self) -> Vec<String> {
        let known = self.nodes().nodes.into_iter().map(|node| node.address);
        known.filter(|address| !address.is_empty()).collect()
    }

    async fn change_access(self, change: AccessChange) -> Result<Changed, OperateError> {
        self.client.change_as_of_now(AdminChange::Access(change, None)).await
    }

    fn generate_token(self) -> Result<(Zeroizing<[u8; 32]>, TokenHash), OperateError> {
        let refused = |why: String| OperateError::Refused(AskError::Denied(why));
        if self.client.credentials().is_none() {
            let why = "only an administrator can create credentials; connect with admin.pass or another administrator's \
                 credentials file";
            return Err(refused(why.to_owned()));
        }
        let mut token = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *token)
            .map_err(|error| refused(format!("cannot generate a random token: {error}")))?;
        let hash =
            digest(&SHA256, &*token).as_ref().try_into().expect("a SHA-256 digest has 32 bytes");
        Ok((token, TokenHash(hash)))
    }

    fn credentials_for_user(
        self,
        name: &str,
        token: Zeroizing<[u8; 32]>,
    ) -> Result<Pass, OperateError> {
        let own = self.client.credentials().expect("`generate_token` checked that there is a pass");
        let nodes = self.addresses();
        let nodes = if nodes.is_empty() { own.nodes.clone() } else { nodes };
        let pass = Pass::new(nodes, name.to_owned(), token, own.authority().to_owned());
        Ok(pass.expect("the authority was validated when this client's pass was made"))
    }
}

impl Client {
    /// Which messages have an authenticated sender. Call this after receiving: the answer does not cover later
    /// messages. Without a pass, no request is sent and no message counts as verified.
    ///
    /// # Errors
    /// See [`CallError`](crate::CallError).
    ///
    /// ```no_run
    /// # async fn work(client: client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let lease = client::ReceiveMode::Lease { millis: 30_000 };
    /// let received = client.queue("orders").receive(10, lease).await?;
    /// let senders = client.verified_senders().await?;
    /// let (verified, others): (Vec<_>, Vec<_>) =
    ///     received.into_iter().partition(|it| it.delivery.is_verified(&senders));
    /// # Ok(()) }
    /// ```
    pub async fn verified_senders(&self) -> Result<VerifiedSenders, OperateError> {
        if self.credentials().is_none() {
            return Ok(VerifiedSenders::default());
        }
        match self.admin_query(AdminRequest::Senders, None).await? {
            AdminResponse::Senders(senders) => Ok(senders),
            other => Err(OperateError::unexpected(&other)),
        }
    }
}

fn certificates_in(pem: &str) -> impl Iterator<Item = &str> {
    pem.split_inclusive("-----END CERTIFICATE-----\n")
}
