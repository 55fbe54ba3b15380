//! `posthaste user`, `users`, `whoami`, `security` and `pass`: who may do what in a secured cluster.
//!
//! Next: `engine::access` for rights, `client::Pass` for the file.

use super::failure::Failure;
use super::output::Printer;
use super::{GlobalArgs, Outcome, private_file};
use clap::{Args, Subcommand, ValueEnum};
use client::admin::Dependents;
use client::{Client, ErrorKind, OperateError, Options, Pass};
use engine::access::{
    ADMINISTRATOR, Rights, User, VerifiedSenders, as_topic_pattern, topic_pattern,
};
use engine::ids::{LogIndex, NodeId, Position};
use engine::wire::access::SecurityStatus;
use serde_json::{Value, json};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for asking whether a message's sender was authenticated, before the message is printed.
const SENDER_CHECK_TIMEOUT: Duration = Duration::from_millis(300);
/// How long `pass authority` waits for the cluster, and for each node.
const AUTHORITY_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Subcommand, Debug)]
pub(super) enum UserCommand {
    /// Create a user and its credentials file
    Add {
        /// Name of the user: 1 to 63 characters from a-z, 0-9 and -
        name: String,
        #[command(flatten)]
        rights: RightsArgs,
        #[command(flatten)]
        out: PassOutputArgs,
    },
    /// Replace all permissions of a user
    Set {
        /// Name of the user
        name: String,
        #[command(flatten)]
        rights: RightsArgs,
        /// Take all permissions away
        #[arg(long, conflicts_with = "RightsArgs", required_unless_present = "RightsArgs")]
        nothing: bool,
        /// What becomes of the user's subscriptions and schedules that it could no longer create; needed if there are any
        #[arg(long, value_name = "WHAT")]
        dependents: Option<DependentsArg>,
    },
    /// Issue new credentials for a user; the previous ones stay valid until the next renewal
    Renew {
        /// Name of the user
        name: String,
        /// Revoke the previous credentials now, with their AWS keys and the certificates from `posthasted pass`
        #[arg(long)]
        at_once: bool,
        #[command(flatten)]
        out: PassOutputArgs,
    },
    /// Remove a user and disconnect its clients
    Remove {
        /// Name of the user
        name: String,
        /// What becomes of the user's subscriptions and schedules that it could no longer create; needed if there are any
        #[arg(long, value_name = "WHAT")]
        dependents: Option<DependentsArg>,
    },
}

#[derive(ValueEnum, Clone, Copy, Debug)]
pub(super) enum DependentsArg {
    End,
    Keep,
}

impl From<DependentsArg> for Dependents {
    fn from(given: DependentsArg) -> Self {
        match given {
            DependentsArg::End => Self::End,
            DependentsArg::Keep => Self::Keep,
        }
    }
}

/// A pattern is a name, or a prefix followed by *. For queues, the pattern * alone also covers all topics.
#[derive(Args, Debug)]
pub(super) struct RightsArgs {
    /// May send to these queues, as in 'orders.*'; repeatable, like the next seven options
    #[arg(long, value_name = "PATTERN")]
    send: Vec<String>,
    /// May receive from these queues, and ack, nack and extend
    #[arg(long, value_name = "PATTERN")]
    receive: Vec<String>,
    /// May read messages in these queues without receiving them, and the messages of their schedules
    #[arg(long, value_name = "PATTERN")]
    browse: Vec<String>,
    /// May delete from, purge and configure these queues; redrives and dead-letter queues also need --receive or --browse
    #[arg(long, value_name = "PATTERN")]
    manage: Vec<String>,
    /// May publish to these topics, without permissions on their subscribers
    #[arg(long, value_name = "PATTERN")]
    publish: Vec<String>,
    /// May subscribe to these topics, and replay them, with queues that it may manage
    #[arg(long, value_name = "PATTERN")]
    subscribe: Vec<String>,
    /// May read the messages that these topics retain
    #[arg(long, value_name = "PATTERN")]
    browse_topic: Vec<String>,
    /// May create, configure and delete these topics, and end their subscriptions
    #[arg(long, value_name = "PATTERN")]
    manage_topic: Vec<String>,
    /// May read and watch these keys of a replicated map, as in 'config/*'; repeatable
    #[arg(long, value_name = "PATTERN")]
    read_key: Vec<String>,
    /// May also write, lease and lock these keys; repeatable
    #[arg(long, value_name = "PATTERN")]
    write_key: Vec<String>,
    /// May see the names and statistics of all queues and the status of nodes, but no messages
    #[arg(long)]
    observe: bool,
    /// May do everything
    #[arg(long)]
    administer: bool,
    /// Also accept a client certificate for this host name, issued by an authority in the nodes' tls_clients_authority
    #[arg(long, value_name = "NAME")]
    certificate: Vec<String>,
}

