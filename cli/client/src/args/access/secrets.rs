//! `covey secret`.

use api::JobName;
use clap::Subcommand;
use model::job::files::{SECRET_NAME_RULE, is_secret_name};

use crate::args::jobs::wait_options::effect_options;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Secret {
    /// Create or update a secret from standard input
    ///
    /// A job with `secrets = ["NAME"]` under [task] gets the secret as the file /run/secrets/NAME. A new
    /// value also reaches running tasks. A value can be up to 1 MiB, and no command ever shows it again.
    ///
    /// On a terminal, covey asks for the value and does not show what you type.
    #[command(after_help = "Example: covey secret set db-password < password.txt")]
    #[command(args = effect_options())]
    #[command(alias = "create")]
    Set {
        #[arg(value_name = "[OWNER/]NAME", value_parser = parse_name)]
        secret: JobName,
    },
    /// List secrets and the jobs that need them, without their values
    #[command(after_help = "Example: covey secret ls")]
    Ls,
    /// Delete a secret that no job needs
    #[command(after_help = "Example: covey secret rm db-password")]
    #[command(args = effect_options())]
    Rm {
        #[arg(value_name = "[OWNER/]NAME", value_parser = parse_name)]
        secret: JobName,
    },
}

fn parse_name(text: &str) -> Result<JobName, String> {
    if let Some((name, _)) = text.split_once('=') {
        return Err(format!(
            "other users can see a command line, so the value comes from standard input: covey secret set {name} < FILE"
        ));
    }
    let secret = JobName::split(text);
    match is_secret_name(&secret.name) && secret.owner.as_deref() != Some("") {
        true => Ok(secret),
        false => Err(format!("the name of a secret is {SECRET_NAME_RULE}")),
    }
}
