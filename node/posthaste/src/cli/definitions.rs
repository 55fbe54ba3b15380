//! `posthaste apply` and `export`. Next: `node::definitions`, which reads the file and plans the changes.

use super::failure::Failure;
use super::output::Printer;
use super::{CLOSE_TIMEOUT, GlobalArgs, Outcome};
use clap::Args;
use client::{CallError, Client, ErrorKind, Options};
use node::cli::error_json;
use node::definitions::{self, Change, Definitions, Error, PlanOptions, Problem};
use serde_json::json;
use std::fs::File;
use std::path::PathBuf;

#[derive(Args, Debug)]
pub(super) struct ApplyArgs {
    /// TOML file of definitions, or - for standard input; `export` prints an example
    file: PathBuf,
    /// Show the changes, and make none
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run, exit with 1 if the cluster differs from the file
    #[arg(long, requires = "dry_run")]
    exit_code: bool,
    /// Also delete the queues, topics, subscriptions, schedules and users that the file does not name
    #[arg(long)]
    prune: bool,
    /// Allow deleting a queue or topic that holds messages, ending a topic's retention or a replay, and a setting that drops messages
    #[arg(long)]
    delete_messages: bool,
    /// Declare that the disks of all nodes are encrypted, so that a secured cluster accepts the encryption attributes of SQS and SNS
    #[arg(long)]
    encrypted_disks: bool,
}

#[derive(Args, Debug)]
pub(super) struct ExportArgs {}

pub(super) async fn apply(shared: &GlobalArgs, args: ApplyArgs, printer: Printer) -> Outcome {
    let mut file = args.read(printer)?;
    file.set_encrypted_disks(args.encrypted_disks);
    let mut options = PlanOptions::default();
    (options.prune, options.delete_messages) = (args.prune, args.delete_messages);
    let client = shared.connect(Options::default()).await?;
    let outcome = match definitions::plan(&client, &file, options).await {
        Ok(plan) => args.perform(&client, &file, &plan.changes, printer).await,
        Err(Error::Problems(problems)) => Err(args.report(&problems, printer)),
        Err(error) => Err(failure_of(error)),
    };
    client.close(CLOSE_TIMEOUT).await;
    outcome
}

impl ApplyArgs {
    fn is_standard_input(&self) -> bool {
        self.file.as_os_str() == "-"
    }

    fn name(&self) -> String {
        match self.is_standard_input() {
            true => "standard input".to_owned(),
            false => self.file.display().to_string(),
        }
    }

    fn read(&self, printer: Printer) -> Result<Definitions, Failure> {
        let bytes = match self.is_standard_input() {
            true => definitions::read_bounded(std::io::stdin()),
            false => File::open(&self.file).and_then(definitions::read_bounded),
        };
        let bytes = bytes
            .map_err(|error| Failure::Input(format!("cannot read {}: {error}", self.name())))?;
        definitions::check_size(&bytes).map_err(|problem| self.report(&[problem], printer))?;
        Definitions::parse(&bytes).map_err(|problems| self.report(&problems, printer))
    }

    fn report(&self, problems: &[Problem], printer: Printer) -> Failure {
        let file = self.name();
        for problem in problems {
            let mut value = error_json(ErrorKind::InvalidArgument, &problem.message);
            (value["file"], value["line"]) = (json!(file), json!(problem.line));
            printer.print_error(&value, &problem.located_in(&file));
        }
        Failure::Refused(ErrorKind::InvalidArgument, "no changes were applied".to_owned())
    }

    async fn perform(
        &self,
        client: &Client,
        file: &Definitions,
        changes: &[Change],
        printer: Printer,
    ) -> Outcome {
        // A closed or full standard output does not stop the changes.
        let mut printed = Ok(());
        for (made, change) in changes.iter().enumerate() {
            if !self.dry_run {
                let performed = change.perform(client).await;
                if let Err(Error::Refused(..)) = performed {
                    let recorded =
                        definitions::record_applied_except(client, file, &changes[made..]).await;
                    warn_unless_recorded(recorded, printer);
                }
                performed.map_err(|error| self.stopped_at(changes, made, error))?;
            }
            printed =
                printed.and_then(|()| printer.print_result(&change.to_json(), &change.to_string()));
        }
        if !self.dry_run {
            warn_unless_recorded(definitions::record_applied(client, file).await, printer);
        }
        let summary = match (changes.len(), self.dry_run) {
            (0, _) => "nothing to change".to_owned(),
            (count, true) => format!("{} would be made", counted(count)),
            (count, false) => format!("{} made", counted(count)),
        };
        printed?;
        printer
            .print_result(&json!({"changes": changes.len(), "dry_run": self.dry_run}), &summary)?;
        match self.exit_code && !changes.is_empty() {
            true => Err(Failure::Refused(
                ErrorKind::FailedPrecondition,
                format!("the cluster differs from {}", self.name()),
            )),
            false => Ok(()),
        }
    }

    /// The failure of the change after the first `made`.
    fn stopped_at(&self, changes: &[Change], made: usize, error: Error) -> Failure {
        let (change, count) = (&changes[made], changes.len());
        let line = change.line().map(|line| format!(", line {line}")).unwrap_or_default();
        let fate = match error {
            Error::Call(CallError::Unknown(_)) => "may or may not have been applied",
            _ => "was not applied",
        };
        let what = format!(
            "{}{line}: cannot {}: {error}. This change {fate}; applied before it: {made} of {count}; not tried: {}. \
             Apply the file again to finish",
            self.name(),
            change.title(),
            count - made - 1,
        );
        match made {
            0 => Failure::Items {
                kind: error.kind(),
                what,
                exit_code: failure_of(error).exit_code(),
            },
            _ => Failure::InPart(what),
        }
    }
}

fn warn_unless_recorded(recorded: Result<(), Error>, printer: Printer) {
    printer.print_warnings(recorded.err().map(|error| {
        format!(
            "the cluster has not recorded this file, so a starting node may apply it again: {error}"
        )
    }));
}

fn counted(changes: usize) -> String {
    if changes == 1 { "1 change".to_owned() } else { format!("{changes} changes") }
}

fn failure_of(error: Error) -> Failure {
    match error {
        Error::Call(error) => Failure::Call(error),
        error => Failure::Refused(error.kind(), error.to_string()),
    }
}

pub(super) async fn export(shared: &GlobalArgs, _: ExportArgs, printer: Printer) -> Outcome {
    let client = shared.connect(Options::default()).await?;
    let export = definitions::export(&client).await;
    client.close(CLOSE_TIMEOUT).await;
    let export = export.map_err(failure_of)?;
    if export.lacks_users {
        let note = "users are left out: only an administrator sees them";
        printer.print_note(&json!({"note": note}), note);
    }
    let text = export.definitions.to_string();
    Ok(printer.print_result(&json!({"definitions": text}), text.trim_end())?)
}
