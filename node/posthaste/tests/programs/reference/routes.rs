//! Generates the reference page of HTTP routes from openapi.json.

use super::{source, table};
use serde_json::Value;

const METHODS: [&str; 5] = ["get", "put", "post", "patch", "delete"];

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The type of a schema, with links to named ones.
fn type_of(schema: &Value) -> String {
    if let Some((_, name)) = text(&schema["$ref"]).rsplit_once('/') {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    let all = |values: &Value, each: fn(&Value) -> String| {
        Some(values.as_array()?.iter().map(each).collect::<Vec<_>>().join(" or "))
    };
    let plain = match text(&schema["type"]) {
        "array" => format!("list of {}", type_of(&schema["items"])),
        "" => "bytes".to_owned(),
        other => other.to_owned(),
    };
    all(&schema["enum"], |it| format!("`{it}`"))
        .or_else(|| all(&schema["allOf"], type_of))
        .or_else(|| all(&schema["type"], |it| text(it).to_owned()))
        .unwrap_or(plain)
}

/// The type of a request's or a response's body, if it has one.
fn body_of(message: &Value) -> Option<String> {
    Some(type_of(&message["content"].as_object()?.values().next()?["schema"]))
}

fn describe(api: &Value, route: &Value, operation: &Value) -> String {
    let resolve = |it: &str| api.pointer(it.trim_start_matches('#'));
    let mut out = format!("{}. {}", text(&operation["summary"]), text(&operation["description"]));
    out = out.trim_end().to_owned() + "\n";
    let parameters = [route, operation].into_iter().filter_map(|it| it["parameters"].as_array());
    let rows = parameters.flatten().map(|it| {
        let it = it["$ref"].as_str().and_then(resolve).unwrap_or(it);
        let name = format!("`{}`", text(&it["name"]));
        [name, text(&it["in"]).into(), type_of(&it["schema"]), text(&it["description"]).into()]
    });
    let request = body_of(&operation["requestBody"])
        .map(|body| ["request".into(), "body".into(), body, String::new()]);
    let answers = operation["responses"].as_object().unwrap().iter().filter_map(|(status, it)| {
        let meaning = it["description"].as_str()?.to_owned();
        Some([status.clone(), "answer".into(), body_of(it).unwrap_or_default(), meaning])
    });
    out + &table(["", "in", "type", "meaning"], rows.chain(request).chain(answers))
}

pub(super) fn page() -> String {
    let api: Value = serde_json::from_str(&source("node/gateway/src/rest/openapi.json")).unwrap();
    let mut page = "# Routes\n\n\
        These are the routes of plain HTTP, as `/openapi.json` describes them. The same port serves `/healthz` and `/readyz`.\n\
        [HTTP](../guide/http.md) explains retries, headers and errors.\n"
        .to_owned();
    for (path, route) in api["paths"].as_object().unwrap() {
        for (method, operation) in METHODS.iter().filter_map(|it| Some((it, route.get(it)?))) {
            let method = method.to_uppercase();
            page += &format!("\n## {method} {path}\n\n{}", describe(&api, route, operation));
        }
    }
    page += "\n## Types\n";
    for (name, schema) in api["components"]["schemas"].as_object().unwrap() {
        let Some(fields) = schema["properties"].as_object() else {
            page += &format!("\n### {name}\n\n{}\n", type_of(schema));
            continue;
        };
        let rows = fields.iter().map(|(name, field)| {
            [format!("`{name}`"), type_of(field), text(&field["description"]).to_owned()]
        });
        page += &format!("\n### {name}\n{}", table(["field", "type", "meaning"], rows));
    }
    page
}
