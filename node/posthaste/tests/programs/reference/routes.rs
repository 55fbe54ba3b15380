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
    if schema["allOf"].is_array() {
        let named = parts(schema).filter(|it| it["$ref"].is_string()).map(type_of);
        let named = named.collect::<Vec<_>>().join(" and ");
        return format!("object with all fields of {named}, and those below");
    }
    let any = |values: &Value, each: fn(&Value) -> String| {
        Some(values.as_array()?.iter().map(each).collect::<Vec<_>>().join(" or "))
    };
    let plain = match text(&schema["type"]) {
        "array" => format!("list of {}", type_of(&schema["items"])),
        "" => "bytes".to_owned(),
        other => other.to_owned(),
    };
    any(&schema["enum"], |it| format!("`{it}`"))
        .or_else(|| any(&schema["oneOf"], type_of))
        .or_else(|| any(&schema["type"], |it| text(it).to_owned()))
        .unwrap_or(plain)
}

/// The schemas that `allOf` combines. A value has the fields of all of them.
fn parts(schema: &Value) -> impl Iterator<Item = &Value> {
    schema["allOf"].as_array().into_iter().flatten()
}

/// A row for each field that the schema itself declares. Nested ones are named like `holder.user`.
fn fields(schema: &Value, prefix: &str) -> Vec<[String; 3]> {
    let mut rows = Vec::from_iter(parts(schema).flat_map(|part| fields(part, prefix)));
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let path = format!("{prefix}{name}");
        rows.push([format!("`{path}`"), type_of(field), text(&field["description"]).to_owned()]);
        rows.extend(fields(field, &format!("{path}.")));
        rows.extend(fields(&field["items"], &format!("{path}[].")));
    }
    rows
}

/// Panics unless `section` has a row for every property in `value`, however deeply it is nested.
fn assert_lists_all_fields(section: &str, value: &Value) {
    for name in value["properties"].as_object().into_iter().flat_map(|it| it.keys()) {
        let rows = [format!("\n| `{name}` | "), format!(".{name}` | ")];
        assert!(rows.iter().any(|row| section.contains(row)), "`{name}` is missing:{section}");
    }
    let members = value.as_object().into_iter().flat_map(|it| it.values());
    for inner in members.chain(value.as_array().into_iter().flatten()) {
        assert_lists_all_fields(section, inner);
    }
}

fn describe_type(name: &str, schema: &Value) -> String {
    let mut section = format!("\n### {name}\n");
    if !schema["properties"].is_object() {
        section += &format!("\nType: {}.\n", type_of(schema));
    }
    if let Some(description) = schema["description"].as_str() {
        section += &format!("\n{description}\n");
    }
    let rows = fields(schema, "");
    if !rows.is_empty() {
        section += &table(["field", "type", "meaning"], rows);
    }
    section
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
        let section = describe_type(name, schema);
        assert_lists_all_fields(&section, schema);
        page += &section;
    }
    page
}
