//! The actions on queues themselves. All read linearizably and use no cache.

use super::attributes::{self, REDRIVE_ALLOW_POLICY, REDRIVE_POLICY};
use crate::aws::call::Call;
use crate::aws::error::{Error, Kind, Result};
use crate::aws::input::Value;
use crate::aws::invocation::{
    change_outcome, earlier_result_or, update_outcome, with_retry_deduplication,
};
use crate::aws::names::{
    AWS_ACCOUNT_ID, SQS_NAME_BYTES_MAX, is_valid_sqs_name, queue_name_from_url_or_arn,
};
use crate::aws::output::Output;
use crate::aws::{permissions, tags};
use crate::fence;
use client::{Precondition, QueueSettings, ReadFrom};
use engine::limits;
use queues::QueueInfo;

const RESULTS_MAX: u32 = 1_000;

/// Handles `CreateQueue`. It is idempotent, so an SDK's retry gets the queue's URL and changes nothing.
pub(super) async fn create<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let name = call.input.text("QueueName")?.ok_or_else(|| Error::missing("QueueName"))?;
    let known = loop {
        // A dead letter recreates a deleted FIFO queue with no settings but its type. This call gives it the others.
        let is_recreated = match call.find(name).await? {
            Some(known)
                if known.description.revision != 0 || !known.description.settings.grouped =>
            {
                break known;
            }
            known => known.is_some(),
        };
        let mut settings = attributes::initial_settings(call)?;
        check_name(name, settings.grouped)?;
        check_dead_letter_queue(call, name, &settings).await?;
        tags::add(call, &mut settings.tags)?;
        let queue = with_retry_deduplication(call, fence::fenced_queue(call.caller, name).await?);
        let created = match is_recreated {
            true => queue.provided(Precondition::Revision(0)).set(settings).await,
            false => queue.create(settings).await,
        };
        match change_outcome(call, created) {
            Err(error) if call.should_retry(&error) => {}
            created => return created.map(|_| url_output(call, name)),
        }
    };
    let difference = match attributes::first_conflicting_attribute(call, &known.description)? {
        Some(attribute) => format!("a different value for attribute {attribute}"),
        None if !tags::are_present(call, &known.description.settings.tags)? => {
            "different tags".to_owned()
        }
        None => return Ok(url_output(call, name)),
    };
    // Validate the attributes, so that an invalid one is not reported as a conflict with the existing queue.
    attributes::set(call, &mut known.description.settings.clone())
        .or_else(|_| attributes::initial_settings(call).map(drop))?;
    let refusal = Kind::QueueNameExists
        .with_message(format!("A queue already exists with the same name and {difference}"));
    ignore_refusal_if_already_applied(call, name, refusal).await.map(|()| url_output(call, name))
}

fn check_name(name: &str, is_fifo: bool) -> Result<()> {
    let stem = if is_fifo { name.strip_suffix(".fifo") } else { Some(name) };
    if name.len() <= SQS_NAME_BYTES_MAX && stem.is_some_and(is_valid_sqs_name) {
        return Ok(());
    }
    let rule = "Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 in length. Must end in \
                .fifo if, and only if, the attribute FifoQueue is true.";
    Err(Error::invalid_parameter_value("QueueName", name, rule))
}

/// Checks the target of the request's redrive policy, if it has one.
async fn check_dead_letter_queue(
    call: &Call<'_>,
    source: &str,
    settings: &QueueSettings,
) -> Result<()> {
    let policy = call.input.member("Attributes").text(REDRIVE_POLICY)?;
    let Some((policy, target)) = policy.zip(settings.retention.dead_letter.as_ref()) else {
        return Ok(());
    };
    let checked = match call.find(target).await? {
        Some(target) => check_redrive_target(source, settings, &target.description.settings),
        None => Err("Dead letter target does not exist."),
    };
    checked.map_err(|reason| Error::invalid_parameter_value(REDRIVE_POLICY, policy, reason))
}

