//! `node start`: runs one node until a signal or a failure.
//!
//! Collects the node's settings from their sources. Next: `founding` for the first start, `server` for what runs.

use super::closed::Closure;
use super::definitions_file::DefinitionsFile;
use super::edited_settings::EditedSettings;
use super::founding::{self, BootstrapArgs, Founders, MemberAddresses};
use super::log::start_log;
use super::restore_at_start::{RestoreArgs, RestoreSource, report_copies};
use super::secure::{self, SecretArgs, set_up_security, watch};
use super::signals::stop_signal;
use super::{Failure, data, runtime};
use crate::security::{OwnFiles, Secret, Security};
use crate::settings::{
    HttpSettings, MemorySettings, MergedSettings, SecuritySettings, Settings, SettingsError,
    ThreadSettings, TimeSettings,
};
use crate::{DataDirectory, MachinePorts, Observer, Ports};
use client::Options;
use engine::agreement::LEVEL_SERVED_MIN;
use engine::state_machine::MachineName;
use engine::storage::Identity;
use gateway::{DefinitionsState, HostNames, Lifecycle};
use server::bootstrap::{Admission, EmptyDirectory, InitialState, kept_copies};
use server::disk::secured::check_has_secret;
use server::task::AbortOnDrop;
use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::thread::available_parallelism;
use std::time::Duration;
use tokio::sync::oneshot;

/// The environment variable for `--config`.
const CONFIG_VARIABLE: &str = "POSTHASTE_CONFIG";

/// Run a node until it is told to stop.
///
/// SIGTERM and SIGINT stop it, and a leader first transfers leadership; a crash at any moment is safe too. The data
/// directory is created by `init` or `join`, or by a start with --cluster and --member. That command serves for the
/// node's whole life: with an empty directory it bootstraps the cluster, or joins it if it exists.
///
/// A node whose address has changed is started with --address, or with a --member for each node that has moved.
///
/// Every setting can also be an environment variable, as POSTHASTE_ELECTION_TIMEOUT=150ms for
/// --election-timeout 150ms, and a line of the file that --config names, as election_timeout = "150ms".
/// Flags override the environment, which overrides the file.
#[derive(Debug, clap::Args)]
pub(super) struct StartArgs {
    #[command(flatten)]
    run_args: RunArgs,
    /// Check all settings and report every error, without starting. Exits with 0 if they are valid, else with 1.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    founding: BootstrapArgs,
    #[command(flatten)]
    restore: RestoreArgs,
}

/// The flags that `start` and `join` share.
#[derive(Debug, clap::Args)]
pub(super) struct RunArgs {
    /// TOML file with any of the settings below, named with underscores; flags win.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// TOML file with queues, topics, subscriptions, users and the cluster's settings, as for `posthaste apply`. The
    /// node applies a new file once, before it becomes ready, and deletes nothing.
    #[arg(long, value_name = "FILE")]
    definitions: Option<PathBuf>,
    /// Keep the cluster from rising above this feature level, so that an upgrade can be rolled back. The level rises once
    /// no member has this setting.
    #[arg(long, value_name = "LEVEL", value_parser = clap::value_parser!(u16).range(1..))]
    hold_feature_level: Option<u16>,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    memory: MemorySettings,
    #[command(flatten)]
    threads: ThreadSettings,
    #[command(flatten)]
    http: HttpSettings,
    #[command(flatten)]
    time: TimeSettings,
    #[command(flatten)]
    security: SecuritySettings,
    #[command(flatten)]
    pub(super) secret: SecretArgs,
    /// Stop when standard input closes, for nodes that run as child processes.
    #[arg(long, hide = true)]
    stop_with_parent: bool,
}

/// A node's validated settings, before its identity is known.
pub(super) struct ValidatedSettings {
    pub(super) data: PathBuf,
    settings: Settings,
    memory: MemorySettings,
    threads: ThreadSettings,
    http: HttpSettings,
    time: TimeSettings,
    security: SecuritySettings,
    pub(super) secret: SecretArgs,
    pub(super) closure: Closure,
    stop_with_parent: bool,
    /// Supplies data to the metrics and health endpoint, which is already up while the cluster is being bootstrapped.
    observer: Option<Box<dyn Observer>>,
    /// The node's keys; set once its identity is known.
    secured: Arc<OnceLock<Security>>,
    /// The names under which its HTTP and metrics ports answer; set once its identity is known.
    host_names: Arc<OnceLock<HostNames>>,
    /// Tells the health endpoint whether the gateway is ready.
    lifecycle: Lifecycle,
    pub(super) places: MemberAddresses,
    definitions: Option<DefinitionsFile>,
    level_hold: Option<u16>,
}