impl From<RightsArgs> for Rights {
    fn from(given: RightsArgs) -> Self {
        let mut rights = Self::default();
        let both = |queues: Vec<String>, topics: Vec<String>| {
            queues.into_iter().chain(topics.iter().map(|it| topic_pattern(it))).collect()
        };
        (rights.send, rights.receive) =
            (both(given.send, given.publish), both(given.receive, given.subscribe));
        rights.browse = both(given.browse, given.browse_topic);
        rights.manage = both(given.manage, given.manage_topic);
        (rights.observe, rights.administer) = (given.observe, given.administer);
        rights.certificates = given.certificate;
        (rights.read_keys, rights.write_keys) = (given.read_key, given.write_key);
        rights
    }
}

#[derive(Args, Debug)]
pub(super) struct PassOutputArgs {
    /// Credentials file to create; must not exist yet [default: NAME.pass]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// The output file for new credentials. It is created before they are requested, because a token that cannot be saved
/// is unrecoverable.
struct NewPassFile {
    path: PathBuf,
    file: File,
}

impl PassOutputArgs {
    fn create_file(&self, name: &str) -> Result<NewPassFile, Failure> {
        let path = self.out.clone().unwrap_or_else(|| format!("{name}.pass").into());
        let file = private_file::create(&path);
        let refused = |error| {
            let path = path.display();
            Failure::Usage(format!(
                "cannot create the credentials file {path}: {error}; choose another path with --out"
            ))
        };
        Ok(NewPassFile { file: file.map_err(refused)?, path })
    }
}

impl NewPassFile {
    /// Writes the credentials, or deletes the file on failure.
    fn write_pass(mut self, pass: Result<Pass, OperateError>, printer: Printer) -> Outcome {
        let written = pass.map_err(Failure::from).and_then(|pass| {
            self.file.write_all(pass.to_text().as_bytes()).and_then(|()| self.file.sync_all())?;
            Ok(pass)
        });
        if written.is_err() {
            // Best-effort cleanup: the file contains no usable credentials.
            let _ = std::fs::remove_file(&self.path);
        }
        let (pass, file) = (written?, self.path.display().to_string());
        let words = format!(
            "the credentials of `{}` are in {file}; anyone with that file can act as this user\n  next: \
             POSTHASTE_PASS={file} posthaste whoami",
            pass.user
        );
        Ok(printer.print_result(&json!({"user": pass.user, "pass": file}), &words)?)
    }
}

pub(super) async fn user(client: &Client, command: UserCommand, printer: Printer) -> Outcome {
    match command {
        UserCommand::Add { name, rights, out } => {
            let file = out.create_file(&name)?;
            file.write_pass(client.admin().add_user(&name, rights.into()).await, printer)
        }
        UserCommand::Renew { name, at_once, out } => {
            let file = out.create_file(&name)?;
            file.write_pass(client.admin().renew_user(&name, at_once).await, printer)
        }
        UserCommand::Set { name, rights, nothing: _, dependents } => {
            match dependents {
                Some(it) => client.admin().set_rights_with(&name, rights.into(), it.into()).await?,
                None => client.admin().set_rights(&name, rights.into()).await?,
            };
            let users = client.admin().users().await?;
            list(users.iter().filter(|user| user.name == name), printer)
        }
        UserCommand::Remove { name, dependents } => {
            // Check that the user exists: removal itself is idempotent, so it would not report an unknown name.
            if !client.admin().users().await?.iter().any(|user| user.name == name) {
                return Err(Failure::Nothing(format!(
                    "there is no user `{name}`; `posthaste users` lists them"
                )));
            }
            match dependents {
                Some(it) => client.admin().remove_user_with(&name, it.into()).await?,
                None => client.admin().remove_user(&name).await?,
            };
            Ok(printer
                .print_result(&json!({"removed": name}), &format!("user `{name}` was removed"))?)
        }
    }
}

pub(super) async fn users(client: &Client, printer: Printer) -> Outcome {
    let users = client.admin().users().await?;
    if users.is_empty() && !printer.is_json() {
        let words = "there are no users but the administrator; `posthaste user add NAME` makes one";
        return Ok(printer.print_result(&Value::Null, words)?);
    }
    list(users.iter(), printer)
}

pub(super) async fn whoami(client: &Client, printer: Printer) -> Outcome {
    match client.admin().whoami().await? {
        Some(user) => list([&user].into_iter(), printer),
        None => Ok(printer.print_result(
            &json!({"user": null}),
            "anonymous: this client has no credentials, and its access is unrestricted",
        )?),
    }
}

fn list<'a>(users: impl Iterator<Item = &'a User>, printer: Printer) -> Outcome {
    let rows = users.map(|user| {
        let Rights { observe, administer, certificates, .. } = &user.rights;
        let mut object =
            json!({"user": user.name, "observe": observe, "administer": administer, "certificates": certificates});
        for (field, _, patterns) in pattern_lists(&user.rights) {
            object[field] = json!(patterns);
        }
        (object, vec![user.name.clone(), describe_rights(&user.rights)])
    });
    Ok(printer.table(&["user", "may"], rows)?)
}

