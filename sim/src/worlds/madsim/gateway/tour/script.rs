//! The scripts of the tour: chapters parted by empty lines, with one request in each line.
//!
//! ```text
//! PERMISSION METHOD TARGET [@HEADER=VALUE]... [BODY] => [until] STATUS | TEXT | !TEXT | $NAME PREFIX
//! ```
//!
//! `METHOD` may be `SQS` or `SNS`, and `TARGET` is then an action. `SCRAPE` is a `GET` at the metrics port. `PERMISSION`
//! is the one that the request needs, or `-`. The response has to contain each `TEXT` and no `!TEXT`, with `until` at
//! least after some attempts. `$NAME PREFIX` stores the value that follows `PREFIX`. `$N` is a name that no other run of
//! a chapter has, and `$USER` in a target is the caller.

use crate::worlds::madsim::gateway::http::{Request, Response};
use crate::worlds::madsim::gateway::sqs::form_request;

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
    headers: Vec<(&'static str, &'static str)>,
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
        let [permission, method, target, mut body] =
            [(); 4].map(|()| words.next().unwrap_or_default());
        let mut headers = Vec::new();
        while let Some(rest) = body.strip_prefix('@') {
            let header;
            (header, body) = rest.split_once(' ').unwrap_or((rest, ""));
            headers.push(header.split_once('=').expect(text));
        }
        let eventual = expected.strip_prefix("until ");
        Self {
            permission,
            method,
            target,
            headers,
            body,
            is_eventual: eventual.is_some(),
            expected: eventual.unwrap_or(expected),
        }
    }

    pub(super) fn request(&self, variables: &Variables, user: &str) -> Request {
        let target = variables.expand(self.target).replace("$USER", user);
        let body = variables.expand(self.body);
        let request = match self.method {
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
            "SCRAPE" => Request::new("GET", target, body),
            method => Request::new(method, target, body),
        };
        self.headers
            .iter()
            .fold(request, |it, (name, value)| it.header(name, variables.expand(value)))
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

    /// The lines for a route or an action.
    fn lines_for(method: &str, pattern: &str) -> Vec<Line> {
        let is_for = |line: &Line| {
            let path = line.target.split('?').next().unwrap_or_default();
            let parts = path.split('/').map(|it| Some(it).filter(|it| !it.starts_with('$')));
            line.method.eq_ignore_ascii_case(method)
                && parts.eq(pattern.split('/').map(|it| Some(it).filter(|it| !it.starts_with('{'))))
        };
        chapters().into_iter().flatten().filter(is_for).collect()
    }

    fn resolve<'a>(api: &'a Value, it: &'a Value) -> &'a Value {
        it["$ref"].as_str().map_or(it, |to| api.pointer(&to[1..]).expect(to))
    }

    #[test]
    fn every_route_and_parameter_is_in_a_script() {
        let api: Value = serde_json::from_str(&gateway_file("rest/openapi.json")).expect("JSON");
        let mut missing = Vec::new();
        for (path, item) in api["paths"].as_object().expect("paths") {
            for (method, route) in item.as_object().expect(path) {
                let mut lines = lines_for(method, path);
                if lines.is_empty() && method != "parameters" {
                    missing.push(format!("{method} {path}"));
                }
                lines.retain(|it| it.expected.starts_with('2'));
                for parameter in route["parameters"].as_array().into_iter().flatten() {
                    let parameter = resolve(&api, parameter);
                    let name = parameter["name"].as_str().expect(path).to_lowercase();
                    let uses = |line: &Line| {
                        let query =
                            line.target.split(['?', '&']).filter_map(|it| it.split_once('='));
                        query.chain(line.headers.iter().copied()).any(|it| it.0 == name)
                    };
                    if parameter["in"] != "path" && !lines.iter().any(uses) {
                        missing.push(format!("{method} {path} with {name}"));
                    }
                }
            }
        }
        assert!(missing.is_empty(), "add these to http.txt: {missing:#?}");
    }

    #[test]
    fn every_field_of_a_request_body_is_in_a_script() {
        let api: Value = serde_json::from_str(&gateway_file("rest/openapi.json")).expect("JSON");
        let bodies = String::from_iter(chapters().iter().flatten().map(|it| it.body));
        let paths = api["paths"].as_object().expect("paths").values();
        let routes = paths.filter_map(Value::as_object).flat_map(|it| it.values());
        let mut schemas =
            Vec::from_iter(routes.map(|it| {
                &resolve(&api, &it["requestBody"])["content"]["application/json"]["schema"]
            }));
        let (mut fields, mut missing) = (0, Vec::new());
        while let Some(schema) = schemas.pop().map(|it| resolve(&api, it)) {
            schemas.extend(schema.get("items"));
            let properties = schema["properties"].as_object().into_iter().flatten();
            for (name, field) in properties.filter(|it| it.1["readOnly"] != true) {
                fields += 1;
                schemas.push(field);
                missing.extend(Some(name).filter(|it| !bodies.contains(&format!("\"{it}\":"))));
            }
        }
        assert!(fields > 40 && missing.is_empty(), "add these to http.txt: {missing:?}");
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
            actions.iter().for_each(|it| {
                assert!(!lines_for(service, it).is_empty(), "add {it} to {service}.txt")
            });
        }
    }
}