impl From<RunArgs> for StartArgs {
    fn from(run_args: RunArgs) -> Self {
        Self {
            run_args,
            check: false,
            founding: BootstrapArgs::default(),
            restore: RestoreArgs::default(),
        }
    }
}

impl StartArgs {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        let gathered = self.run_args.merge_settings();
        let founders = self.founding.read(|name| founding::look_up(name, &gathered));
        let founders = founders.and_then(|founders| {
            let source =
                self.restore.read(&gathered, founders.as_ref().and_then(Founders::name_id));
            Ok((founders, source.map_err(|error| vec![error])?))
        });
        if self.check {
            return self.run_args.check(&gathered, founders.map(|(founders, _)| founders));
        }
        let (founders, source) =
            founders.map_err(|errors| combine_errors([errors, gathered.check()].concat()))?;
        let how_to_get_a_directory =
            "make one with `init` or `join`, or by naming the cluster with --cluster and --member";
        let mut setup = self.run_args.setup(gathered, how_to_get_a_directory, false)?;
        runtime()?.block_on(async {
            let mut stop = Box::pin(stop_signal()?);
            let opened = match founders {
                None => Some(data::open_to_serve(&setup.data)?),
                Some(founders) => setup.open_or_create(&founders, source, &mut stop).await?,
            };
            let Some(directory) = opened else { return Ok(ExitCode::SUCCESS) };
            setup.serve(directory, stop).await
        })
    }
}

impl RunArgs {
    /// Merges flags, environment and settings file.
    pub(super) fn merge_settings(&self) -> MergedSettings {
        let flags = MergedSettings::from_flags(self.settings.clone())
            .with_memory_flags(self.memory.clone())
            .with_thread_flags(self.threads.clone())
            .with_http_flags(self.http.clone())
            .with_time_flags(self.time.clone())
            .with_security_flags(self.security.clone());
        let mut all = flags.or(MergedSettings::from_environment(env::vars_os()));
        let config = env::var_os(CONFIG_VARIABLE).filter(|file| !file.is_empty());
        let Some(file) = self.config.clone().or(config.map(PathBuf::from)) else { return all };
        let name = file.display().to_string();
        match std::fs::read(&file) {
            Ok(bytes) => all.or(MergedSettings::from_file(&name, &bytes)),
            Err(error) => {
                let (file, reason) =
                    (format!("cannot read the settings file {name}"), error.to_string());
                all.errors.push(SettingsError::Toml { file, reason });
                all
            }
        }
    }

    /// Reports all errors in the settings and the member flags.
    fn check(
        &self,
        gathered: &MergedSettings,
        founders: Result<Option<Founders>, Vec<String>>,
    ) -> Result<ExitCode, Failure> {
        let (data, secret) =
            (gathered.settings.data.as_deref(), self.secret.or_configured(gathered));
        let (founders, mut errors) = match founders {
            Ok(founders) => (founders, Vec::new()),
            Err(errors) => (None, errors),
        };
        errors.extend(founders.as_ref().and_then(|it| it.check_directory(data?)));
        errors.extend(gathered.check());
        errors.extend(self.check_hold(gathered));
        // A malformed address, or a secret in an unreadable part of the file, would be reported as exposure too.
        if errors.is_empty() {
            let given = founders.as_ref().and_then(Founders::own_address).map(str::to_owned);
            let address = given.or_else(|| data::recorded_address(data?));
            errors.extend(Closure::of(gathered, &secret).check(address.as_deref()).err());
        }
        errors.extend(misspelt_variable_errors());
        // A directory that has lost its secret takes the given one.
        let data = data.filter(|data| check_has_secret(data).is_ok());
        errors.extend(secure::check(data, &secret, &gathered.security.own_files()));
        errors.extend(self.read_definitions(gathered, false).err().into_iter().flatten());
        // After a parse error, `data` may be set in the part of the settings that could not be read.
        if gathered.errors.is_empty() && gathered.settings.data.is_none() {
            let ways = "give --data DIR, POSTHASTE_DATA, or `data` in the file of --config";
            errors.push(format!("no data directory: {ways}"));
        }
        if !errors.is_empty() {
            return Err(combine_errors(errors));
        }
        say!("all settings are valid");
        Ok(ExitCode::SUCCESS)
    }

