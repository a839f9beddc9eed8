//! Runs an image with the user's standard input or terminal.
//!
//! A task's main process cannot read from a client. The task therefore runs a placeholder, and the command runs beside
//! it as in `covey exec`.

use api::{calls, documents::images::ImagePorts};
use model::job::expand::expand;
use serde_json::json;

use crate::{
    failure::Failure,
    jobfile::JobFile,
    os::{self, Input},
    session::Session,
};

/// Whether standard input is a pipe or a file.
pub(super) fn is_input_redirected() -> bool {
    os::input() != Input::Other
}

/// Replaces the command in the job's document with the placeholder, and returns the command.
pub(super) async fn take_command(file: &mut JobFile, session: &Session) -> Result<Vec<String>, Failure> {
    let task = &file.job.task;
    let mut command = Vec::new();
    if task.command.is_none() {
        let image = inspect(file.document["task"]["image"].as_str().unwrap_or_default(), session).await?;
        command.extend(image.entrypoint);
        if task.container.args.is_none() {
            command.extend(image.cmd);
        }
    }
    for word in task.command.iter().chain(&task.container.args).flatten() {
        let unknown = |why| Failure::Arguments(format!("{why}; to use a task's variables, add < /dev/null"));
        command.push(expand(word, &task.env).map_err(unknown)?);
    }
    if command.is_empty() {
        return Err(Failure::Arguments("the image names no program: covey run IMAGE -- CMD".into()));
    }
    let task = &mut file.document["task"];
    task["command"] = json!([api::SUPERVISOR_PATH]);
    task["args"] = json!([api::SUPERVISOR_HOLD]);
    task["init"] = json!(true);
    task["stop_signal"] = json!("SIGTERM");
    Ok(command)
}

async fn inspect(image: &str, session: &Session) -> Result<ImagePorts, Failure> {
    let Some(path) = image.strip_prefix("file://") else {
        return session.read(calls::InspectImage { reference: image.to_owned() }).await;
    };
    // Such an image is built only when the job is submitted. Its entry point has the name of the file.
    let name = path.rsplit('/').next().unwrap_or(path);
    Ok(ImagePorts { entrypoint: vec![format!("/{name}")], ..ImagePorts::default() })
}