/// Each list of patterns, with its field in JSON and its words for people.
fn pattern_lists(rights: &Rights) -> [(&'static str, &'static str, Vec<&str>); 10] {
    fn queues(all: &[String]) -> Vec<&str> {
        all.iter().map(String::as_str).filter(|it| as_topic_pattern(it).is_none()).collect()
    }
    fn topics(all: &[String]) -> Vec<&str> {
        all.iter().filter_map(|it| as_topic_pattern(it)).collect()
    }
    [
        ("send", "send to", queues(&rights.send)),
        ("receive", "receive from", queues(&rights.receive)),
        ("browse", "browse", queues(&rights.browse)),
        ("manage", "manage", queues(&rights.manage)),
        ("publish", "publish to", topics(&rights.send)),
        ("subscribe", "subscribe to", topics(&rights.receive)),
        ("browse_topic", "browse the topics", topics(&rights.browse)),
        ("manage_topic", "manage the topics", topics(&rights.manage)),
        ("read_key", "read the keys", rights.read_keys.iter().map(String::as_str).collect()),
        ("write_key", "write the keys", rights.write_keys.iter().map(String::as_str).collect()),
    ]
}

fn describe_rights(rights: &Rights) -> String {
    let to = pattern_lists(rights).map(|(_, what, patterns)| (what, patterns));
    let to = to.into_iter().filter(|(_, patterns)| !patterns.is_empty() && !rights.administer);
    let mut words: Vec<String> =
        to.map(|(what, patterns)| format!("{what} {}", patterns.join(", "))).collect();
    if rights.administer {
        words.push("do everything".to_owned());
    } else if rights.observe {
        words.push("view the status of queues and nodes".to_owned());
    }
    if !rights.certificates.is_empty() {
        words.push(format!(
            "authenticate with a certificate for {}",
            rights.certificates.join(", ")
        ));
    }
    if words.is_empty() { "do nothing".to_owned() } else { words.join("; ") }
}

#[derive(Args, Debug)]
pub(super) struct SecurityArgs {
    #[command(subcommand)]
    command: Option<SecurityCommand>,
}

#[derive(Subcommand, Debug)]
enum SecurityCommand {
    /// Require authentication on all nodes
    Require {
        /// Even if that locks out a connected client or a node
        #[arg(long)]
        anyway: bool,
    },
    /// Admit unauthenticated clients and nodes again
    Relax,
}

/// Which messages have a verified sender; `None` if unknown, as in an open cluster.
pub(super) async fn verified_senders(client: &Client) -> Option<VerifiedSenders> {
    let senders = client
        .with_timeout(client.extend_timeout_for_latency(SENDER_CHECK_TIMEOUT))
        .verified_senders()
        .await
        .ok()?;
    (senders.until > LogIndex::ZERO).then_some(senders)
}

/// Adds to `value` whether a message's sender is verified, and returns that as text.
pub(super) fn annotate_sender(
    senders: Option<&VerifiedSenders>,
    position: Position,
    value: &mut Value,
) -> &'static str {
    let Some(senders) = senders else { return "" };
    let is_verified = senders.contain(position);
    value["verified"] = json!(is_verified);
    if is_verified { ", verified" } else { ", not verified" }
}

