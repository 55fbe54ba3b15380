//! Filter policies of SNS, which publishers evaluate. See docs/guide/sns.md#filter-policies.
//!
//! A message is read once for all policies of its topic, and each rule is a look-up among sorted values. So the work is
//! about the size of the message plus that of the policies. Only a wildcard pattern may read all values of its key.
//!
//! Next: `parse` for the grammar, `fields` for what is read of a message, `rule` for the comparisons.

pub(crate) mod cache;
mod fields;
mod json;
mod parse;
mod rule;
mod scalar_set;
#[cfg(test)]
mod tests;
mod wildcard;

pub use cache::PolicyCache;
pub use json::without_byte_order_mark;

use fields::Fields;
use queues::{BadValue, Filter, FilterScope, Message};
use rule::Rule;

/// The type of the attribute `color`, unless it is `String`, stands in the header of this prefix and `color`.
pub const ATTRIBUTE_TYPE_PREFIX: &str = "sqs:type:";
/// The header with a topic's ARN, which marks a message as published through SNS.
pub const TOPIC_ARN_HEADER: &str = "sns:topic-arn";

/// The longest key, with the keys of the objects around it.
const PATH_BYTES_MAX: usize = 1_024;

/// A parsed filter policy.
#[derive(Debug)]
pub struct Policy {
    scope: FilterScope,
    root: Clause,
}

#[derive(Debug)]
enum Clause {
    All(Box<[Clause]>),
    Any(Box<[Clause]>),
    /// One of the rules holds for the values at this path, whose keys are joined by dots.
    Key(String, Box<[Rule]>),
}

impl Policy {
    /// Parses a policy, and checks it against the limits of SNS.
    ///
    /// # Errors
    /// The first key or rule that is wrong.
    pub fn parse(filter: &Filter) -> Result<Self, BadValue> {
        Ok(Self { scope: filter.scope, root: parse::policy(filter)? })
    }

    /// Whether the message passes this policy.
    #[must_use]
    pub fn matches(&self, message: &Message) -> bool {
        Self::match_each([self].into_iter(), message).all(|passes| passes)
    }

    /// For each of these policies, whether the message passes it.
    pub fn match_each<'a>(
        policies: impl Iterator<Item = &'a Self> + Clone,
        message: &Message,
    ) -> impl Iterator<Item = bool> {
        Self::evaluate(policies, message).0
    }

    /// Like [`match_each`](Self::match_each), and also whether a policy needs the body and cannot read it.
    fn evaluate<'a>(
        policies: impl Iterator<Item = &'a Self> + Clone,
        message: &Message,
    ) -> (impl Iterator<Item = bool>, bool) {
        let (mut of_attributes, mut of_body) = (Vec::new(), Vec::new());
        for policy in policies.clone() {
            policy.root.add_paths(if policy.reads_body() {
                &mut of_body
            } else {
                &mut of_attributes
            });
        }
        let attributes = Fields::of_attributes(of_attributes, &message.headers);
        let body = Fields::of_body(of_body, &message.body);
        let is_unreadable = body.is_none() && policies.clone().any(Self::reads_body);
        let passes = policies.map(move |policy| {
            let fields = if policy.reads_body() { &body } else { &attributes };
            fields.as_ref().is_some_and(|fields| policy.root.holds(fields))
        });
        (passes, is_unreadable)
    }

    /// About the memory that this policy takes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.root.memory_bytes()
    }

    pub(crate) fn reads_body(&self) -> bool {
        self.scope == FilterScope::Body
    }
}

impl Clause {
    fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::All(clauses) | Self::Any(clauses) => {
                    clauses.iter().map(Self::memory_bytes).sum()
                }
                Self::Key(path, rules) => {
                    path.len() + rules.iter().map(Rule::memory_bytes).sum::<usize>()
                }
            }
    }

    fn sum_over_rules(&self, measure: fn(&Rule) -> usize) -> usize {
        match self {
            Self::All(clauses) | Self::Any(clauses) => {
                clauses.iter().map(|it| it.sum_over_rules(measure)).sum()
            }
            Self::Key(_, rules) => rules.iter().map(measure).sum(),
        }
    }

    fn add_paths<'a>(&'a self, paths: &mut Vec<&'a str>) {
        match self {
            Self::All(clauses) | Self::Any(clauses) => {
                clauses.iter().for_each(|clause| clause.add_paths(paths));
            }
            Self::Key(path, _) => paths.push(path),
        }
    }

    fn holds(&self, fields: &Fields<'_>) -> bool {
        match self {
            Self::All(clauses) => clauses.iter().all(|clause| clause.holds(fields)),
            Self::Any(clauses) => clauses.iter().any(|clause| clause.holds(fields)),
            Self::Key(path, rules) => rules.iter().any(|rule| rule.holds(fields.at(path))),
        }
    }
}