/// Checks that the queue `source` may name a queue with the settings `target` in its redrive policy.
pub fn check_redrive_target(
    source: &str,
    settings: &QueueSettings,
    target: &QueueSettings,
) -> std::result::Result<(), &'static str> {
    if target.grouped != settings.grouped {
        return Err("Dead-letter queue must be same type of queue as the source.");
    }
    if !allows_source(target, source) {
        return Err("The RedriveAllowPolicy of the dead-letter queue does not allow this source.");
    }
    Ok(())
}

/// Whether the queue `source` may name a queue with these settings as its dead-letter queue.
fn allows_source(target: &QueueSettings, source: &str) -> bool {
    let policy = target
        .attributes
        .get(REDRIVE_ALLOW_POLICY)
        .and_then(|it| Value::from_json(it.as_bytes()).ok());
    let Some(policy) = policy else { return true };
    match policy.text("redrivePermission") {
        Ok(Some("denyAll")) => false,
        Ok(Some("byQueue")) => policy.text_list("sourceQueueArns").is_ok_and(|arns| {
            arns.iter().any(|arn| queue_name_from_url_or_arn(arn, ':') == source)
        }),
        _ => true,
    }
}

pub(super) async fn url<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let name = call.input.required("QueueName")?;
    if !matches!(call.input.text("QueueOwnerAWSAccountId")?, None | Some("" | AWS_ACCOUNT_ID)) {
        return Err(Error::queue_not_found().in_other_account());
    }
    call.find(name).await?.map(|_| url_output(call, name)).ok_or_else(Error::queue_not_found)
}

fn url_output<'a>(call: &Call<'a>, name: &str) -> Output<'a> {
    let mut output = call.output();
    output.text("QueueUrl", &call.url(name));
    output
}

pub(super) async fn delete<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let delete = async |queue| with_retry_deduplication(call, queue).delete().await;
    change_outcome(call, fence::run_fenced_change(call.caller, &call.queue_name()?, delete).await)?;
    Ok(call.empty_output())
}

pub(super) async fn purge<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let queue = with_retry_deduplication(
        call,
        fence::fenced_queue(call.caller, &call.queue_name()?).await?,
    );
    change_outcome(call, queue.provided(Precondition::Exists).purge().await)?;
    Ok(call.empty_output())
}

pub(super) async fn attributes<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let (known, names) =
        (call.read_queue_linearizably().await?, call.input.text_list("AttributeNames")?);
    let mut output = call.output();
    output.attributes(attributes::read(call, &known.description, &names)?);
    Ok(output)
}

/// Changes the settings by compare-and-swap, so that concurrent changes through any nodes all take effect.
pub(super) async fn update<'a>(
    call: &Call<'a>,
    change: fn(&Call<'_>, &mut QueueSettings) -> Result<()>,
) -> Result<Output<'a>> {
    if let Err(refusal) = call.retry_on_conflict(async || try_update(call, change).await).await {
        ignore_refusal_if_already_applied(call, &call.queue_name()?, refusal).await?;
    }
    Ok(call.empty_output())
}