    fn read_definitions(
        &self,
        gathered: &MergedSettings,
        is_for_tests: bool,
    ) -> Result<Option<DefinitionsFile>, Vec<String>> {
        let path = self.definitions.as_ref().or(gathered.startup.definitions.as_ref());
        let Some(path) = path else { return Ok(None) };
        let is_open = matches!(self.secret.or_configured(gathered).read(), Ok(None))
            && gathered.settings.data.iter().all(|data| matches!(Secret::of(data), Ok(None)));
        let has_encrypted_disks = gathered.security.encrypted_disks.unwrap_or_default();
        DefinitionsFile::read(path, is_open, has_encrypted_disks, is_for_tests).map(Some)
    }

    /// The error for a hold under which the node could not serve.
    fn check_hold(&self, gathered: &MergedSettings) -> Option<String> {
        let hold = self.hold_feature_level.or(gathered.startup.hold_feature_level)?;
        (hold < LEVEL_SERVED_MIN).then(|| {
            format!(
                "--hold-feature-level is {hold}, but this release serves from level {LEVEL_SERVED_MIN} on; remove the \
                 hold from all nodes, and upgrade once `posthaste members` shows that level"
            )
        })
    }

    /// Checks the settings and the definitions, and begins to log. `is_for_tests` is set by `single`.
    pub(super) fn setup(
        self,
        gathered: MergedSettings,
        how_to_get_a_directory: &str,
        is_for_tests: bool,
    ) -> Result<ValidatedSettings, Failure> {
        let mut errors = gathered.check();
        errors.extend(misspelt_variable_errors());
        errors.extend(self.check_hold(&gathered));
        if !errors.is_empty() {
            return Err(combine_errors(errors));
        }
        let secret = self.secret.or_configured(&gathered);
        // An unusable secret must not leave a listener open, or a directory behind.
        secret.read()?;
        let closure = Closure::of(&gathered, &secret);
        closure.check(None)?;
        start_log(gathered.settings.log.unwrap_or_default());
        let definitions = self.read_definitions(&gathered, is_for_tests).map_err(combine_errors)?;
        let lifecycle = Lifecycle::default();
        if definitions.is_some() {
            lifecycle.set_definitions_state(DefinitionsState::Pending);
        }
        let level_hold = self.hold_feature_level.or(gathered.startup.hold_feature_level);
        let MergedSettings { settings, memory, threads, http, time, security, .. } = gathered;
        let data = settings.data.clone().ok_or_else(|| {
            format!(
                "no data directory: give --data DIR, or `data` in the file of --config; \
                 {how_to_get_a_directory}"
            )
        })?;
        let stop_with_parent = self.stop_with_parent;
        Ok(ValidatedSettings {
            data,
            settings,
            memory,
            threads,
            http,
            time,
            security,
            secret,
            closure,
            stop_with_parent,
            observer: None,
            secured: Arc::default(),
            host_names: Arc::default(),
            lifecycle,
            places: MemberAddresses::default(),
            level_hold,
            definitions,
        })
    }
}

/// All variables that `start` reads.
pub(super) fn env_var_names() -> impl Iterator<Item = String> {
    let others = founding::VARIABLES
        .into_iter()
        .chain([CONFIG_VARIABLE, secure::SECRET_ENV_VAR])
        .map(str::to_owned);
    MergedSettings::keys().map(MergedSettings::variable).chain(others)
}

/// An error for each environment variable that looks like a misspelt setting.
fn misspelt_variable_errors() -> impl Iterator<Item = String> {
    let is_other = |name: &OsString| !env_var_names().any(|known| *name == *known);
    let names = env::vars_os().map(|(name, _)| name).filter(is_other);
    MergedSettings::misspelt_variables(names)
        .map(|(name, meant)| format!("unknown environment variable {name}; did you mean {meant}?"))
}

/// Combines several errors into one, each on its own line.
fn combine_errors(errors: Vec<String>) -> Failure {
    match &errors[..] {
        [error] => error.as_str().into(),
        _ => format!("{} settings are invalid\n  {}", errors.len(), errors.join("\n  ")).into(),
    }
}

