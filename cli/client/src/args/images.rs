//! `covey image`.

use std::path::PathBuf;

use clap::Subcommand;

use crate::args::jobs::wait_options::effect_options;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Image {
    /// Send an image from Docker, Podman or an archive to the cell
    ///
    /// Only the layers that the cell lacks are transferred. If a push is interrupted, repeat it within an hour to
    /// continue after the last complete layer.
    #[command(after_help = "Examples:\n  covey image push app:2\n  covey image push app.tar --name app:2")]
    #[command(args = effect_options())]
    Push {
        /// The name of a local image, the path of an OCI or Docker archive, or - for standard input
        #[arg(value_name = "IMAGE")]
        source: String,
        /// Name of the image in the cell [default: its own name]
        #[arg(long, value_name = "REF")]
        name: Option<String>,
    },
    /// Load an image from a file: an OCI layout (directory or tar) or a `docker save` archive
    #[command(after_help = "Example: covey image load app.tar")]
    #[command(args = effect_options())]
    Load {
        /// The file or directory, or - for an archive on standard input
        file: PathBuf,
        /// Name of the image [default: the name in the file]
        #[arg(long, value_name = "REF")]
        name: Option<String>,
    },
    /// Pull an image from its registry, or update it to what the tag means now
    ///
    /// One node pulls the image, and takes layers from other nodes that have them; others keep copies. The default registry is
    /// docker.io; a registry on this machine (localhost:PORT) is used without TLS. An interrupted pull is resumed by the next
    /// one. Images of jobs are pulled automatically.
    #[command(
        after_help = "Examples:\n  covey image pull nginx:1.27\n  covey image pull registry.example.org/team/app:2"
    )]
    #[command(args = effect_options())]
    Pull {
        /// Name of the image
        #[arg(value_name = "REF")]
        reference: String,
    },
    /// Store the credentials of a registry on all nodes
    ///
    /// Each node keeps them in registries.json in its data directory, unencrypted and readable only by root.
    /// Nodes that join later get them too. Credentials for a single machine belong in
    /// /etc/covey/registries.json, in the format of Docker's config.json. Credentials stored by this command
    /// are tried first.
    #[command(
        after_help = "Example: covey image login registry.example.org --user ci --password-stdin < password"
    )]
    #[command(args = effect_options())]
    Login {
        /// Host name of the registry, with its port if it has one
        registry: String,
        /// User name
        #[arg(long, value_name = "USER")]
        user: String,
        /// Read the password from standard input (other users can see a command line)
        #[arg(long, required = true)]
        password_stdin: bool,
    },
    /// Delete the credentials of a registry from all nodes
    #[command(after_help = "Example: covey image logout registry.example.org")]
    #[command(args = effect_options())]
    Logout {
        /// Host name of the registry, as at the login
        registry: String,
    },
    /// List images and the nodes that have them
    #[command(after_help = "Example: covey image ls")]
    Ls,
    /// Remove unused images from all nodes
    ///
    /// An image is in use while a job names it, a task runs from it, or it is being transferred. Nodes also
    /// remove unused images automatically after seven days, and remove the least recently used ones when the
    /// disk is more than 85 % full (see `collect` in the agent's configuration). An image that was loaded
    /// from a file cannot be pulled again, so only --loaded or `covey image rm` removes it.
    #[command(after_help = "Example: covey image prune")]
    #[command(args = effect_options())]
    Prune {
        /// Also remove unused images that were loaded from files or built by `covey run`
        #[arg(long)]
        loaded: bool,
    },
    /// Remove an image
    ///
    /// Tasks that run from it continue.
    #[command(after_help = "Example: covey image rm app:1")]
    #[command(args = effect_options())]
    Rm {
        /// Name of the image
        #[arg(value_name = "REF")]
        reference: String,
    },
}
