//! Filter policies of SNS, which publishers evaluate.

use engine::queue::{BadValue, Filter, Message};

/// A parsed filter policy.
#[derive(Debug)]
pub(crate) struct Policy;

impl Policy {
    pub(crate) fn parse(_filter: &Filter) -> Result<Self, BadValue> {
        Err(BadValue::new("the filter policy", "this build cannot evaluate one"))
    }

    pub(crate) fn matches(&self, _message: &Message) -> bool {
        false
    }
}
