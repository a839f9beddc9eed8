//! Sends a request to each operation of the OpenAPI file, and looks at the calls that arrive.

use api::{MoreOf, WhatIfCall, calls};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::support::{FULL, Site};

/// Streams of bytes in both directions; and a key must not make or end other keys, or change which authority a node trusts. Only
/// the machine's service manager announces a shutdown. An invitation needs a command that waits on the new machine.
/// A copy of a stack needs a command that deploys to it, and a build one that drives it.
/// Only a follower reports on its branch.
/// The last four are steps of commands: of `volume rm`, of `volume move`, of `drain`, and of `snapshot save` with a key.
const WITHOUT_ROUTE: &[&str] = &[
    "ReportFollowing",
    "CopyStack",
    "BeginCopy",
    "BeginRestore",
    "PlanRemoval",
    "RenewCopy",
    "RemoveCopy",
    "CopyOut",
    "PortForward",
    "UploadBinary",
    "UploadImage",
    "StartBuild",
    "SupplyImage",
    "ImportBuild",
    "CreateHttpKey",
    "EndHttpKeys",
    "Trust",
    "Invite",
    "ReachNodes",
    "ShutDownNode",
    "ForgetVolumes",
    "SetMirrorTarget",
    "EvacuateVolumes",
    "SaveSnapshotWithSecrets",
];

fn example(schema: &Value) -> Value {
    match schema["type"].as_str().or(schema["type"][0].as_str()) {
        _ if schema["$ref"].is_string() => json!({"name": "a", "task": {"image": "a"}}),
        _ if schema["enum"].is_array() => schema["enum"][0].clone(),
        Some("integer") => json!(1),
        Some("array") => json!([example(&schema["items"])]),
        Some("object") => {
            let names = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
            names
                .map(|name| (name.into(), example(&schema["properties"][name])))
                .collect::<Map<_, _>>()
                .into()
        }
        _ => json!("a"),
    }
}

/// Returns an enum's variants, which serde lists in its error for an unknown variant.
fn variants<T: DeserializeOwned>() -> Vec<String> {
    let error = serde_json::from_str::<T>(r#""?""#).err().unwrap().to_string();
    let names: Vec<String> = error.split('`').skip(3).step_by(2).map(String::from).collect();
    assert!(names.len() > 1, "{error}");
    names
}

#[tokio::test]
async fn every_call_has_a_route() {
    let site = Site::start(FULL).await;
    let api = site.send("GET /v1/openapi.json", "").await.json().await;
    for (path, operations) in
        api["paths"].as_object().unwrap().iter().filter(|(path, _)| *path != "/v1/session")
    {
        for (method, operation) in operations.as_object().unwrap() {
            let mut head = format!("{} {path}?", method.to_uppercase());
            for parameter in
                operation["parameters"].as_array().unwrap().iter().filter(|it| it["required"] == true)
            {
                let name = parameter["name"].as_str().unwrap();
                let value = example(&parameter["schema"]).to_string();
                let value = value.trim_matches(['"', '[', ']']);
                head = match parameter["in"] == "path" {
                    true => head.replace(&format!("{{{name}}}"), value),
                    false => format!("{head}&{name}={value}"),
                };
            }
            let body =
                operation.pointer("/requestBody/content/application~1json/schema").map_or(json!({}), example);
            site.send(&head, &body.to_string()).await;
            site.send(&format!("{head}&dry_run"), &body.to_string()).await;
        }
    }
    crate::attach::terminal(&site).await;
    crate::attach::restore(&site, "data/file").await;
    let sent: Vec<&str> =
        site.script.requests.lock().unwrap().iter().map(|request| request.call.metadata().name).collect();
    for calls::Metadata { name, .. } in calls::all() {
        assert_ne!(sent.contains(name), WITHOUT_ROUTE.contains(name), "{name}: see agent/web/src/routes");
    }
    let calls = site.calls();
    for (at, names) in [
        ("/explain/predict/change", variants::<WhatIfCall>()),
        ("/explain/predict_more/of", variants::<MoreOf>()),
    ] {
        for name in names {
            let place = format!("{at}/{name}");
            assert!(
                calls.iter().any(|call| call.pointer(&place).is_some()),
                "{place}: see agent/web/src/routes"
            );
        }
    }
}
