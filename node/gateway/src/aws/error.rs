//! Errors with Amazon's exact names, codes and messages, because clients match on them.

use super::Service;
use super::names::AWS_ACCOUNT_ID;
use crate::exchange::{Rejection, truncate_middle};
use client::{CallError, QueueError, Refusal, Rejected};
use hyper::StatusCode;
use std::fmt::Display;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Each variant is spelled as its name in the JSON protocol of SQS, or as its code if only SNS has it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    AccessDeniedException,
    BatchEntryIdsNotDistinct,
    BatchRequestTooLong,
    /// The settings of a queue or topic have changed. The action is retried, and returns this error only if they keep changing.
    ConcurrentModification,
    EmptyBatchRequest,
    FilterPolicyLimitExceeded,
    InvalidAttributeName,
    InvalidAttributeValue,
    InvalidBatchEntryId,
    InvalidMessageContents,
    InvalidParameterValueException,
    InvalidSignatureException,
    MissingAction,
    MissingAuthenticationTokenException,
    MissingRequiredParameterException,
    NotFound,
    ParameterValueInvalid,
    QueueDoesNotExist,
    QueueNameExists,
    ReceiptHandleIsInvalid,
    RequestEntityTooLarge,
    RequestExpired,
    ResourceNotFoundException,
    SerializationException,
    ServiceUnavailable,
    SubscriptionLimitExceeded,
    TagLimitExceeded,
    TooManyEntriesInBatchRequest,
    UnknownOperationException,
    UnrecognizedClientException,
    UnsupportedOperation,
}

impl Kind {
    /// The error code in the Query protocol, if this error is common to all AWS services.
    fn common_code(self) -> Option<&'static str> {
        Some(match self {
            Self::AccessDeniedException => "AccessDenied",
            Self::InvalidParameterValueException => "InvalidParameterValue",
            Self::InvalidSignatureException => "SignatureDoesNotMatch",
            Self::MissingAction => "MissingAction",
            Self::MissingAuthenticationTokenException => "MissingAuthenticationToken",
            Self::MissingRequiredParameterException => "MissingParameter",
            Self::SerializationException => "MalformedInput",
            Self::UnknownOperationException => "InvalidAction",
            Self::UnrecognizedClientException => "InvalidClientTokenId",
            _ => return None,
        })
    }

    /// The error code of SNS, if it is not the variant's name.
    fn sns_code(self) -> Option<&'static str> {
        match self {
            Self::AccessDeniedException => Some("AuthorizationError"),
            Self::InvalidParameterValueException | Self::MissingRequiredParameterException => {
                Some("InvalidParameter")
            }
            Self::ResourceNotFoundException => Some("ResourceNotFound"),
            _ => self.common_code(),
        }
    }

    /// The `__type` of the JSON protocol.
    pub(crate) fn name(self) -> String {
        match self.common_code() {
            Some(_) => format!("com.amazon.coral.service#{self:?}"),
            None => format!("com.amazonaws.sqs#{self:?}"),
        }
    }

    /// The error code in the Query protocol; JSON clients get it too.
    pub(crate) fn code(self, service: Service) -> String {
        match self {
            _ if service == Service::Sns => {
                self.sns_code().map_or_else(|| format!("{self:?}"), str::to_owned)
            }
            Self::QueueDoesNotExist => "AWS.SimpleQueueService.NonExistentQueue".to_owned(),
            Self::QueueNameExists => "QueueAlreadyExists".to_owned(),
            Self::BatchEntryIdsNotDistinct
            | Self::BatchRequestTooLong
            | Self::EmptyBatchRequest
            | Self::InvalidBatchEntryId
            | Self::TooManyEntriesInBatchRequest
            | Self::UnsupportedOperation => format!("AWS.SimpleQueueService.{self:?}"),
            _ => self.common_code().map_or_else(|| format!("{self:?}"), str::to_owned),
        }
    }

    pub(crate) fn status(self) -> StatusCode {
        match self {
            Self::AccessDeniedException
            | Self::FilterPolicyLimitExceeded
            | Self::InvalidSignatureException
            | Self::MissingAuthenticationTokenException
            | Self::SubscriptionLimitExceeded
            | Self::UnrecognizedClientException => StatusCode::FORBIDDEN,
            Self::NotFound | Self::ReceiptHandleIsInvalid | Self::ResourceNotFoundException => {
                StatusCode::NOT_FOUND
            }
            Self::RequestEntityTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::ConcurrentModification | Self::ServiceUnavailable => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            _ => StatusCode::BAD_REQUEST,
        }
    }

    pub(crate) fn with_message(self, message: impl Into<String>) -> Error {
        Error { kind: self, message: truncate_middle(message.into()) }
    }
}

/// Why an action, or an entry of a batch, failed.
#[derive(Clone, Debug)]
pub struct Error {
    pub(crate) kind: Kind,
    pub message: String,
}