impl ValidatedSettings {
    /// Opens the node's directory, or fills an empty one as the other members allow. `None` if `stop` completes first.
    async fn open_or_create(
        &mut self,
        founders: &Founders,
        mut source: Option<RestoreSource>,
        stop: impl Future,
    ) -> Result<Option<DataDirectory>, Failure> {
        self.start_metrics_endpoint()?;
        let data = &self.data;
        source.iter().try_for_each(|source| source.prepare(data))?;
        if let Some(directory) = founders.open_existing(data)? {
            self.places = founders.member_addresses(directory.identity())?;
            return Ok(Some(directory));
        }
        let plan = founders.plan(
            data,
            source.as_ref().map_or(InitialState::Empty, RestoreSource::initial_state),
        )?;
        let listed = plan.provisional_identity();
        self.closure.check(Some(&listed.address))?;
        let (empty, first_start) = EmptyDirectory::open(data, plan)?;
        self.secret.store_secret(data)?;
        source.iter_mut().try_for_each(|source| source.examine(data, &listed))?;
        let secrets = Secret::all_of(data)?;
        // That of a copied directory has the addresses of the original.
        if let Some(active) = secrets.first().filter(|_| !kept_copies(data).is_empty()) {
            active.keep_pass(data, vec![listed.address.clone()])?;
        }
        let first_start = first_start.with_secrets(&secrets)?;
        let offer = || source.as_mut()?.offer(data);
        let admission =
            first_start.listen(self.settings.listen.as_deref(), Options::default(), offer).await?;
        let admission = tokio::select! {
            biased;
            _ = stop => return Ok(None),
            admission = admission => admission?,
        };
        Ok(Some(match admission {
            Admission::Member(identity) => {
                let directory = empty.initialise(identity)?;
                report_copies(data, &directory, source.as_ref());
                directory
            }
            Admission::Restore => source.expect("it has made an offer").restore(
                data,
                empty.into_disk(),
                listed.address,
            )?,
        }))
    }

    fn load_security(&self, identity: &Identity) -> Result<Option<Security>, Failure> {
        self.closure.check(Some(&identity.address))?;
        if check_has_secret(&self.data).is_err() {
            self.secret.check_is_the_lost_one(&self.data)?;
            self.secret.store_secret(&self.data)?;
            tracing::warn!("the file `secret` was missing, and now has the given secret");
        }
        match (Secret::of(&self.data)?, self.secret.read()?) {
            (None, Some(_)) => return Err(secure::open_with_a_secret(&self.data)),
            (Some(_), _) => self.secret.check_is_stored(&self.data)?,
            (None, None) => {
                if self.security.own_files() != OwnFiles::default() {
                    return Err(secure::open_with_certificates(&self.data));
                }
                return Ok(None);
            }
        }
        let mut security = set_up_security(&self.data, identity)?;
        let names = self.http.certificate_names();
        if !names.is_empty() {
            security = security.with_http_names(names)?;
        }
        watch(&self.data, identity, &security, self.security.own_files())?;
        tracing::info!(
            "this cluster is secured; its secret has the fingerprint {}",
            security.fingerprint()
        );
        if security.is_gradual() {
            tracing::warn!(
                "unauthenticated clients are accepted until you run `posthaste security require`"
            );
        }
        Ok(Some(security))
    }

    fn own_names(&self, identity: &Identity) -> HostNames {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let listeners = self.http.sqs.iter().chain(&self.settings.metrics).cloned();
        let own = [host, identity.address.clone()].into_iter().chain(listeners);
        HostNames::new(own.chain(self.http.certificate_names()))
    }

    fn start_metrics_endpoint(&mut self) -> Result<(), Failure> {
        if let (None, Some(address)) = (&self.observer, &self.settings.metrics) {
            self.observer = Some(gateway::spawn_metrics(
                address,
                self.secured.clone(),
                self.host_names.clone(),
                self.lifecycle.clone(),
            )?);
        }
        Ok(())
    }

