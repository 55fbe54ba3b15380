//! A call whose parameters may be invalid, its encodings, and the answer in one form for all protocols.
//!
//! Parameters are JSON. A map of SQS or SNS is a list of `Name` and `Value`, so that a name can be repeated.

use super::super::http::{Request, Response};
use super::super::sqs::{form_request, parse_xml_result};
use serde_json::{Map, Value};
use std::fmt;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Api {
    SqsJson,
    SqsQuery,
    /// The Query protocol with `Accept: application/json`.
    SqsQueryWithJson,
    Sns,
    Plain,
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) api: Api,
    /// In the plain API, the path.
    pub(super) action: String,
    pub(super) input: Value,
    pub(super) headers: Vec<(&'static str, String)>,
}

#[derive(Debug)]
pub(super) struct Answer {
    pub(super) response: Response,
    /// In the form of the JSON protocol. It is null after a refusal by SQS or SNS.
    pub(super) output: Value,
    /// The error code of a refusal; in the plain API, its status.
    pub(super) refusal: Option<String>,
    /// Whether an earlier attempt may have taken effect, or still may.
    pub(super) is_retry: bool,
}

impl Call {
    pub(super) fn new(api: Api, action: impl Into<String>, input: Value) -> Self {
        Self { api, action: action.into(), input, headers: Vec::new() }
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|it| it.0 == name).map(|it| &*it.1)
    }

    pub(super) fn is_batch(&self) -> bool {
        self.action.ends_with("Batch") || self.action.ends_with("/batch")
    }

    /// The entries of a batch, or else the call's own parameters.
    pub(super) fn entries(&self) -> &[Value] {
        match self.api {
            _ if !self.is_batch() => std::slice::from_ref(&self.input),
            Api::Plain => items(&self.input["messages"]),
            Api::SqsJson | Api::SqsQuery | Api::SqsQueryWithJson | Api::Sns => {
                items(&self.input["Entries"])
            }
        }
    }

    pub(super) fn request(&self) -> Request {
        let form = || {
            let mut pairs = vec![("Action".to_owned(), self.action.clone())];
            pairs.extend((self.api == Api::Sns).then(|| ("Version".into(), "2010-03-31".into())));
            self.flatten("", &self.input, &mut pairs);
            form_request(pairs)
        };
        let request = match self.api {
            Api::SqsJson => Request::new("POST", "/", json_text("", &self.input))
                .header("content-type", "application/x-amz-json-1.0")
                .header("x-amz-target", format!("AmazonSQS.{}", self.action)),
            Api::SqsQuery | Api::Sns => form(),
            Api::SqsQueryWithJson => form().header("accept", "application/json"),
            Api::Plain if self.is_batch() => {
                Request::new("POST", &self.action, self.input.to_string())
            }
            Api::Plain => self.request_with_query(),
        };
        self.headers.iter().fold(request, |request, (name, value)| request.header(name, value))
    }

    fn request_with_query(&self) -> Request {
        let mut query = form_urlencoded::Serializer::new(String::new());
        for (name, value) in members(&self.input).filter(|it| it.0 != "body") {
            let texts = match value {
                Value::Array(all) => Vec::from_iter(all.iter().map(|it| match it {
                    Value::Array(pair) => format!("{}={}", text(&pair[0]), text(&pair[1])),
                    one => text(one),
                })),
                one => vec![text(one)],
            };
            let name = if value.is_array() { singular(name) } else { name };
            query.extend_pairs(texts.iter().map(|it| (name, it)));
        }
        let body = self.input["body"].as_str().unwrap_or_default().to_owned();
        Request::new("POST", format!("{}?{}", self.action, query.finish()), body)
    }

    fn flatten(&self, key: &str, value: &Value, pairs: &mut Vec<(String, String)>) {
        match value {
            Value::Object(_) => {
                for (name, member) in members(value) {
                    let name = match (self.api == Api::Sns, name) {
                        _ if !member.is_array() => name.to_owned(),
                        (true, "Entries") => "PublishBatchRequestEntries.member".to_owned(),
                        (false, "Entries") => format!("{}RequestEntry", self.action),
                        (true, _) => format!("{name}.entry"),
                        (false, _) => singular(name).to_owned(),
                    };
                    self.flatten(format!("{key}.{name}").trim_start_matches('.'), member, pairs);
                }
            }
            Value::Array(all) => {
                for (item, at) in all.iter().zip(1..) {
                    self.flatten(&format!("{key}.{at}"), item, pairs);
                }
            }
            scalar => pairs.push((key.to_owned(), text(scalar))),
        }
    }

    pub(super) fn answer(&self, response: Response, is_retry: bool) -> Answer {
        let json = || serde_json::from_str::<Value>(&response.body).unwrap_or_default();
        let is_refused = response.status != 200;
        let output = match self.api {
            Api::Plain => json(),
            _ if is_refused => Value::Null,
            Api::SqsJson => json(),
            Api::SqsQuery | Api::Sns => parse_xml_result(&response.body).unwrap_or_default(),
            Api::SqsQueryWithJson => {
                let [outer, inner] = ["Response", "Result"].map(|it| self.action.clone() + it);
                with_maps(json()[outer][inner].take())
            }
        };
        let refusal = is_refused.then(|| match self.api {
            Api::Plain => response.status.to_string(),
            Api::SqsJson => text(&json()["__type"]),
            Api::SqsQueryWithJson => text(&json()["Error"]["Code"]),
            Api::SqsQuery | Api::Sns => {
                let code = response.body.split('<').find_map(|it| it.strip_prefix("Code>"));
                code.unwrap_or_default().to_owned()
            }
        });
        Answer { response, output, refusal, is_retry }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {} {} {:?}", self.api, self.action, self.input, self.headers)
    }
}