pub(super) async fn security(client: &Client, args: SecurityArgs, printer: Printer) -> Outcome {
    match args.command {
        Some(SecurityCommand::Require { anyway }) => {
            if !anyway && let Some(obstacle) = lockout_risk(&security_statuses(client).await) {
                return Err(Failure::Refused(
                    ErrorKind::FailedPrecondition,
                    format!("{obstacle}; use --anyway to require authentication regardless"),
                ));
            }
            client.admin().admit_strangers(false).await?;
        }
        Some(SecurityCommand::Relax) => drop(client.admin().admit_strangers(true).await?),
        None => {}
    }
    let nodes = security_statuses(client).await;
    let rows = nodes.iter().map(|(node, status)| row(*node, status));
    Ok(printer.table(&["node", "secret", "lets in", "unauthenticated now"], rows)?)
}

type SecurityStatusResult = Result<SecurityStatus, OperateError>;

async fn security_statuses(client: &Client) -> Vec<(NodeId, SecurityStatusResult)> {
    let mut nodes = Vec::new();
    for node in client.admin().nodes().nodes {
        nodes.push((node.node, client.admin().security(node.node).await));
    }
    nodes
}

/// Describes a node or clients that requiring authentication might lock out.
fn lockout_risk(nodes: &[(NodeId, SecurityStatusResult)]) -> Option<String> {
    nodes.iter().find_map(|(node, status)| match status {
        Err(error) => Some(format!("cannot read the security status of node {node}: {error}")),
        Ok(SecurityStatus { fingerprint: None, .. }) => Some(format!(
            "node {node} has no secret; stop it and run `posthasted secure --data DIR --gradually` there"
        )),
        Ok(SecurityStatus { strangers, .. }) if !strangers.is_empty() => Some(format!(
            "node {node} has unauthenticated clients, at {}",
            strangers.join(", ")
        )),
        Ok(_) => None,
    })
}

fn row(node: NodeId, status: &SecurityStatusResult) -> (Value, Vec<String>) {
    let status = match status {
        Ok(status) => status,
        Err(error) => {
            let (dash, error) = ("-".to_owned(), error.to_string());
            let object = json!({"node": node.0, "error": error});
            return (object, vec![node.to_string(), dash.clone(), dash, error]);
        }
    };
    let SecurityStatus { fingerprint, admits_strangers, strangers, .. } = status;
    let lets_in = if *admits_strangers { "everybody" } else { "only users" };
    let object = json!({
        "node": node.0,
        "secret": fingerprint,
        "admits_strangers": admits_strangers,
        "strangers": strangers,
    });
    let secret = fingerprint.clone().unwrap_or_else(|| "NONE".to_owned());
    (object, vec![node.to_string(), secret, lets_in.to_owned(), strangers.join(", ")])
}

#[derive(Subcommand, Debug)]
pub(super) enum PassCommand {
    /// Print the token, for other programs that authenticate with it
    Token,
    /// Print the CA certificates for HTTPS clients; during a secret rotation, both the old and the new
    Authority,
    /// Print the keys with which AWS clients act as this user, as environment variables
    Aws,
    /// Update the credentials file with the current node addresses and CA certificate
    Update,
}

pub(super) async fn run_pass_command(
    shared: &GlobalArgs,
    command: &PassCommand,
    printer: Printer,
) -> Outcome {
    let Some(file) = &shared.pass else {
        return Err(Failure::Usage(
            "no credentials file given; use --pass FILE or POSTHASTE_PASS".to_owned(),
        ));
    };
    let pass = read_pass(file)?;
    let (name, value) = match command {
        PassCommand::Token if pass.token().is_empty() => {
            return Err(Failure::Refused(
                ErrorKind::FailedPrecondition,
                format!(
                    "this credentials file has a certificate and no token; give its `certificate` and `key` to the \
                     HTTPS client, or use a file from `posthaste user add` or `posthaste user renew {}`",
                    pass.user
                ),
            ));
        }
        PassCommand::Token => ("token", pass.token().to_string()),
        PassCommand::Authority => {
            ("authority", trusted_ca_certificates(shared, &pass, printer).await)
        }
        PassCommand::Aws => return aws_keys(shared, printer).await,
        PassCommand::Update => return update(shared, pass, file, printer).await,
    };
    Ok(printer.print_result(&json!({name: value}), &value)?)
}