    /// Runs the node of this directory until `stop` completes.
    pub(super) async fn serve(
        mut self,
        directory: DataDirectory,
        stop: impl Future<Output = &'static str> + Send + 'static,
    ) -> Result<ExitCode, Failure> {
        directory.check_machine(&MachineName::Queues)?;
        let MemberAddresses { own, listed } = std::mem::take(&mut self.places);
        let directory = directory.with_addresses(own, listed);
        let security = self.load_security(directory.identity())?;
        let (mut config, MachinePorts { disk, claims, clock, seed, .. }) =
            directory.into_ports(Box::pin(std::future::pending()))?;
        let memory_bytes = self.memory.bytes();
        memory_bytes
            .into_iter()
            .for_each(|bytes| server::memory::shrink_buffers_to_fit(&mut config, bytes));
        self.settings.apply(&mut config)?;
        let threads = self.threads.for_cores(available_parallelism().map_or(1, usize::from));
        let input = self.stop_with_parent.then(stdin_closed);
        let parent_is_gone = async { Some(input?.await) };
        let _collecting =
            AbortOnDrop(tokio::spawn(super::allocator::release_free_memory_periodically()));
        let (_applying, given_up) = self.start_applying_definitions(&config.identity);
        let _editing = EditedSettings::find(&self.data, &config.identity, &self.settings)
            .map(|edited| AbortOnDrop(tokio::spawn(edited.apply())));
        let (fail, mut failure) = oneshot::channel();
        // Wait in a separate task, so that the node's loop does not poll the signals and standard input in every
        // iteration.
        let watching = tokio::spawn(async move {
            let reason = tokio::select! {
                biased;
                signal = stop => signal,
                Some(_) = parent_is_gone => "end of standard input",
                Ok(why) = given_up => {
                    let _ = fail.send(why);
                    "the definitions cannot be applied"
                }
            };
            tracing::info!("stopping: {reason}");
        });
        let shutdown =
            Box::pin(async { watching.await.expect("waiting for a signal cannot fail") });
        if let Some(security) = &security {
            // Cannot fail: this is the only writer.
            let _ = self.secured.set(security.clone());
        }
        let host_names = self.host_names.get_or_init(|| self.own_names(&config.identity)).clone();
        self.start_metrics_endpoint()?;
        let (window, observer) = (None, self.observer);
        let mut ports = Ports { disk, claims, clock, seed, shutdown, window, observer };
        if let Some(address) = &self.http.sqs {
            let mut http = gateway::Config::new(config.identity.clone(), security.clone());
            self.http.apply(&mut http);
            http.host_names = host_names;
            http.has_encrypted_disks = self.security.encrypted_disks.unwrap_or_default();
            http.memory_bytes = memory_bytes;
            http.threads = threads.max(1);
            http.lifecycle = self.lifecycle;
            // A fail-over may take two election rounds, each of up to twice the election timeout.
            http.failover_hold += 4 * Duration::from_micros(config.election_timeout.0);
            ports = gateway::spawn(address, http)?.attach(ports);
        }
        let mut options = self.time.options();
        options.http_url = self.http.advertised_url(&config.identity.address, security.is_some());
        options.security = security;
        options.is_insecure = self.security.insecure.unwrap_or_default();
        options.is_timeout_adaptive = Some(self.settings.election_timeout.is_none());
        options.memory_bytes = memory_bytes;
        options.threads = threads;
        options.level_hold = self.level_hold;
        if let Some(level) = self.level_hold {
            tracing::info!("holding the feature level at {level} or below");
        }
        let ended = server::spawn(config, ports, options).await;
        ended.unwrap_or_else(|failed| std::panic::resume_unwind(failed.into_panic()))?;
        tracing::info!("stopped");
        failure.try_recv().map_or(Ok(ExitCode::SUCCESS), |why| Err(why.into()))
    }

    /// Applies the definitions in a task, which sends its reason if it gives up.
    fn start_applying_definitions(
        &mut self,
        identity: &Identity,
    ) -> (impl Sized + use<>, oneshot::Receiver<String>) {
        let (give_up, given_up) = oneshot::channel();
        let task = self.definitions.take().map(|file| {
            let applied = file.apply(self.data.clone(), identity.clone(), self.lifecycle.clone());
            AbortOnDrop(tokio::spawn(async move {
                if let Err(why) = applied.await {
                    // Fails only if the node is stopping already.
                    let _ = give_up.send(why);
                }
            }))
        });
        (task, given_up)
    }
}

/// Resolves when standard input ends: a parent that dies in any way closes it.
fn stdin_closed() -> oneshot::Receiver<()> {
    let (ended, end) = oneshot::channel();
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        let _ = ended.send(());
    });
    end
}