/// The items of a list. The XML of SNS wraps each in `member`.
pub(super) fn items(list: &Value) -> &[Value] {
    list.get("members").unwrap_or(list).as_array().map_or(&[], Vec::as_slice)
}

/// A scalar as a form has it.
pub(super) fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The members of an object that are not null.
pub(super) fn members(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let all = object.as_object().into_iter().flatten();
    all.filter(|it| !it.1.is_null()).map(|(name, value)| (&**name, value))
}

fn singular(name: &str) -> &str {
    name.strip_suffix('s').unwrap_or(name)
}

/// The request of the JSON protocol. `name` is that of the member whose value this is.
fn json_text(name: &str, value: &Value) -> String {
    let member =
        |name: &str, value: &Value| format!("{}:{}", Value::from(name), json_text(name, value));
    let (open, parts, close) = match value {
        Value::Array(all) if name.ends_with("Attributes") => {
            let pair = |it: &Value| member(&text(&it["Name"]), &it["Value"]);
            ("{", Vec::from_iter(all.iter().map(pair)), "}")
        }
        Value::Array(all) => ("[", all.iter().map(|it| json_text("", it)).collect(), "]"),
        Value::Object(_) => ("{", members(value).map(|it| member(it.0, it.1)).collect(), "}"),
        scalar => return scalar.to_string(),
    };
    format!("{open}{}{close}", parts.join(","))
}

/// Gives the JSON answer to a Query call the form of the JSON protocol.
fn with_maps(mut output: Value) -> Value {
    let Some(mut messages) = output.get_mut("messages").map(Value::take) else { return output };
    for message in messages.as_array_mut().into_iter().flatten() {
        for name in ["Attributes", "MessageAttributes"] {
            let pairs = items(&message[name]).iter();
            let map = Map::from_iter(pairs.map(|it| (text(&it["Name"]), it["Value"].clone())));
            message[name] = if map.is_empty() { Value::Null } else { map.into() };
        }
    }
    output["Messages"] = messages;
    output
}