/// The CA certificates that HTTPS clients must trust, as the nodes report them. For nodes that do not answer, the CA
/// certificate in the pass is used.
async fn trusted_ca_certificates(shared: &GlobalArgs, pass: &Pass, printer: Printer) -> String {
    let connecting = timeout(AUTHORITY_TIMEOUT, shared.connect(Options::default()));
    let (mut trusted, silent) = match connecting.await {
        Ok(Ok(client)) => client.with_timeout(AUTHORITY_TIMEOUT).admin().https_authorities().await,
        Ok(Err(_)) | Err(_) => Default::default(),
    };
    if trusted.is_empty() {
        let note = "no node has answered, so this is only the CA from the credentials file; it does not work for \
             clients without Ed25519, or after a secret rotation";
        printer.print_note(&json!({"note": note}), note);
    }
    if (trusted.is_empty() || !silent.is_empty())
        && !trusted.iter().any(|it| it == pass.authority())
    {
        trusted.push(pass.authority().to_owned());
    }
    trusted.concat().trim_end().to_owned()
}

/// Prints the user's AWS keys. The JSON form is the one that AWS clients expect of a `credential_process`.
async fn aws_keys(shared: &GlobalArgs, printer: Printer) -> Outcome {
    let (id, secret) = shared.connect(Options::default()).await?.admin().aws_keys().await?;
    let keys = json!({"Version": 1, "AccessKeyId": id, "SecretAccessKey": *secret});
    Ok(printer.print_result(
        &keys,
        &format!("AWS_ACCESS_KEY_ID={id} AWS_SECRET_ACCESS_KEY={}", *secret),
    )?)
}

async fn update(shared: &GlobalArgs, pass: Pass, file: &Path, printer: Printer) -> Outcome {
    if pass.user == ADMINISTRATOR {
        let why = "the credentials of `admin` are derived from the cluster secret; copy admin.pass from a node's data \
             directory";
        return Err(Failure::Refused(ErrorKind::FailedPrecondition, why.to_owned()));
    }
    let client = shared.connect(Options::default()).await?;
    let (authority, nodes) = client.admin().authority().await?;
    let renewed = pass
        .renewed(nodes, authority)
        .map_err(|why| Failure::Refused(ErrorKind::FailedPrecondition, why))?;
    let beside = file.with_extension("new");
    private_file::recreate(&beside).and_then(|mut written| {
        // Keep the file's owner, so that the application can still read its credentials after root has updated them.
        // Only root may change a file's owner.
        let old = file.metadata()?;
        let _ = fchown(&written, Some(old.uid()), Some(old.gid()));
        written.write_all(renewed.to_text().as_bytes())?;
        written.sync_all()?;
        std::fs::rename(&beside, file)
    })?;
    let file = file.display().to_string();
    Ok(printer.print_result(&json!({"pass": file}), &format!("{file} is up to date"))?)
}

pub(super) fn read_pass(file: &Path) -> Result<Pass, Failure> {
    Pass::read(file).map_err(|error| Failure::Usage(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_is_turned_away_by_surprise() {
        let mut whole = SecurityStatus::default();
        whole.fingerprint = Some("81c2f0aa".to_owned());
        let mut busy = whole.clone();
        busy.strangers = vec!["10.0.0.9:4000".to_owned()];
        let told = |second: SecurityStatus| {
            lockout_risk(&[(NodeId(1), Ok(whole.clone())), (NodeId(2), Ok(second))])
        };
        assert_eq!(told(whole.clone()), None);
        assert!(
            told(busy).is_some_and(|it| it.contains("unauthenticated clients, at 10.0.0.9:4000"))
        );
        let open = told(SecurityStatus::default());
        assert!(open.is_some_and(|it| it.starts_with("node 2 has no secret")));
    }

    #[test]
    fn rights_are_told_in_words() {
        let mut rights = Rights::default();
        assert_eq!(describe_rights(&rights), "do nothing");
        rights.send = vec!["orders.*".to_owned(), "log".to_owned()];
        rights.observe = true;
        let words = "send to orders.*, log; view the status of queues and nodes";
        assert_eq!(describe_rights(&rights), words);
        rights.administer = true;
        rights.certificates = vec!["shop.example.com".to_owned()];
        let words = "do everything; authenticate with a certificate for shop.example.com";
        assert_eq!(describe_rights(&rights), words);
    }
}
