//! The scripts of the tour: chapters parted by empty lines, with one request in each line.
//!
//! ```text
//! PERMISSION METHOD TARGET [BODY] => [until] STATUS | TEXT | !TEXT | $NAME PREFIX
//! ```
//!
//! `METHOD` may be `SQS` or `SNS`, and `TARGET` is then an action. `PERMISSION` is the one that the request needs, or
//! `-`. The response has to contain each `TEXT` and no `!TEXT`, with `until` at least after some attempts. `$NAME PREFIX`
//! stores the value that follows `PREFIX`. `$N` is a name that no other run of a chapter has.

use crate::madsim::gateway::http::{Request, Response};
use crate::madsim::gateway::sqs::form_request;

const SCRIPTS: [&str; 3] =
    [include_str!("http.txt"), include_str!("sqs.txt"), include_str!("sns.txt")];

pub(super) fn chapters() -> Vec<Vec<Line>> {
    let all = SCRIPTS.into_iter().flat_map(|it| it.split("\n\n"));
    all.map(|it| it.lines().filter(|it| !it.starts_with('#')).map(Line::parse).collect()).collect()
}

pub(super) struct Line {
    pub(super) permission: &'static str,
    pub(super) method: &'static str,
    pub(super) target: &'static str,
    body: &'static str,
    pub(super) is_eventual: bool,
    expected: &'static str,
}

pub(super) struct Variables(pub(super) Vec<(&'static str, String)>);

impl Variables {
    fn expand(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
    }
}

impl Line {
    fn parse(text: &'static str) -> Self {
        let (request, expected) = text.split_once(" => ").expect(text);
        let mut words = request.splitn(4, ' ');
        let [permission, method, target, body] = [(); 4].map(|()| words.next().unwrap_or_default());
        let eventual = expected.strip_prefix("until ");
        Self {
            permission,
            method,
            target,
            body,
            is_eventual: eventual.is_some(),
            expected: eventual.unwrap_or(expected),
        }
    }

    pub(super) fn request(&self, variables: &Variables) -> Request {
        let (target, body) = (variables.expand(self.target), variables.expand(self.body));
        match self.method {
            "SQS" => Request::new("POST", "/", body)
                .header("content-type", "application/x-amz-json-1.0")
                .header("x-amz-target", format!("AmazonSQS.{target}")),
            "SNS" => {
                let pairs = body.split('&').filter_map(|it| it.split_once('='));
                let pairs = pairs.chain([("Action", &*target), ("Version", "2010-03-31")]);
                form_request(
                    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
                )
            }
            method => Request::new(method, target, body),
        }
    }

    /// The error is the first expectation that does not hold.
    pub(super) fn check(
        &self,
        Response { status, body, .. }: &Response,
        variables: &mut Variables,
    ) -> Result<(), String> {
        for (at, expected) in self.expected.split(" | ").enumerate() {
            let holds = match (expected.split_once(' '), expected.strip_prefix('!')) {
                _ if at == 0 => expected.parse() == Ok(*status),
                (Some((name, prefix)), _) if name.starts_with('$') => {
                    let value = body
                        .split_once(prefix)
                        .and_then(|it| it.1.split(['"', '<', ',', '}']).next());
                    value.inspect(|value| variables.0.push((name, (*value).to_owned()))).is_some()
                }
                (_, Some(absent)) => !body.contains(&variables.expand(absent)),
                (_, None) => body.contains(&variables.expand(expected)),
            };
            if !holds {
                return Err(variables.expand(expected));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    fn gateway_file(name: &str) -> String {
        std::fs::read_to_string(format!("../node/gateway/src/{name}")).expect(name)
    }

    fn is_toured(method: &str, pattern: &str) -> bool {
        chapters().iter().flatten().filter(|it| it.method.eq_ignore_ascii_case(method)).any(
            |line| {
                let path = line.target.split('?').next().unwrap_or_default();
                let parts = path.split('/').map(|it| Some(it).filter(|it| !it.starts_with('$')));
                parts.eq(pattern.split('/').map(|it| Some(it).filter(|it| !it.starts_with('{'))))
            },
        )
    }

    #[test]
    fn every_route_is_in_a_script() {
        let api: Value = serde_json::from_str(&gateway_file("rest/openapi.json")).expect("JSON");
        for (path, item) in api["paths"].as_object().expect("paths") {
            for method in item.as_object().expect(path).keys().filter(|it| *it != "parameters") {
                assert!(is_toured(method, path), "add {method} {path} to http.txt");
            }
        }
    }

    #[test]
    fn every_action_of_sqs_and_sns_is_in_a_script() {
        for service in ["sqs", "sns"] {
            let source = gateway_file(&format!("{service}/mod.rs"));
            let arms = source.lines().map(str::trim).filter(|it| it.starts_with(['"', '|']));
            let patterns = arms.filter_map(|it| it.split("=>").next()).flat_map(|it| it.split('|'));
            let actions = Vec::from_iter(
                patterns.filter_map(|it| it.trim().strip_prefix('"')?.strip_suffix('"')),
            );
            assert!(actions.len() > 15, "{actions:?}");
            actions
                .iter()
                .for_each(|it| assert!(is_toured(service, it), "add {it} to {service}.txt"));
        }
    }
}
