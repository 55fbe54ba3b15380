//! `posthaste apply` and `export`.

use super::output::Printer;
use super::{GlobalArgs, Outcome};
use clap::Args;

#[derive(Args, Debug)]
pub(super) struct ApplyArgs {}

pub(super) async fn apply(_: &GlobalArgs, _: ApplyArgs, _: Printer) -> Outcome {
    unimplemented!()
}

#[derive(Args, Debug)]
pub(super) struct ExportArgs {}

pub(super) async fn export(_: &GlobalArgs, _: ExportArgs, _: Printer) -> Outcome {
    unimplemented!()
}