impl Error {
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Kind::InvalidParameterValueException.with_message(message)
    }

    pub(crate) fn invalid_parameter_value(parameter: &str, value: &str, reason: &str) -> Self {
        Self::invalid(format!(
            "Value {value:.256} for parameter {parameter} is invalid. Reason: {reason}"
        ))
    }

    /// A wrong parameter, in the words of SNS.
    pub(crate) fn invalid_parameter(what: impl Display) -> Self {
        Self::invalid(format!("Invalid parameter: {what}"))
    }

    pub(crate) fn missing(parameter: &str) -> Self {
        let message = format!("The request must contain the parameter {parameter}.");
        Kind::MissingRequiredParameterException.with_message(message)
    }

    pub(crate) fn batch_too_long(bytes: usize, bytes_max: usize) -> Self {
        Kind::BatchRequestTooLong.with_message(format!(
            "Batch requests cannot be longer than {bytes_max} bytes. You have sent {bytes} bytes."
        ))
    }

    pub(crate) fn malformed(reason: impl Display) -> Self {
        Kind::SerializationException.with_message(format!("The request cannot be read: {reason}."))
    }

    pub(crate) fn unsupported(message: impl Into<String>) -> Self {
        Kind::UnsupportedOperation.with_message(message)
    }

    pub(crate) fn unknown_action(action: &str) -> Self {
        let message = format!("The action {action:.256} is not valid for this endpoint.");
        Kind::UnknownOperationException.with_message(message)
    }

    pub(crate) fn queue_not_found() -> Self {
        Kind::QueueDoesNotExist.with_message("The specified queue does not exist.")
    }

    pub(crate) fn topic_not_found() -> Self {
        Kind::NotFound.with_message("Topic does not exist")
    }

    pub(crate) fn subscription_not_found() -> Self {
        Kind::NotFound.with_message("Subscription does not exist")
    }

    pub(crate) fn resource_not_found(parameter: &str) -> Self {
        Kind::ResourceNotFoundException.with_message(format!(
            "The resource that you specified for the {parameter} parameter doesn't exist."
        ))
    }

    /// Says that what was not found belongs to another account.
    pub(crate) fn in_other_account(self) -> Self {
        let message = self.message.trim_end_matches('.');
        self.kind
            .with_message(format!("{message}. This cluster has only the account {AWS_ACCOUNT_ID}."))
    }

    pub(crate) fn concurrent_modification() -> Self {
        Kind::ConcurrentModification.with_message("The settings keep changing. Try again.")
    }
}

impl From<Rejection> for Error {
    fn from(Rejection { status, reason, .. }: Rejection) -> Self {
        let kind = match status {
            StatusCode::BAD_REQUEST => Kind::SerializationException,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Kind::AccessDeniedException,
            StatusCode::PAYLOAD_TOO_LARGE => Kind::RequestEntityTooLarge,
            _ => Kind::ServiceUnavailable,
        };
        kind.with_message(reason)
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        match (error.denied(), &error) {
            (Some(reason), _) => Kind::AccessDeniedException.with_message(reason),
            (None, CallError::Rejected(Rejected::Invalid(why))) => Self::invalid(why.to_string()),
            // SDKs retry this, under the same invocation id.
            (None, _) => {
                Kind::ServiceUnavailable.with_message(format!("{error}; {}", error.remedy()))
            }
        }
    }
}

impl From<QueueError> for Error {
    fn from(error: QueueError) -> Self {
        match error {
            QueueError::Call(error) => error.into(),
            QueueError::Refused { refusal, .. } => match refusal {
                Refusal::NoQueue | Refusal::Reserved => Self::queue_not_found(),
                Refusal::Changed | Refusal::Exists => Self::concurrent_modification(),
                Refusal::NoDestination => Self::resource_not_found("DestinationArn"),
                Refusal::NoRedrive => Kind::ResourceNotFoundException
                    .with_message("Task does not exist. The task with this TaskHandle has ended."),
                Refusal::RedriveRunning => Self::invalid(
                    "There is already a task running. Only one active task is allowed for a source queue arn at a given time.",
                ),
                _ => Self::unsupported(error.to_string()),
            },
            QueueError::TopicRefused { refusal, .. } | QueueError::Aborted(refusal) => {
                match refusal {
                    Refusal::NoTopic => Self::topic_not_found(),
                    Refusal::NoSubscription => Self::subscription_not_found(),
                    Refusal::Changed | Refusal::Exists | Refusal::NeedsChoice => {
                        Self::concurrent_modification()
                    }
                    Refusal::Busy => Kind::ServiceUnavailable.with_message(error.to_string()),
                    Refusal::TooManyFilters { .. } => {
                        Kind::FilterPolicyLimitExceeded.with_message(error.to_string())
                    }
                    Refusal::TooManySubscriptions { .. } | Refusal::TooManySources { .. } => {
                        Kind::SubscriptionLimitExceeded.with_message(error.to_string())
                    }
                    _ => Self::invalid_parameter(error),
                }
            }
            // The same error as for a full disk: SDKs retry it after a pause.
            QueueError::Full(_) | QueueError::TooOld => {
                Kind::ServiceUnavailable.with_message(error.to_string())
            }
            _ => Self::invalid(error.to_string()),
        }
    }
}
