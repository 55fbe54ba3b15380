//! `GetCallerIdentity` of the Security Token Service, with which Terraform and Dapr check their keys before they begin.

use super::call::Call;
use super::names::AWS_ACCOUNT_ID;
use super::output::Output;

pub(crate) const ACTION: &str = "GetCallerIdentity";

/// The caller's identity. Unauthenticated callers are reported as the AWS account itself, as in `SenderId`.
pub(crate) fn get_caller_identity<'a>(call: &Call<'a>) -> Output<'a> {
    let id = if call.caller.name.is_empty() { AWS_ACCOUNT_ID } else { &call.caller.name };
    let mut output = call.output();
    output.text("Arn", &caller_arn(call));
    output.text("UserId", id);
    output.text("Account", AWS_ACCOUNT_ID);
    output
}

pub(crate) fn caller_arn(call: &Call<'_>) -> String {
    match call.caller.name.as_str() {
        "" => format!("arn:aws:iam::{AWS_ACCOUNT_ID}:root"),
        name => format!("arn:aws:iam::{AWS_ACCOUNT_ID}:user/{name}"),
    }
}
