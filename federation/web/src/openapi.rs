//! The OpenAPI document, generated from the table of routes and the types of the documents.

use federation_client::documents::job::{JobArrayDocument, JobDetailsDocument};
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};
use specs::jobfile::{self, API_VERSION};

use crate::api::submit::{CheckDocument, SubmissionDocument};
use crate::api::submit_options::SubmitOptions;
use crate::error::ErrorDocument;
use crate::routes::table::{Parameter, ParameterKind, Route, RouteAnswer, RouteBody, schema};

const SCHEMAS: &str = "#/components/schemas/";

/// The statuses of errors, with their meanings.
const ERRORS: &[(&str, &str)] = &[
    ("400", "A parameter, the job file or the archive is invalid."),
    ("401", "The token is missing, invalid, expired or revoked."),
    ("403", "The caller's role or accounts do not allow this."),
    ("404", "The object does not exist, or the caller may not see it."),
    ("409", "The request conflicts with the state of the site."),
    ("413", "The body is too large."),
    ("422", "The job can never run."),
    ("501", "The site's release lacks this feature."),
    ("503", "The site does not answer; repeat the request."),
    ("507", "A disk or a storage quota is full."),
];

pub(crate) fn document<'a>(routes: impl Iterator<Item = &'a Route>) -> Value {
    let mut settings = SchemaSettings::draft2020_12().for_serialize();
    settings.definitions_path = SCHEMAS.into();
    let mut generator = settings.into_generator();
    let mut paths = json!({});
    for route in routes {
        paths[route.path][route.method.as_str().to_lowercase()] = operation(&mut generator, route);
    }
    let error = json_content(schema::<ErrorDocument>(&mut generator).into());
    let errors = ERRORS.iter().map(|(status, meaning)| {
        (format!("Error{status}"), json!({ "description": meaning, "content": error }))
    });
    let mut schemas = generator.take_definitions(true);
    add_job_file(&mut schemas);
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Spillway", "version": "v1", "description": "Jobs, nodes and GPUs of one site." },
        "servers": [{ "url": "/api/v1" }],
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            "responses": Map::from_iter(errors),
            "schemas": schemas,
        },
    })
}

/// Adds the schema of job files as `JobFile`, and its definitions beside it.
fn add_job_file(schemas: &mut Map<String, Value>) {
    let text = jobfile::SCHEMA.replace("#/$defs/", &format!("{SCHEMAS}JobFile"));
    let mut root: Map<String, Value> =
        serde_json::from_str(&text).expect("the schema is an object");
    root.retain(|key, _| !["$schema", "$id", "title"].contains(&key.as_str()));
    if let Some(Value::Object(definitions)) = root.remove("$defs") {
        schemas.extend(definitions.into_iter().map(|(name, it)| (format!("JobFile{name}"), it)));
    }
    schemas.insert("JobFile".into(), root.into());
}

fn operation(generator: &mut SchemaGenerator, route: &Route) -> Value {
    let names = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let mut parameters: Vec<Value> =
        names.map(path_parameter).chain(route.query.iter().map(query_parameter)).collect();
    let mut responses = successes(generator, &route.answer);
    for (status, _) in ERRORS {
        responses[status] = json!({ "$ref": format!("#/components/responses/Error{status}") });
    }
    let mut operation =
        json!({ "operationId": route.id, "summary": route.summary, "responses": responses });
    if route.body == RouteBody::SecretValue {
        operation["requestBody"] = json!({
            "description": "The value, byte for byte.",
            "content": {
                "application/octet-stream": { "schema": { "type": "string", "format": "binary" } },
            },
        });
    }
    if route.body == RouteBody::JobFile {
        operation["requestBody"] = job_file_body();
    }
    if matches!(route.answer, RouteAnswer::Submission | RouteAnswer::NewJob) {
        parameters
            .push(header("Idempotency-Key", "A request with a known key submits nothing new."));
    }
    if route.path == "/events" {
        parameters
            .push(header("Last-Event-ID", "The `id` of the last event; it overrides `since`."));
    }
    operation["parameters"] = parameters.into();
    operation
}

fn path_parameter(name: &str) -> Value {
    let description = match name {
        "job" => "A job's name, number, id or id prefix; `sweep[3]` for an element of an array.",
        "key" => "A key's name or id.",
        "notebook" => "A notebook's name; usually `notebook`.",
        "secret" => "A secret's name.",
        "token" => "A token's name or id.",
        "endpoint" => "An exposed name.",
        "user" => "A user's name.",
        "node" => "A node's name.",
        "index" => "The GPU's index on its node.",
        _ => "A path in the job's outputs or checkpoint.",
    };
    let schema = if name == "index" {
        json!({ "type": "integer", "minimum": 0 })
    } else {
        json!({ "type": "string", "minLength": 1 })
    };
    json!({ "name": name, "in": "path", "required": true, "description": description, "schema": schema })
}

