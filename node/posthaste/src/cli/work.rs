//! `posthaste work`.

use super::output::Printer;
use super::{GlobalArgs, Outcome};
use clap::Args;

#[derive(Args, Debug)]
pub(super) struct WorkArgs {}

pub(super) async fn work(_: &GlobalArgs, _: WorkArgs, _: Printer) -> Outcome {
    unimplemented!()
}
