//! The commands and options of Docker Compose, and what each of them becomes.

use self::{
    Effect::{Ignore, Index, Instead, Keep, Refuse, Rename, Seconds},
    Operands::{Command, Counts, Files, Paths, Plain, Services, Targets},
};

/// What the words after a command's options are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operands {
    /// Services, for a covey command that reads the files.
    Services,
    /// Services, for a covey command that acts on jobs. Without any, it acts on the stack.
    Targets,
    /// A service, followed by the command for its container.
    Command,
    /// Paths, of which one has the form `SERVICE:PATH`.
    Paths,
    /// `SERVICE=N`.
    Counts,
    /// Nothing; the covey command takes the files.
    Files,
    /// Words for a covey command that needs no Compose file.
    Plain,
}

/// What becomes of an option.
#[derive(Clone, Copy)]
pub(super) enum Effect {
    /// covey has an option with the same long name.
    Keep,
    Rename(&'static str),
    /// Like `Rename`, for a value in seconds.
    Seconds(&'static str),
    /// The option asks for what covey does anyway, or only changes how progress looks.
    Ignore,
    /// The option selects this covey command, which takes [`Operands::Services`].
    Instead(&'static str),
    /// The number of a replica, counted from 1.
    Index,
    /// The option cannot work, for this reason.
    Refuse(&'static str),
}

/// Options with the same effect, separated by spaces. `-n|--tail=` has two spellings and takes a value.
pub(super) type Options = (&'static str, Effect);

pub(super) struct Verb {
    pub(super) name: &'static str,
    /// The covey command.
    pub(super) command: &'static str,
    pub(super) operands: Operands,
    pub(super) options: &'static [Options],
}

/// The time that a container gets to stop is always its `stop_grace_period`.
const GRACE: Effect = Ignore;
const ONE_OFF: Effect = Refuse("a one-off task has the settings of its service; change the Compose file");
const ATTACHED: Effect = Refuse(
    "services run in the background; use `covey logs -f`, or `covey compose run SERVICE` for an exit code",
);
const BUILDER: Effect = Refuse(
    "covey builds as the Compose file says; run `docker compose build` with this option first, so that the builder's cache has the result",
);
const FORMAT: Effect = Refuse("covey has its own output formats; use --json");

/// Options that are valid before the verb.
pub(super) const GLOBAL: &[Options] = &[
    ("-f|--file= -p|--project-name= --env-file= --profile= --project-directory=", Keep),
    ("-v|--version", Keep),
];

/// Options that are valid everywhere, including covey's own.
pub(super) const COMMON: &[Options] = &[
    ("-h|--help --json -c|--context= --node= --socket=", Keep),
    ("--ansi= --no-ansi --progress= --parallel= --compatibility --all-resources --verbose", Ignore),
    ("--dry-run", Refuse("only a deployment has a preview; use `covey diff`")),
];

pub(super) const VERBS: &[Verb] = &[
    Verb {
        name: "up",
        // A script expects that it can use the containers when the command returns.
        command: "up --wait",
        operands: Services,
        options: &[
            ("--no-deps --remove-orphans --scale= --pull= --no-build --builder= --force-recreate", Keep),
            (
                "--in-place --no-in-place -y|--yes --ignore= --overwrite --keep-changes --again --owner= --message=",
                Keep,
            ),
            ("--wait-timeout=", Seconds("--timeout")),
            ("--dry-run", Instead("up --dry-run")),
            ("-d|--detach --wait --build --quiet-pull --quiet-build --menu", Ignore),
            ("--no-color --no-log-prefix --timestamps --no-attach=", Ignore),
            ("-t|--timeout=", GRACE),
            ("--abort-on-container-exit --abort-on-container-failure --exit-code-from=", ATTACHED),
            ("--attach= --attach-dependencies", ATTACHED),
            (
                "--no-recreate",
                Refuse("covey always updates what has changed; `covey start` starts services as they were"),
            ),
            ("--always-recreate-deps", Refuse("name the dependencies, and add --force-recreate")),
            (
                "--no-start",
                Refuse(
                    "covey creates a container when it starts it; `covey compose pull` fetches the images",
                ),
            ),
            ("-V|--renew-anon-volumes", Refuse("only `covey volume rm` and `covey down -v` delete data")),
            ("-w|--watch", Refuse("covey does not watch files; run `covey up` after a change")),
        ],
    },
    Verb {
        name: "down",
        command: "rm --force",
        operands: Targets,
        options: &[
            ("-v|--volumes -y|--yes", Keep),
            ("--remove-orphans", Ignore),
            ("-t|--timeout=", GRACE),
            ("--rmi=", Refuse("other stacks may use the images; `covey image prune` removes unused ones")),
        ],
    },
    Verb {
        name: "run",
        command: "run",
        operands: Command,
        options: &[
            ("--rm --no-deps -e|--env= -u|--user= -w|--workdir= --entrypoint= -v|--volumes|--volume=", Keep),
            ("-d|--detach --name= --pull= --env-from-file=", Keep),
            // The dependencies that exist never change.
            ("--no-recreate", Ignore),
            ("-T|--no-TTY|--no-tty", Rename("-T")),
            (
                "-i|--interactive -t|--tty --build -q|--quiet --quiet-pull --quiet-build --remove-orphans",
                Ignore,
            ),
            ("-l|--labels|--label= --cap-add= --cap-drop=", ONE_OFF),
            ("-p|--publish= -P|--service-ports --use-aliases", Refuse("a one-off task gets no traffic")),
        ],
    },
    Verb {
        name: "exec",
        command: "exec",
        operands: Command,
        options: &[
            ("-e|--env= -u|--user= -w|--workdir=", Keep),
            ("-T|--no-TTY|--no-tty", Rename("-T")),
            ("--index=", Index),
            ("-i|--interactive -t|--tty", Ignore),
            (
                "-d|--detach",
                Refuse("the command ends when `covey exec` ends; put `covey exec` in the background"),
            ),
            ("--privileged", Refuse("the command has the privileges of its task; `-u 0` runs it as root")),
        ],
    },
    Verb {
        name: "ps",
        command: "ps",
        operands: Targets,
        options: &[
            ("-a|--all -q|--quiet", Keep),
            ("--services", Instead("up --only=services")),
            ("--no-trunc --orphans", Ignore),
            ("--format=", FORMAT),
            ("--filter= --status=", Refuse("select jobs with `covey ps -l state=running`")),
        ],
    },
    Verb {
        name: "logs",
        command: "logs",
        operands: Targets,
        options: &[
            ("-f|--follow -t|--timestamps -n|--tail= --since=", Keep),
            ("--index=", Index),
            ("--no-color --no-log-prefix", Ignore),
            ("--until=", Refuse("logs can only be limited with --since and --tail")),
        ],
    },
    Verb {
        name: "start",
        command: "start --wait",
        operands: Targets,
        options: &[("--wait", Ignore), ("--wait-timeout=", Seconds("--timeout"))],
    },
    Verb { name: "stop", command: "stop --wait", operands: Targets, options: &[("-t|--timeout=", GRACE)] },
    Verb {
        name: "restart",
        command: "restart --wait",
        operands: Targets,
        options: &[("--no-deps", Ignore), ("-t|--timeout=", GRACE)],
    },
    Verb {
        name: "kill",
        command: "stop --wait",
        operands: Targets,
        options: &[
            ("--remove-orphans", Ignore),
            ("-s|--signal=", Refuse("send the signal with `covey exec SERVICE kill -HUP 1`")),
        ],
    },
    Verb {
        name: "rm",
        command: "rm",
        operands: Targets,
        // Compose's -v deletes only anonymous volumes, whereas covey's would delete the named ones too.
        options: &[("-s|--stop", Rename("--force")), ("-f|--force -v|--volumes", Ignore)],
    },
    Verb {
        name: "pull",
        command: "up --only=pull",
        operands: Services,
        options: &[
            ("--policy=", Rename("--pull")),
            ("-q|--quiet --ignore-buildable --include-deps --no-parallel", Ignore),
            ("--ignore-pull-failures", Refuse("name the services whose images exist")),
        ],
    },
    Verb {
        name: "build",
        command: "up --only=build",
        operands: Services,
        options: &[
            ("-q|--quiet --with-dependencies --force-rm --parallel", Ignore),
            ("--builder=", Keep),
            ("--no-cache --pull --build-arg= --ssh= -m|--memory= --push --check --print", BUILDER),
        ],
    },
    Verb {
        name: "config",
        command: "job render",
        operands: Files,
        options: &[
            ("-q|--quiet", Instead("up --only=check")),
            ("--services", Instead("up --only=services")),
            ("--images", Instead("up --only=images")),
            (
                "--format= -o|--output= --hash= --volumes --networks --profiles --variables --environment",
                FORMAT,
            ),
            (
                "--no-interpolate --no-normalize --no-consistency --no-path-resolution --resolve-image-digests",
                FORMAT,
            ),
        ],
    },
    Verb {
        name: "cp",
        command: "task cp",
        operands: Paths,
        options: &[
            ("--index=", Index),
            ("--all", Refuse("covey copies to one task; repeat the command with --index")),
            (
                "-a|--archive -L|--follow-link",
                Refuse("copies keep their modes and links, but not their owners"),
            ),
        ],
    },
    Verb {
        name: "scale",
        command: "up --wait --no-deps",
        operands: Counts,
        options: &[("--no-deps", Ignore)],
    },
    Verb {
        name: "images",
        command: "up --only=images",
        operands: Services,
        options: &[("-q|--quiet", Ignore), ("--format=", FORMAT)],
    },
    Verb {
        name: "ls",
        command: "stack ls",
        operands: Plain,
        options: &[("-a|--all", Ignore), ("-q|--quiet --format= --filter=", FORMAT)],
    },
    Verb {
        name: "events",
        command: "report events --follow",
        operands: Plain,
        options: &[("--since=", Keep)],
    },
    Verb {
        name: "stats",
        command: "report top",
        operands: Plain,
        options: &[("--no-stream --format=", FORMAT)],
    },
    Verb {
        name: "version",
        command: "version",
        operands: Plain,
        options: &[("--short", Keep), ("-f|--format=", FORMAT)],
    },
];

/// The commands that covey does not have, with what to do instead.
pub(super) const MISSING: &[(&str, &str)] = &[
    ("attach", "use `covey logs -f SERVICE`, or `covey exec SERVICE sh`"),
    ("create", "covey creates a container when it starts it; use `covey compose up`"),
    ("pause unpause", "covey cannot freeze a container; use `covey stop` and `covey start`"),
    ("port", "`covey ps` shows the published addresses"),
    ("top", "use `covey exec SERVICE ps`, or `covey report top`"),
    ("wait", "`covey wait` waits until steps have succeeded and services are ready"),
    ("watch", "covey does not watch files; run `covey up` after a change"),
    ("push publish", "`covey up` sends built images to the cell; use Docker to push them to a registry"),
    ("commit export", "`covey task cp SERVICE:/PATH -` writes files as an archive"),
    ("volumes", "use `covey volume ls`"),
];

/// The covey commands that also accept the options of the Compose command with the same name.
pub(super) const SHARED: [&str; 8] = ["up", "down", "exec", "ps", "logs", "start", "stop", "restart"];

/// Options of `docker` that a covey command lacks.
pub(super) const DOCKER: &[(&str, &[Options])] = &[
    ("image load", &[("-i|--input -q|--quiet", Ignore)]),
    ("image pull", &[("-q|--quiet", Ignore)]),
    ("image prune", &[("-f|--force -a|--all", Ignore)]),
    ("image login", &[("-u|--username=", Rename("--user"))]),
    ("secret set", &[("-", Ignore)]),
    ("secret create", &[("-", Ignore)]),
    ("show", &[("-f|--format=", FORMAT)]),
    (
        "run",
        &[
            ("-m|--memory=", Refuse("use `--set task.memory=512MiB`")),
            ("--cpus=", Refuse("use `--set task.cpu=2`")),
            (
                "--restart=",
                Refuse("with -d, a task restarts after a failure; see `--set task.restart=always`"),
            ),
            (
                "--network|--net= --link=",
                Refuse("your jobs reach each other by name, without further options"),
            ),
            ("--mount=", Refuse("use `-v SOURCE:PATH`")),
        ],
    ),
];