async fn try_update(
    call: &Call<'_>,
    change: fn(&Call<'_>, &mut QueueSettings) -> Result<()>,
) -> Result<()> {
    let queue = with_retry_deduplication(
        call,
        fence::fenced_queue(call.caller, &call.queue_name()?).await?,
    );
    let known = call.read_queue_linearizably().await?;
    let mut settings = known.description.settings.clone();
    change(call, &mut settings)?;
    check_dead_letter_queue(call, queue.name(), &settings).await?;
    let is_so_already = settings == known.description.settings;
    let queue = queue.provided(Precondition::Revision(known.description.revision));
    update_outcome(call, queue.update(|it| it.clone_from(&settings)).await.map(drop), is_so_already)
}

async fn ignore_refusal_if_already_applied(
    call: &Call<'_>,
    queue: &str,
    refusal: Error,
) -> Result<()> {
    let queue = with_retry_deduplication(call, call.caller.client.queue(queue));
    let probe = async |never| queue.provided(never).set(QueueSettings::default()).await;
    earlier_result_or(call, refusal, probe).await.map(drop)
}

/// Makes copies wait for the `DelaySeconds` of a queue that got this attribute before level 8.
pub(crate) async fn apply_delay_to_copies(call: &Call<'_>, name: &str) -> Result<()> {
    let Some(known) = call.find(name).await? else { return Ok(()) };
    let mut settings = known.description.settings.clone();
    if settings.copy_delay_millis > 0 || attributes::delay_millis(&settings) == 0 {
        return Ok(());
    }
    settings.copy_delay_millis = attributes::delay_millis(&settings);
    match call.queue_at_revision(&known.description).set(settings).await.map_err(Error::from) {
        Err(error) if error.kind == Kind::QueueDoesNotExist => Ok(()),
        set => set,
    }
}

pub(super) fn add_permission(call: &Call<'_>, settings: &mut QueueSettings) -> Result<()> {
    permissions::add(call, "SQS", &call.queue_arn(&call.queue_name()?), &mut settings.attributes)
}

pub(super) async fn tags<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let (known, mut output) = (call.read_queue_linearizably().await?, call.output());
    let tags = known.description.settings.tags.iter().map(|(key, value)| (&**key, &**value));
    output.map(["Tags", "Tag", "Key"], tags, Output::string);
    Ok(output)
}

pub(super) async fn list<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let prefix = call.input.text("QueueNamePrefix")?.unwrap_or_default();
    list_queues_page(call, "QueueUrls", prefix, &|_| true).await
}

pub(super) async fn list_sources<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let target = Some(call.read_queue_linearizably().await?.description.info.name.clone());
    list_queues_page(call, "queueUrls", "", &|queue| queue.retention.dead_letter == target).await
}

/// A page of the wanted queues whose names begin with `prefix`. Its continuation token holds the last name.
async fn list_queues_page<'a>(
    call: &Call<'a>,
    member: &str,
    prefix: &str,
    is_wanted: &dyn Fn(&QueueInfo) -> bool,
) -> Result<Output<'a>> {
    let max = call.input.number("MaxResults", 1..=RESULTS_MAX)?.unwrap_or(RESULTS_MAX) as usize;
    let seal = call.token_codec(call.action);
    let mut after = match call.input.text("NextToken")? {
        None | Some("") => name_just_before(prefix),
        Some(token) => Some(seal.decode_token(token).ok_or_else(|| {
            Error::invalid_parameter_value(
                "NextToken",
                token,
                "Must be a token from an earlier response.",
            )
        })?),
    };
    let _memory = call.caller.admit_listing().await?;
    let (reader, mut names) = (call.caller.client.reader(ReadFrom::Leader), Vec::new());
    while names.len() <= max {
        let queues = reader.list_page(after).await?.value;
        after = queues.last().map(|queue| queue.name.clone());
        let wanted = queues.into_iter().filter(|it| it.name.starts_with(prefix) && is_wanted(it));
        names.extend(wanted.map(|queue| queue.name));
        if after.as_deref().is_none_or(|last| last > prefix && !last.starts_with(prefix)) {
            break;
        }
    }
    let mut output = call.output();
    let urls = names.iter().take(max).map(|name| call.url(name));
    output.list([member, "QueueUrl"], urls, |output, url| output.string(&url));
    if names.len() > max {
        output.text("NextToken", &seal.encode_token(names.swap_remove(max - 1)));
    }
    Ok(output)
}

/// A name that sorts just before `prefix`, after which a listing of that prefix can start.
fn name_just_before(prefix: &str) -> Option<String> {
    let mut name = prefix.to_owned();
    let previous = (' '..name.pop()?).next_back()?;
    name.extend([previous, char::MAX]);
    (name.len() <= limits::NAME_BYTES_MAX).then_some(name)
}
