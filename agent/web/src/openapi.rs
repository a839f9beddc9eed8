//! The OpenAPI 3.1 description of the routes.

mod portable;

use std::sync::LazyLock;

use api::TerminalSize;
use axum::http::Method;
use model::{ids::RequestId, job::Band};
use schemars::{JsonSchema, Schema, SchemaGenerator, generate::SchemaSettings};
use serde_json::{Map, Value, json};

use crate::{
    error::{Error, STATUSES},
    route::{Format, Parameter, Route, placeholder},
    routes::ROUTES,
};

pub(crate) static TEXT: LazyLock<String> = LazyLock::new(|| document().to_string());

fn document() -> Value {
    let settings =
        SchemaSettings::draft2020_12().with(|it| it.definitions_path = "/components/schemas".into());
    // A response includes all its fields, whereas a request may omit those with defaults.
    let mut answers = settings.clone().for_serialize().into_generator();
    let mut inputs = settings.with(|it| it.inline_subschemas = true).into_generator();
    let mut paths = json!({});
    for route in ROUTES.iter() {
        let mut operation = request(route, &mut inputs);
        operation["responses"] = responses(route, &mut answers);
        paths[route.path][route.method.as_str().to_lowercase()] = operation;
    }
    let mut errors = json!({});
    let content = json!({"application/json": {"schema": answers.subschema_for::<Error>()}});
    for (status, codes) in STATUSES {
        let codes: Vec<String> = codes.iter().map(ToString::to_string).collect();
        errors[status.as_str()] = json!({"description": codes.join(", "), "content": content});
    }
    let mut schemas = answers.take_definitions(true);
    schemas.values_mut().for_each(portable::rewrite);
    portable::name_variants(&mut schemas);
    schemas.insert("JobFile".into(), api::job_schema());
    let key = json!({"type": "http", "scheme": "bearer", "description": "`covey ui --key` prints one."});
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "covey",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The documents, rights and errors are those of `covey … --json`. Later versions may add fields.",
        },
        "security": [{"key": []}],
        "paths": paths,
        "components": {"schemas": schemas, "responses": errors, "securitySchemes": {"key": key}},
    })
}

fn request(route: &Route, inputs: &mut SchemaGenerator) -> Value {
    let mut parameters = Vec::new();
    for name in route.path.split('/').filter_map(placeholder) {
        let mut schema = match name {
            "index" | "release" => json!({"type": "integer", "minimum": 0, "maximum": u32::MAX}),
            "band" => Band::json_schema(inputs).into(),
            _ => json!({"type": "string", "minLength": 1}),
        };
        portable::rewrite(&mut schema);
        parameters.push(json!({"name": name, "in": "path", "required": true, "schema": schema}));
    }
    for parameter in &route.query {
        let mut schema = schema(parameter, inputs);
        // A query string cannot express null.
        for key in ["type", "enum", "anyOf"] {
            if let Some(Value::Array(choices)) = schema.get_mut(key) {
                choices.retain(|choice| !(choice.is_null() || choice == "null" || choice["type"] == "null"));
            }
        }
        parameters.push(json!({"name": parameter.name, "in": "query", "required": parameter.is_required, "schema": schema}));
    }
    if route.method != Method::GET {
        let schema = json!({"type": "string", "minLength": 1, "maxLength": RequestId::MAX_BYTES});
        let about = "A change that is repeated with the same value takes effect once.";
        parameters
            .push(json!({"name": "Idempotency-Key", "in": "header", "description": about, "schema": schema}));
        let schema = json!({"type": "string", "enum": ["yes"]});
        let about = "Accepts what the cell has asked about with the error `unconfirmed`.";
        parameters
            .push(json!({"name": "Covey-Confirm", "in": "header", "description": about, "schema": schema}));
    }
    let words = route.path.trim_start_matches("/v1").replace(['{', '}'], "").replace('/', "_");
    let id = route.method.as_str().to_lowercase() + &words;
    // Generators make one module for each tag. The tag is the segment after `/v1`.
    let tag = route.path.split('/').nth(2).unwrap_or("cell");
    let mut operation =
        json!({"operationId": id, "tags": [tag], "summary": route.summary, "parameters": parameters});
    if !route.body.is_empty() {
        let fields: Map<_, _> =
            route.body.iter().map(|field| (field.name.into(), schema(field, inputs))).collect();
        let required: Vec<_> =
            route.body.iter().filter(|field| field.is_required).map(|field| field.name).collect();
        let schema = json!({"type": "object", "properties": fields, "required": required, "additionalProperties": false});
        operation["requestBody"] =
            json!({"required": !required.is_empty(), "content": {"application/json": {"schema": schema}}});
    }
    if route.takes_code {
        operation["security"] = json!([]);
    }
    operation
}

fn schema(parameter: &Parameter, inputs: &mut SchemaGenerator) -> Value {
    let mut schema = (parameter.schema)(inputs);
    if !parameter.about.is_empty() {
        schema.insert("description".into(), parameter.about.into());
    }
    if let Some(default) = &parameter.default {
        schema.insert("default".into(), default.clone());
    }
    to_portable(schema)
}

fn to_portable(schema: Schema) -> Value {
    let mut schema = Value::from(schema);
    portable::rewrite(&mut schema);
    schema
}

fn responses(route: &Route, answers: &mut SchemaGenerator) -> Value {
    let mut content = json!({});
    match &route.answers.iter().map(|schema| to_portable(schema(answers))).collect::<Vec<_>>()[..] {
        [] => {}
        [one] => content["application/json"] = json!({"schema": one}),
        several => content["application/json"] = json!({"schema": {"anyOf": several}}),
    }
    if let Some(data) = route.events {
        // OpenAPI 3.1 has no keyword for the items of a stream.
        content["text/event-stream"] = json!({"x-data-schema": to_portable(data(answers))});
    }
    if route.format == Format::File {
        content = json!({"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}});
    }
    let mut responses = json!({"200": {"description": "Success", "content": content}});
    if route.format == Format::Terminal {
        // OpenAPI 3.1 has no keyword for the messages of a WebSocket either.
        responses = json!({"101": {
            "description": "A WebSocket. Binary messages are the terminal's bytes, and text messages are JSON.",
            "x-server-message": content["application/json"]["schema"],
            "x-client-message": answers.subschema_for::<TerminalSize>(),
        }});
    }
    for (status, _) in STATUSES {
        responses[status.as_str()] = json!({"$ref": format!("#/components/responses/{}", status.as_str())});
    }
    responses
}
