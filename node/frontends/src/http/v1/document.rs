//! Builds the OpenAPI document. The handlers describe themselves, and this file adds what all of them share.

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

/// What a route documents as its input.
pub struct RouteInputs {
    /// The names of its query parameters.
    pub parameters: Vec<String>,
    /// Those of them that are true or false.
    pub switches: Vec<String>,
    pub has_body: bool,
}

/// The inputs of a route, or `None` if there is no such route with this method.
pub fn inputs_of(method: &Method, route: &str) -> Option<&'static RouteInputs> {
    static INPUTS: LazyLock<HashMap<String, RouteInputs>> = LazyLock::new(|| {
        let inputs = |operation: &Value| {
            let all = operation["parameters"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|one| one["in"] == "query");
            let name = |one: &Value| one["name"].as_str().map(String::from);
            RouteInputs {
                parameters: all.clone().filter_map(name).collect(),
                switches: all
                    .filter(|one| one["schema"]["type"].to_string().contains("boolean"))
                    .filter_map(name)
                    .collect(),
                has_body: operation.get("requestBody").is_some(),
            }
        };
        operations(&generated())
            .map(|(route, method, operation)| (format!("{} {route}", method.to_uppercase()), inputs(operation)))
            .collect()
    });
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    INPUTS.get(&format!("{method} {route}"))
}

fn generated() -> Value {
    json!(super::described().into_openapi().merge_from(SharedSchemas::openapi()))
}

fn operations(document: &Value) -> impl Iterator<Item = (&String, &String, &Value)> {
    let routes = document["paths"].as_object().into_iter().flatten();
    routes.flat_map(|(route, methods)| {
        methods
            .as_object()
            .into_iter()
            .flatten()
            .map(move |(method, one)| (route, method, one))
    })
}

fn document() -> Value {
    let generated = generated();
    let mut paths = json!({});
    for (route, method, operation) in operations(&generated) {
        paths[route.replace('*', "")][method] = completed(route, operation.clone());
    }
    for (route, name) in [("/v1/specs/{tree}", "Spec"), ("/v1/tasks/{tree}", "SpecTask")] {
        let body = &mut paths[route]["put"]["requestBody"]["content"]["application/json"];
        body["schema"]["$ref"] = format!("#/components/schemas/{name}").into();
    }
    let mut schemas = generated["components"]["schemas"].clone();
    bound_tuples(&mut schemas);
    // `TreeRowJson` adds this field to each row.
    schemas["TreeRow"]["properties"]["health"] = json!({
        "type": "string",
        "description": "The word that all screens show: the kind of the worst problem at or below the member, or a word \
                        such as `healthy`, `not_ready`, `stopped` or `unknown`. Later versions may add words."
    });
    for (name, schema) in pando_spec_file::json_schemas() {
        schemas[name] = schema;
    }
    let problem = |lowest: u16| {
        let kinds = PROBLEMS
            .iter()
            .filter(|(status, ..)| (lowest..lowest + 100).contains(status));
        let lines: Vec<_> = kinds
            .map(|(status, name, title)| format!("- {status} `{name}`: {title}."))
            .collect();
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
            "schemas": schemas,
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
        success["headers"]["Link"] = header(
            "string",
            "The next page, if there is one: `<?QUERY>; rel=\"next\"`. It is relative to the URL of the request.",
        );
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
        let name = name.trim_start_matches('*');
        let schema = json!({ "type": "string", "pattern": pattern });
        parameters.insert(
            0,
            json!({ "name": name, "in": "path", "required": true, "description": text, "schema": schema }),
        );
    }
    operation["parameters"] = parameters.into();
    operation
}

/// Bounds each tuple by its length. Common generators of clients cannot read the equivalent `"items": false`.
fn bound_tuples(schema: &mut Value) {
    if let Some(fields) = schema.as_object_mut()
        && let Some(length) = fields.get("prefixItems").and_then(Value::as_array).map(Vec::len)
    {
        fields.remove("items");
        fields.extend([("minItems".into(), length.into()), ("maxItems".into(), length.into())]);
    }
    match schema {
        Value::Object(fields) => fields.values_mut().for_each(bound_tuples),
        Value::Array(items) => items.iter_mut().for_each(bound_tuples),
        _ => {}
    }
}
