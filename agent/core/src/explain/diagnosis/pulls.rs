//! The commands that help when a node cannot get an image.

use api::documents::why::Fix;
use model::{image::folder, task::symptom::PullFailure};

use super::{ADVICE_COST, CORRECTION_COST, corrections::quoted};

/// Returns the fixes, best first. `job` is the job's name, if `covey set` can change this image.
pub(super) fn fixes(image: &str, failure: &PullFailure, job: Option<&str>) -> Vec<Fix> {
    let name = quoted(image);
    let advice = |command: String, text: &str| Fix { command, text: text.to_owned(), cost: ADVICE_COST };
    if folder::is_seed(image) {
        return vec![advice(
            "covey up".to_owned(),
            "send the folder again, from the directory of the Compose file",
        )];
    }
    // A job is pinned to a digest, so other content under the same name helps only once the job is submitted again.
    let resubmit_after = |command: String, text: &str| match job {
        Some(job) => advice(format!("{command} && covey set {job} task.image={name}"), text),
        None => advice(command, &format!("{text}, and then run the job's file again")),
    };
    let pull = format!("covey image pull {name}");
    let retry = advice(pull.clone(), "pull the image again; if it came from a file, use `covey image load`");
    let load = resubmit_after(format!("covey image load FILE --name {name}"), "load the image from a file");
    match failure {
        PullFailure::Unavailable => vec![retry, load],
        PullFailure::Deleted => {
            let replace = job.map(|job| format!("covey set {job} task.image=IMAGE")).unwrap_or_default();
            vec![
                advice(replace, "use an image that the registry still has"),
                resubmit_after(pull, "if the tag was pushed again, pull its new content"),
                load,
            ]
        }
        PullFailure::NeedsLogin { registry } => {
            let command = format!("covey image login {} --user USER --password-stdin", quoted(registry));
            vec![Fix { command, text: "log in to the registry".to_owned(), cost: CORRECTION_COST }, load]
        }
        PullFailure::NoSource => vec![load],
        PullFailure::Other => vec![retry],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_of_a_pull_has_its_own_command() {
        let best = |failure: PullFailure| fixes("r.example/app:1", &failure, Some("web")).remove(0).command;
        assert_eq!(best(PullFailure::Unavailable), "covey image pull r.example/app:1");
        assert_eq!(best(PullFailure::Deleted), "covey set web task.image=IMAGE");
        assert_eq!(
            best(PullFailure::NeedsLogin { registry: "r.example".into() }),
            "covey image login r.example --user USER --password-stdin"
        );
        assert_eq!(
            best(PullFailure::NoSource),
            "covey image load FILE --name r.example/app:1 && covey set web task.image=r.example/app:1"
        );
        let seed = "files.invalid/shop-db/exact/covey-fill-dir-data";
        assert_eq!(fixes(seed, &PullFailure::NoSource, None).remove(0).command, "covey up");
    }
}
