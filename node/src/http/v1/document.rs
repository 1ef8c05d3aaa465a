//! The OpenAPI document. The handlers describe themselves, and this file adds what all of them share.

use std::collections::{BTreeMap, HashMap};
use std::sync::LazyLock;

use axum::http::Method;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use serde_json::{Value, json};
use utoipa::OpenApi;

use crate::http::problem::{HttpProblem, PROBLEM_JSON, PROBLEMS};

#[derive(OpenApi)]
#[openapi(components(schemas(HttpProblem)))]
struct SharedSchemas;

/// The OpenAPI document of this build, as JSON.
pub fn openapi() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| format!("{:#}\n", document()));
    &TEXT
}

/// Returns this document.
#[utoipa::path(get, path = "/v1/openapi.json", tag = "cluster", security(()), responses((status = 200, body = Object)))]
pub async fn get_openapi() -> impl IntoResponse {
    ([(CONTENT_TYPE, "application/json")], openapi())
}

/// The names of the query parameters that a route documents.
pub fn parameters_of(method: &Method, route: &str) -> &'static [String] {
    static NAMES: LazyLock<HashMap<String, Vec<String>>> = LazyLock::new(|| {
        let names = |operation: &Value| {
            let all = operation["parameters"].as_array().into_iter().flatten();
            all.filter(|one| one["in"] == "query").filter_map(|one| one["name"].as_str().map(String::from)).collect()
        };
        operations(&generated())
            .map(|(route, method, operation)| (format!("{} {route}", method.to_uppercase()), names(operation)))
            .collect()
    });
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    NAMES.get(&format!("{method} {route}")).map_or(&[], Vec::as_slice)
}

fn generated() -> Value {
    json!(super::described().into_openapi().merge_from(SharedSchemas::openapi()))
}

fn operations(document: &Value) -> impl Iterator<Item = (&String, &String, &Value)> {
    let routes = document["paths"].as_object().into_iter().flatten();
    routes.flat_map(|(route, methods)| {
        methods.as_object().into_iter().flatten().map(move |(method, one)| (route, method, one))
    })
}

fn document() -> Value {
    let (generated, mut paths) = (generated(), json!({}));
    for (route, method, operation) in operations(&generated) {
        paths[route.replace('*', "")][method] = completed(route, operation.clone());
    }
    let problem = |lowest: u16| {
        let kinds = PROBLEMS.iter().filter(|(status, ..)| (lowest..lowest + 100).contains(status));
        let lines: Vec<_> = kinds.map(|(status, name, title)| format!("- {status} `{name}`: {title}.")).collect();
        json!({ "description": lines.join("\n"), "content": { PROBLEM_JSON: { "schema": { "$ref": "#/components/schemas/Problem" } } } })
    };
    let statuses: BTreeMap<_, _> = PROBLEMS.iter().map(|(status, name, _)| (name, status)).collect();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Pando",
            "version": "1",
            "description": "Reads and changes a Pando cluster. Later releases may add routes, fields and values. \
                Over TLS, a client certificate can take the place of a token.",
        },
        "security": [{ "token": [] }],
        "paths": paths,
        "x-problem-types": statuses,
        "components": {
            "schemas": generated["components"]["schemas"],
            "responses": { "Refused": problem(400), "Unavailable": problem(500) },
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer", "description": "From `pando token create`." } },
        },
    })
}

/// Adds the errors, the parameter in the route, and the headers that go with common parameters.
fn completed(route: &str, mut operation: Value) -> Value {
    let mut parameters = operation["parameters"].as_array().cloned().unwrap_or_default();
    let takes = |name: &str| parameters.iter().any(|one| one["name"] == name);
    let header = |kind: &str, text: &str| json!({ "schema": { "type": kind }, "description": text });
    let responses = &mut operation["responses"];
    responses["4XX"] = json!({ "$ref": "#/components/responses/Refused" });
    responses["5XX"] = json!({ "$ref": "#/components/responses/Unavailable" });
    let success = &mut responses["200"];
    success["description"] = "The request succeeded.".into();
    if takes("limit") {
        success["headers"]["Link"] = header("string", "The next page, if there is one: `<URL>; rel=\"next\"`.");
    }
    if takes("stale") {
        success["headers"]["Pando-View-Age-Ms"] =
            header("integer", "For how long the node has not heard from a leader.");
    }
    parameters.retain(|one| one["in"] != "path");
    if let Some(name) = route.split(['{', '}']).nth(1) {
        let (pattern, text) = match name {
            "*path" => (
                "^/?[a-z0-9-]{1,63}(/[a-z0-9-]{1,63}){0,15}/?$",
                "A path, such as `shop/web`. Its slashes may be encoded.".into(),
            ),
            _ => ("^[a-z0-9-]{1,63}$", format!("The name of the {name}.")),
        };
        let (name, schema) = (name.trim_start_matches('*'), json!({ "type": "string", "pattern": pattern }));
        parameters
            .insert(0, json!({ "name": name, "in": "path", "required": true, "description": text, "schema": schema }));
    }
    operation["parameters"] = parameters.into();
    operation
}
