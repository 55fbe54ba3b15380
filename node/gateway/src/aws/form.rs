//! Reads requests of the Query protocol, which flattens lists and maps into names like `Attribute.1.Name` in
//! SQS, and `Attributes.entry.1.key` in SNS. Both get the shape and the names of the JSON protocol of SQS.

use super::Service;
use super::error::{Error, Result};
use super::input::{Member, NAMES_AND_VALUES_MAX, Value};
use percent_encoding::percent_decode;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The maximum nesting depth of a parameter name. The deepest valid name is
/// `PublishBatchRequestEntries.member.1.MessageAttributes.entry.1.Value.DataType`.
const DEPTH_MAX: usize = 8;

/// A tree of parameters, keyed by the dot-separated parts of their names.
#[derive(Default)]
struct ParameterTree<'a> {
    value: Option<Cow<'a, str>>,
    children: BTreeMap<String, ParameterTree<'a>>,
}

/// Reads the parameters of all these forms.
pub(crate) fn parse<'a>(service: Service, forms: &[&'a [u8]]) -> Result<Value<'a>> {
    let (mut root, mut nodes) = (ParameterTree::default(), 0);
    for form in forms {
        // The form parser would replace invalid UTF-8, and so change a message.
        percent_decode(form).decode_utf8().map_err(Error::malformed)?;
        for (name, value) in form_urlencoded::parse(form) {
            let (mut tree, before) = (&mut root, nodes);
            for part in name.splitn(DEPTH_MAX, '.') {
                tree = tree.children.entry(part.to_owned()).or_insert_with(|| {
                    nodes += 1;
                    ParameterTree::default()
                });
            }
            // A repeated name adds no tree node but counts towards the limit, which bounds the parsing work.
            nodes = nodes.max(before + 1);
            if nodes > NAMES_AND_VALUES_MAX {
                return Err(Error::malformed(format_args!(
                    "more than {NAMES_AND_VALUES_MAX} parameter names"
                )));
            }
            tree.value = Some(value);
        }
    }
    Ok(root.into_value(service))
}

