//! Runs one command with the image, settings and volumes of a job (PROTOCOL one-off).

use api::{calls, documents::job::JobDetails};
use model::{
    error::Refusal,
    job::{
        Job,
        one_off::{self, SOURCE_LABEL},
    },
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

use crate::{
    error::{internal, invalid},
    keys::random,
    route::{Context, Document, Route, route},
};

/// Ends a command whose client has gone away.
const DEADLINE: &str = "24h";

/// The job that runs a one-off command. Delete it when you have read its output.
#[derive(Serialize, JsonSchema)]
struct OneOffStarted {
    owner: String,
    job: String,
}

pub(super) fn routes() -> Vec<Route> {
    vec![
        route!(POST "/v1/jobs/{owner}/{name}/run", "Runs a command once, with the image, settings and volumes of a job", (
            /// The program and its arguments. In a job of a stack, they follow the entry point, as with Compose.
            command: Vec<String>,
        ) -> OneOffStarted, |c| Document(run(c, command).await?))
        .for_page(),
    ]
}

/// Reads the job in the request's path, including its definition.
pub(super) async fn read_job(context: &Context) -> Result<(JobDetails, Job), Refusal> {
    let name = context.job()?;
    let details = context.ask(calls::ShowJob { job: name.clone() }).await?;
    details.check_settable(&name.name, context.client.account.caller.user.owner(), true)?;
    let job = Job::from_document(&details.document).map_err(|why| Refusal::invalid(why.message))?;
    Ok((details, job))
}

async fn run(context: &Context, command: Vec<String>) -> Result<OneOffStarted, Refusal> {
    // Without a command, the task would start the job's own program a second time on the same data.
    if command.is_empty() {
        return Err(invalid("`command` is empty"));
    }
    let (details, service) = read_job(context).await?;
    // A repeated request gets the same name. Both texts are long hexadecimal numbers.
    let digits = context.id.clone().map_or_else(random, Ok)?;
    let number = u32::from_str_radix(&digits[..8], 16).map_err(internal)?;
    let name = one_off::random_name(&service.name, number);

    let mut document = one_off::document(&details.document, &service, &name);
    document["labels"][SOURCE_LABEL] = json!(service.name);
    document["deadline"] = json!(DEADLINE);
    let words: Vec<String> = command.iter().map(|word| one_off::escape(word)).collect();
    // In a job from a Compose file, `task.command` is the entry point. In other jobs, it is the job's own program.
    let key = if service.task.container.stack.is_some() { "args" } else { "command" };
    one_off::remove_keys(&mut document["task"], &["args"]);
    document["task"][key] = json!(words);

    let one = calls::RunAll::one(document.into(), context.job()?.owner, None);
    context.document(calls::RunAll { keep_images: true, ..one }.into()).await?;
    Ok(OneOffStarted { owner: details.job.owner, job: name })
}