fn query_parameter(parameter: &Parameter) -> Value {
    let schema = match parameter.kind {
        ParameterKind::Flag => json!({ "type": "boolean" }),
        ParameterKind::Number => json!({ "type": "integer", "minimum": 0 }),
        ParameterKind::Text => json!({ "type": "string" }),
        ParameterKind::Texts => json!({ "type": "array", "items": { "type": "string" } }),
    };
    json!({ "name": parameter.name, "in": "query", "description": parameter.description, "schema": schema })
}

fn header(name: &str, description: &str) -> Value {
    json!({ "name": name, "in": "header", "description": description, "schema": { "type": "string" } })
}

fn job_file_body() -> Value {
    // The other schemas describe answers, in which a field with a default is required.
    let mut settings = SchemaSettings::draft2020_12();
    settings.inline_subschemas = true;
    let options = schema::<SubmitOptions>(&mut settings.into_generator());
    let text =
        json!({ "schema": { "type": "string", "description": "A script or a Kubernetes Job." } });
    let file = json!({ "schema": { "$ref": format!("{SCHEMAS}JobFile") } });
    let form = json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "job": { "type": "string", "format": "binary", "description": "A job file, a Kubernetes file or a script." },
            "options": options,
            "upload": { "type": "string", "format": "binary", "description": "A zip, tar or tar.gz archive." },
        },
    });
    json!({ "required": true, "content": { "application/json": file, "application/toml": file, "application/yaml": file, "text/plain": text, "multipart/form-data": { "schema": form } } })
}

fn successes(generator: &mut SchemaGenerator, answer: &RouteAnswer) -> Value {
    let content = match answer {
        RouteAnswer::Document(kind, body) => json_content(with_kind(kind, body(generator).into())),
        RouteAnswer::List(kind, item) => {
            let cursor =
                json!({ "type": "string", "description": "Present if another page follows." });
            let properties =
                json!({ "items": { "type": "array", "items": item(generator) }, "cursor": cursor });
            json_content(with_kind(
                kind,
                json!({ "type": "object", "required": ["items"], "properties": properties }),
            ))
        }
        RouteAnswer::JobOrArray => {
            let job = with_kind("Job", schema::<JobDetailsDocument>(generator).into());
            let array = with_kind("JobList", schema::<JobArrayDocument>(generator).into());
            json_content(json!({ "oneOf": [job, array] }))
        }
        RouteAnswer::Submission => {
            let status = json!({ "status": schema::<CheckDocument>(generator) });
            let checked = with_kind(
                "Job",
                json!({ "type": "object", "required": ["metadata", "spec", "status"], "properties": status }),
            );
            return json!({
                "200": { "description": "The result of a dry run: the job file, and where it could run.", "content": json_content(checked) },
                "201": submitted(generator),
            });
        }
        RouteAnswer::NewJob => return json!({ "201": submitted(generator) }),
        RouteAnswer::Stream(types) => types.iter().map(|name| (*name, json!({}))).collect(),
    };
    json!({ "200": { "description": "Success.", "content": content } })
}

fn submitted(generator: &mut SchemaGenerator) -> Value {
    let document = with_kind("JobSubmitted", schema::<SubmissionDocument>(generator).into());
    json!({ "description": "The job is submitted.", "content": json_content(document) })
}

fn json_content(schema: Value) -> Value {
    Value::from_iter([("application/json", Value::from_iter([("schema", schema)]))])
}

/// A body with the keys that all documents have.
fn with_kind(kind: &str, body: Value) -> Value {
    let envelope = json!({
        "type": "object",
        "required": ["apiVersion", "kind"],
        "properties": {
            "apiVersion": { "const": API_VERSION },
            "kind": { "const": kind },
            "revision": { "type": "integer", "description": "The revision of the site's state; events continue from it." },
            "stale": { "type": "boolean" },
        },
    });
    Value::from_iter([("allOf", vec![envelope, body])])
}

#[cfg(test)]
mod tests {
    use std::{env, fs};

    use super::*;

    #[test]
    fn the_stored_document_is_current() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../specs/schemas/openapi.json");
        let made = format!("{:#}\n", document(crate::routes::all()));
        if env::var_os("UPDATE").is_some() {
            fs::write(path, &made).unwrap();
        }
        let stored = fs::read_to_string(path).unwrap();
        assert!(stored == made, "renew it: `UPDATE=1 cargo test -p federation-web openapi`");
    }

    #[test]
    fn every_reference_resolves() {
        let document = document(crate::routes::all());
        for rest in document.to_string().split(r##""$ref":"#"##).skip(1) {
            let pointer = rest.split('"').next().unwrap();
            assert!(document.pointer(pointer).is_some(), "{pointer}");
        }
    }
}
