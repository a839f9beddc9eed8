//! `covey volume`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::args::{
    jobs::wait_options::effect_options,
    values::names::{DataName, Target, TaskName, VolumeName},
};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Volume {
    /// List volumes and the nodes that have them
    ///
    /// A volume belongs to an index of a job, and stays on its node until you delete it. It is unused if no active job mounts it.
    #[command(after_help = "Example: covey volume ls")]
    Ls,
    /// Copy volumes and dumps to the cell's store
    ///
    /// The files are copied while the task runs. The task is frozen for the final pass, so the backup is
    /// crash-consistent. The job's `before_backup` runs first, and backups beyond its `backup.keep` are
    /// deleted afterwards. Several tasks are backed up one after another, and the command fails if any of them does.
    #[command(after_help = "Examples:\n  covey volume backup db/0\n  covey volume backup shop")]
    #[command(args = effect_options())]
    Backup {
        /// A stack, a service, a job, a task or a volume
        #[arg(value_name = "NAME")]
        name: DataName,
    },
    /// List backups, newest first
    ///
    /// ORIGIN changes when the task gets other volumes, such as empty ones after the loss of its node. RELEASE is the
    /// release that the task's stack was on.
    #[command(after_help = "Example: covey volume backups db/0")]
    Backups {
        /// A stack, a service, a job, a task or a volume
        #[arg(value_name = "NAME")]
        name: DataName,
    },
    #[command(args = effect_options())]
    Restore(Restore),
    /// Move a task with its volumes to another node
    ///
    /// covey copies the volumes directly to the new node while the task runs. Then it stops the task, copies the last changes, and
    /// starts the task there. Tasks that share the volumes move with it. The old volumes are deleted last. If the copy fails, the
    /// task stays on its node.
    ///
    /// For volumes with `copies = 2`, the new node first gets an in-sync copy, and then becomes the primary. That move continues
    /// if you interrupt the command. To cancel it, move the task to its current node.
    #[command(after_help = "Example: covey volume move db/0 h2")]
    #[command(args = effect_options())]
    Move {
        /// The task
        #[arg(value_name = "JOB/INDEX")]
        task: TaskName,
        /// The new node
        #[arg(value_name = "NODE")]
        to: String,
    },
    /// Compare the two copies of a task's mirrored volumes
    ///
    /// Reads both copies in full while the task keeps running. The copies must be in sync. The exit code is 0 only if they are
    /// identical. Without --repair, the command changes nothing.
    #[command(after_help = "Example: covey volume verify db/0")]
    Verify {
        /// The task
        #[arg(value_name = "JOB/INDEX")]
        task: TaskName,
        /// If the copies differ, overwrite the secondary with the primary's data
        #[arg(long)]
        repair: bool,
    },
    /// Run a task on an out-of-sync copy of its mirrored volumes
    ///
    /// A copy that is in sync takes over automatically. Use this command only if the primary is lost for good, or if covey cannot
    /// tell which copy is newer after a recovery. The writes that the copy has missed are lost: if the former primary returns, its
    /// newer data is overwritten. Without --accept-loss, the command shows the copy's age and changes nothing.
    #[command(
        after_help = "Examples:\n  covey volume promote db/0\n  covey volume promote db/0 --accept-loss"
    )]
    #[command(args = effect_options())]
    Promote {
        /// The task
        #[arg(value_name = "JOB/INDEX")]
        task: TaskName,
        /// Promote the copy on this node [default: the only usable copy]
        #[arg(long, value_name = "NODE")]
        on: Option<String>,
        /// Give up the writes that the copy has missed
        #[arg(long)]
        accept_loss: bool,
    },
    /// Open a shell, or run a command, with the volumes of a stopped or crashing task
    ///
    /// The command runs in a new container with the task's image, user, variables, files and volumes. The task cannot start
    /// meanwhile. Afterwards, a task that was crashing starts again, and a stopped task stays stopped.
    ///
    /// Exit code: that of the command, or 125 if covey could not run it.
    #[command(
        after_help = "Examples:\n  covey volume shell db/0\n  covey volume shell db/0 -- rm /data/lock"
    )]
    Shell {
        /// The task, or a job or service that has only one
        #[arg(value_name = "TASK")]
        task: String,
        /// The command and its arguments [default: sh]
        #[arg(value_name = "CMD", trailing_var_arg = true)]
        command: Vec<String>,
    },
    /// List the files in a volume or a backup, largest first
    ///
    /// The size of a directory includes its content. The task need not be running.
    #[command(
        after_help = "Examples:\n  covey volume files db/0/data\n  covey volume files db/0/data dumps\n  \
                      covey volume files db /data/dumps --backup"
    )]
    Files {
        /// The task, and the name of the volume; with --backup also a stack, a service or a job
        #[arg(value_name = "JOB/INDEX/NAME")]
        volume: DataName,
        /// A directory, relative to the volume; with --backup also a path in the container [default: the top]
        path: Option<String>,
        /// List a backup instead; by default the newest
        #[arg(long, value_name = "ID", num_args = 0..=1)]
        backup: Option<Option<String>>,
    },
    /// Delete files in a volume, for example to free space on a full disk
    ///
    /// Deletes a directory with all its content. The task need not be running. If one of the paths does not exist, nothing is
    /// deleted.
    #[command(after_help = "Example: covey volume rm-files db/0/data dumps/monday.sql tmp")]
    #[command(args = effect_options())]
    RmFiles {
        /// The task, and the name of the volume
        #[arg(value_name = "JOB/INDEX/NAME")]
        volume: VolumeName,
        /// Files or directories, relative to the volume
        #[arg(value_name = "PATH", required = true)]
        paths: Vec<String>,
    },
    #[command(args = effect_options())]
    Store(Store),
    /// Let a task that waits for its node start with empty volumes
    ///
    /// Nothing is deleted. The node keeps the old data under a name such as db-old-1/0, even if it only
    /// returns later.
    #[command(after_help = "Example: covey volume start-empty db/0")]
    #[command(args = effect_options())]
    StartEmpty {
        /// The task
        #[arg(value_name = "JOB/INDEX")]
        task: TaskName,
    },
    /// Give the volumes of one task to another task
    ///
    /// Use it to rename a job, or to go back to data that was set aside. The first task must not run, and the second must have no
    /// volumes.
    #[command(after_help = "Example: covey volume rename db-old-1/0 db/0")]
    #[command(args = effect_options())]
    Rename {
        /// The task that has the volumes
        #[arg(value_name = "JOB/INDEX")]
        from: TaskName,
        /// The task that gets them
        #[arg(value_name = "NEW/INDEX")]
        to: TaskName,
    },
    /// Delete all unused volumes of one owner
    ///
    /// Lists the volumes that no active job mounts, including those of stopped jobs, and asks for
    /// confirmation.
    #[command(after_help = "Example: covey volume prune")]
    #[command(args = effect_options())]
    Prune {
        /// Whose volumes to delete [default: your own]
        #[arg(long, value_name = "NAME")]
        owner: Option<String>,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Delete the volumes of a task, with their data
    ///
    /// Lists the volumes and asks for confirmation. Fails while a task is using them, or while their node is
    /// gone. The task next starts with an empty volume, or with the files that the image has at the volume's
    /// path.
    #[command(
        after_help = "Examples:\n  covey volume rm db/0               all volumes of index 0\n  covey volume rm db/0/data          \
                      one volume\n  covey volume rm db/0 --on h2       only on node h2"
    )]
    #[command(args = effect_options())]
    Rm {
        /// The task, and the name of one volume [default: all volumes of the task]
        #[arg(value_name = "JOB/INDEX[/NAME]")]
        volume: VolumeName,
        /// Delete only on this node [default: all nodes]
        #[arg(long, value_name = "NODE")]
        on: Option<String>,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

/// Restore volumes from a backup, or fetch files or a dump
///
/// The cell checks everything first, stops the tasks that use the volumes, and starts them again once all have their data.
/// It finishes even if you interrupt the command. A volume that the backup lacks stays as it is.
///
/// With --to, the command fetches a file, a directory or a dump to this machine, and changes nothing in the cell. It
/// never overwrites a local file.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey volume restore shop --replace\n  \
                  covey volume restore db/0 4bba301e --on h2\n  \
                  covey volume restore shop --into staging --replace\n  \
                  covey volume restore web --path /srv/uploads/logo.png --to .\n  \
                  covey volume restore db --to - > db.sql")]
pub(crate) struct Restore {
    /// A stack, a service, a job, a task or a volume
    #[arg(value_name = "NAME")]
    pub(crate) name: DataName,
    /// A prefix of the backup's id [default: the newest]
    #[arg(value_name = "ID")]
    pub(crate) backup: Option<String>,
    /// Restore on this node [default: the volumes' node, or else one that the job may use]
    #[arg(long, value_name = "NODE")]
    pub(crate) on: Option<String>,
    /// Discard the current data in the volumes
    #[arg(long)]
    pub(crate) replace: bool,
    /// Start an earlier image on data that a later one has opened, without asking
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Restore into the volumes of another job or stack
    #[arg(long, value_name = "JOB|STACK")]
    pub(crate) into: Option<Target>,
    /// Fetch into this local directory; - writes a single file or the dump to standard output
    #[arg(long, value_name = "DIR", conflicts_with_all = ["on", "replace", "into"])]
    pub(crate) to: Option<PathBuf>,
    /// What to fetch: a path in the container, or VOLUME/PATH [default: the dump]
    #[arg(long, value_name = "PATH", requires = "to", conflicts_with_all = ["on", "replace", "into"])]
    pub(crate) path: Option<String>,
}

/// Show or set the store for backups and scheduled snapshots
///
/// A directory must exist, and be the same on all nodes. A bucket must exist; its keys are read from the variables
/// AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Keep the password outside of the cell: covey never shows it, and without it
/// nobody can read the backups. A store that was used before accepts only its first password.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey volume store\n  covey volume store /mnt/backups --password-file password\n  \
                        covey volume store s3:https://s3.example.org/backups --password-file password"
)]
pub(crate) struct Store {
    /// The new store: an absolute path, or s3:https://HOST/BUCKET[/PREFIX]
    #[arg(requires = "password_file")]
    pub(crate) url: Option<String>,
    /// The first line of this file is the password that encrypts the backups
    #[arg(long, value_name = "FILE", requires = "url")]
    pub(crate) password_file: Option<PathBuf>,
    /// The region of the bucket
    #[arg(long, value_name = "REGION", default_value = "us-east-1")]
    pub(crate) region: String,
    /// Forget the store; the backups stay in it
    #[arg(long, conflicts_with_all = ["url", "password_file"])]
    pub(crate) forget: bool,
}