impl<'a> ParameterTree<'a> {
    fn into_value(self, service: Service) -> Value<'a> {
        let members = self.children.into_iter().map(|(name, tree)| match service {
            Service::Sqs | Service::Sts => tree.into_sqs_member(name),
            Service::Sns => tree.into_sns_member(name),
        });
        self.value.map_or_else(|| Value::Map(members.collect()), Value::Text)
    }

    fn into_sns_member(self, name: String) -> Member<'a> {
        let list = |tree: Self| tree.below("member").into_list(Service::Sns);
        let map = |tree: Self, wrapper, names| tree.below(wrapper).into_map(Service::Sns, names);
        match name.as_str() {
            "Attributes" => (name.into(), map(self, "entry", ["key", "value"])),
            "MessageAttributes" => (name.into(), map(self, "entry", ["Name", "Value"])),
            "Tags" => (name.into(), map(self, "member", ["Key", "Value"])),
            "TagKeys" => (name.into(), list(self)),
            "AWSAccountId" => ("AWSAccountIds".into(), list(self)),
            "ActionName" => ("Actions".into(), list(self)),
            "PublishBatchRequestEntries" => ("Entries".into(), list(self)),
            _ => (name.into(), self.into_value(Service::Sns)),
        }
    }

    /// The items of a list or map of SNS. Without their wrapper they are read as those of SQS, so that none is lost.
    fn below(mut self, wrapper: &str) -> Self {
        self.children.remove(wrapper).unwrap_or(self)
    }

    fn into_sqs_member(self, name: String) -> Member<'a> {
        let service = Service::Sqs;
        // SDKs write an empty list as an empty value, under its singular or its plural name.
        let is_empty = self.value.as_deref() == Some("");
        match name.as_str() {
            "Attribute" | "MessageAttribute" | "MessageSystemAttribute" => {
                ((name + "s").into(), self.into_map(service, ["Name", "Value"]))
            }
            "Tag" | "Tags" => ("Tags".into(), self.into_map(service, ["Key", "Value"])),
            "AttributeName"
            | "MessageAttributeName"
            | "MessageSystemAttributeName"
            | "TagKey"
            | "AWSAccountId"
            | "StringListValue"
            | "BinaryListValue" => ((name + "s").into(), self.into_list(service)),
            "ActionName" => ("Actions".into(), self.into_list(service)),
            entry if entry.ends_with("BatchRequestEntry") => {
                ("Entries".into(), self.into_list(service))
            }
            plural if is_empty && plural.ends_with('s') => (name.into(), Value::Null),
            _ => (name.into(), self.into_value(service)),
        }
    }

    /// A list's items, sorted by the index in their parameter names. A single item may have no index.
    fn into_items(self) -> Vec<Self> {
        let is_numbered = self.children.keys().all(|key| key.parse::<u32>().is_ok());
        if !is_numbered || self.value.as_ref().is_some_and(|value| !value.is_empty()) {
            return vec![self];
        }
        let mut items = Vec::from_iter(self.children);
        items.sort_unstable_by_key(|(number, _)| number.parse::<u32>().ok());
        items.into_iter().map(|(_, item)| item).collect()
    }

    fn into_list(self, service: Service) -> Value<'a> {
        Value::List(self.into_items().into_iter().map(|it| it.into_value(service)).collect())
    }

    fn into_map(self, service: Service, [key, value]: [&str; 2]) -> Value<'a> {
        let member = |mut item: Self| {
            let name = item.children.remove(key).and_then(|name| name.value).unwrap_or_default();
            (name, item.children.remove(value).map_or(Value::Null, |it| it.into_value(service)))
        };
        Value::Map(self.into_items().into_iter().map(member).collect())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    #[test]
    fn a_form_reads_like_its_json() {
        for (form, json) in [
            ("TagKey.10=c&TagKey.2=b+%2B&TagKey.1=a", r#"{"TagKeys":["a","b +","c"]}"#),
            ("AttributeName=All", r#"{"AttributeNames":["All"]}"#),
            ("Attribute.Name=a&Attribute.Value=1", r#"{"Attributes":{"a":1}}"#),
            ("Entries=&TagKey=", r#"{"Entries":null,"TagKeys":[]}"#),
        ] {
            let json = Value::from_json(json.as_bytes()).unwrap();
            assert_eq!(parse(Service::Sqs, &[form.as_bytes()]).unwrap(), json);
        }
    }

    #[test]
    fn a_form_of_sns_reads_like_the_json_of_sqs() {
        let deepest = "PublishBatchRequestEntries.member.1.MessageAttributes.entry.1";
        for (form, json) in [
            ("AttributeName=a&AttributeValue=", r#"{"AttributeName":"a","AttributeValue":""}"#),
            ("Attributes.entry.1.key=a&Attributes.entry.1.value=1", r#"{"Attributes":{"a":1}}"#),
            ("Tags.member.1.Key=a&Tags.member.1.Value=", r#"{"Tags":{"a":""}}"#),
            ("ActionName.member.1=a&Attributes=", r#"{"Actions":["a"],"Attributes":{}}"#),
            (
                &format!("{deepest}.Name=a&{deepest}.Value.DataType=String"),
                r#"{"Entries":[{"MessageAttributes":{"a":{"DataType":"String"}}}]}"#,
            ),
        ] {
            let json = Value::from_json(json.as_bytes()).unwrap();
            assert_eq!(parse(Service::Sns, &[form.as_bytes()]).unwrap(), json);
        }
    }

    #[test]
    fn a_tree_is_bounded_in_size_and_depth() {
        assert!(
            parse(Service::Sqs, &["a=1&".repeat(NAMES_AND_VALUES_MAX + 1).as_bytes()]).is_err()
        );
        assert!(parse(Service::Sqs, &["a.".repeat(1 << 20).as_bytes()]).is_ok());
        let list = |count| format!(r#"{{"a":[{}0]}}"#, "0,".repeat(count));
        assert!(Value::from_json(list(NAMES_AND_VALUES_MAX / 2).as_bytes()).is_ok());
        assert!(Value::from_json(list(NAMES_AND_VALUES_MAX).as_bytes()).is_err());
    }
}
