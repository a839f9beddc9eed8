//! The machines of the story, and the commands that are typed on them. All that differs between the kinds of hosts is here.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    env, fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
    thread::sleep,
    time::{Duration, Instant},
};

use serde_json::Value;
use tempfile::TempDir;
use test_vms::{
    binary, debian,
    lab::{Lab, LabConfig, Limits},
    programs::domains::{ACME_HOST, address},
    steady_load::enter_network,
};

pub(crate) const LARGE: Limits = Limits { cpu_milli: 2000, memory_bytes: 1536 << 20, disk_bytes: 3 << 30 };
pub(crate) const SMALL: Limits = Limits { cpu_milli: 1500, memory_bytes: 1 << 30, disk_bytes: 2 << 30 };

/// The version with which the week begins. It comes before every other version of 2.x.
const OLDER_VERSION: &str = "2.0.0-0";

/// The unit of an agent that was set up by hand.
const UNIT: &str = "[Unit]\nStartLimitIntervalSec=0\n[Service]\nExecStart=AGENT\nRestart=always\nRestartSec=2\n\
                    KillMode=process\nDelegate=yes\n[Install]\nWantedBy=multi-user.target\n";

type Timed = (String, Duration);

/// A lab whose first host stands for the internet: it has the clients and the ACME server.
pub(crate) struct Team {
    pub(crate) lab: Lab,
    /// The working directory of all commands, shared by all hosts.
    files: TempDir,
    /// The package to install. If it is set, the hosts are virtual machines.
    package: Option<PathBuf>,
    /// Each step with its commands and their times.
    steps: RefCell<Vec<(&'static str, Vec<Timed>)>>,
    /// The first machine of the cell, from which the others take their time.
    clock: RefCell<Option<String>>,
}

impl Team {
    pub(crate) fn new() -> Self {
        let name = env::var("COVEY_LAB").unwrap_or_else(|_| "week".to_owned());
        Lab::down(&name).unwrap();
        let package = env::var_os("COVEY_PACKAGE").filter(|path| !path.is_empty());
        let package =
            package.map(|path| fs::canonicalize(path).expect("there is no package: run `make deb`"));
        let lab = Lab::create(&LabConfig::new(&name, 1, binary::covey().unwrap())).unwrap();
        let (steps, clock) = Default::default();
        let team = Self { lab, files: tempfile::tempdir().unwrap(), package, steps, clock };
        if let Some(package) = &team.package {
            fs::copy(package, team.files.path().join("covey.deb")).unwrap();
        }
        team
    }

    /// Removes the lab, and returns the table of times.
    pub(crate) fn end(self) -> String {
        Lab::down(self.lab.name()).unwrap();
        let mut table = String::from("\n| command | seconds |\n|---|---:|\n");
        for (step, commands) in self.steps.take() {
            let sum: Duration = commands.iter().map(|(_, took)| *took).sum();
            table += &format!("| **{step}** | **{:.2}** |\n", sum.as_secs_f64());
            table.extend(
                commands.iter().map(|(line, took)| format!("| {line} | {:.2} |\n", took.as_secs_f64())),
            );
        }
        table
    }

    pub(crate) fn step(&self, name: &'static str) {
        println!("\n== {name}");
        self.steps.borrow_mut().push((name, Vec::new()));
    }

    fn note(&self, what: String, begun: Instant) {
        println!("{:7.2} s  {what}", begun.elapsed().as_secs_f64());
        self.steps.borrow_mut().last_mut().unwrap().1.push((what, begun.elapsed()));
    }

    /// How long a command or a condition may take. It only ends a test that hangs.
    fn patience(&self) -> Duration {
        Duration::from_secs(if self.package.is_some() { 3600 } else { 600 })
    }

    /// Runs `work` in a thread in the network of the clients.
    pub(crate) fn outside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let pid = self.lab.holder_pid(ACME_HOST).unwrap();
        std::thread::scope(|scope| scope.spawn(|| enter_network(pid).map(|()| work())).join())
            .unwrap()
            .unwrap()
    }

    pub(crate) fn address(&self, host: &str, port: u16) -> SocketAddr {
        address(&self.lab, host, port).unwrap()
    }

    /// Translates a path on this machine to the path at which the hosts see the file.
    pub(crate) fn path(&self, path: &Path) -> String {
        format!("{}{}", if self.package.is_some() { "/machine" } else { "" }, path.display())
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.files.path().join(name), text).unwrap();
    }

    /// Links a file of this machine into the commands' working directory.
    pub(crate) fn link(&self, name: &str, to: &Path) {
        std::os::unix::fs::symlink(self.path(to), self.files.path().join(name)).unwrap();
    }

    /// Runs a shell command and returns its stdout, or all its output if it fails. The prompt `ann@h2` runs
    /// it on h2 as ann, with that user's own logins.
    pub(crate) fn shell(&self, prompt: &str, command: &str) -> Result<String, String> {
        let (user, host) = prompt.split_once('@').unwrap_or(("root", prompt));
        let script = format!(
            "export PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin; cd {}; export XDG_CONFIG_HOME=$PWD/{user}\n{command}",
            self.path(self.files.path())
        );
        let mut shell = self.lab.exec(host, "/usr/bin/timeout").unwrap();
        shell.arg(self.patience().as_secs().to_string()).args(["/bin/sh", "-ec", &script]);
        let output = shell.env("DEBIAN_FRONTEND", "noninteractive").stdin(Stdio::null()).output().unwrap();
        let [out, err] =
            [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
        if output.status.success() { Ok(out) } else { Err(format!("{out}{err}{}", output.status)) }
    }

    fn timed(&self, prompt: &str, command: &str) -> Result<String, String> {
        let begun = Instant::now();
        let result = self.shell(prompt, command);
        let words: Vec<_> =
            command.split(' ').map(|it| if it.starts_with("covey1.") { "…" } else { it }).collect();
        self.note(format!("`{prompt}$ {}`", words.join(" ")), begun);
        result
    }

    /// A command of the story, which must succeed. Returns its stdout.
    #[track_caller]
    pub(crate) fn run(&self, prompt: &str, command: &str) -> String {
        self.timed(prompt, command).map_err(|said| println!("{said}")).expect(command)
    }

    /// A command of the story, which must fail for this reason.
    #[track_caller]
    pub(crate) fn refused(&self, prompt: &str, command: &str, reason: &str) {
        let said = self.timed(prompt, command).expect_err(command);
        assert!(said.contains(reason), "{command}: expected `{reason}`: {said}");
    }

    /// Returns the items of a list, or none if the command fails. This is a check and does not count as a
    /// command of the story.
    pub(crate) fn items(&self, prompt: &str, verb: &str) -> Vec<Value> {
        let said = self.shell(prompt, &format!("covey {verb} --json")).unwrap_or_default();
        let list: Value = serde_json::from_str(&said).unwrap_or_default();
        list["items"].as_array().cloned().unwrap_or_default()
    }

    /// The nodes on which the job runs.
    pub(crate) fn nodes_of(&self, prompt: &str, job: &str) -> BTreeSet<String> {
        let tasks = self.items(prompt, &format!("tasks {job}"));
        let running = tasks.iter().filter(|task| task["state"] == "running");
        running.filter_map(|task| Some(task["node"].as_str()?.to_owned())).collect()
    }

    /// Waits for a condition.
    #[track_caller]
    pub(crate) fn wait(&self, what: &str, mut holds: impl FnMut() -> bool) {
        let begun = Instant::now();
        while !holds() {
            assert!(begun.elapsed() < self.patience(), "timed out: {what}");
            sleep(self.patience() / 3000);
        }
    }

    /// Waits for a condition that users would also wait for, so the time counts as part of the step.
    #[track_caller]
    pub(crate) fn until(&self, what: &str, holds: impl FnMut() -> bool) {
        let begun = Instant::now();
        self.wait(what, holds);
        self.note(format!("until {what}"), begun);
    }

    /// A new machine without covey.
    pub(crate) fn add(&self, host: &str, limits: Limits) {
        let root = self.package.as_ref().map(|_| debian::bookworm().unwrap());
        self.lab.add_bare_host(host, limits, root.as_deref()).unwrap();
        // The clocks of virtual machines run slow, so that of a new one is ahead.
        let first = self.clock.borrow_mut().get_or_insert_with(|| host.to_owned()).clone();
        if root.is_some() && first != host {
            let now = self.shell(&first, "date +%s.%N").unwrap();
            self.shell(host, &format!("date -s @{now}")).unwrap();
        }
    }

    /// Cuts the power. The next machine that is added takes its time from `clock`.
    pub(crate) fn crash(&self, host: &str, clock: Option<&str>) {
        self.lab.crash(host).unwrap();
        self.clock.replace(clock.map(str::to_owned));
    }

    /// Installs the package on a virtual machine, or the binary on any other host.
    pub(crate) fn install(&self, host: &str) {
        match self.package {
            Some(_) => drop(self.run(host, "apt install --yes ./covey.deb")),
            None => {
                drop(self.run(host, &format!("ln -s {} /usr/bin/covey", binary::covey().unwrap().display())))
            }
        }
    }

    /// Makes a new machine the first node of a cell. Returns the command that it prints for the others.
    pub(crate) fn init(&self, host: &str) -> String {
        self.install(host);
        let said = self.run(host, "covey init");
        said.lines().find_map(|line| line.split_once("./covey.deb && ")).expect(&said).1.to_owned()
    }

    pub(crate) fn join(&self, host: &str, line: &str) {
        self.install(host);
        self.run(host, line);
    }

    /// Sets up an agent by hand. It is the binary under test with the stamp of an older version.
    pub(crate) fn start_previous(&self, host: &str, options: &str) {
        let previous = self.files.path().join("covey-older");
        if !previous.exists() {
            binary::variant(&previous, OLDER_VERSION, binary::Defect::None).unwrap();
        }
        let previous = self.path(&previous);
        let at = self.address(host, 7411);
        let agent = format!("/usr/local/bin/covey agent --data /var/lib/covey --advertise {at} {options}");
        let start = match self.package {
            Some(_) => format!(
                "echo '{}' > /etc/systemd/system/covey.service; systemctl enable --now covey",
                UNIT.replace("AGENT", &agent)
            ),
            None => format!("{agent} > /var/log/previous.log 2>&1 & echo $! > /run/previous.pid"),
        };
        self.shell(host, &format!("ln -s {previous} /usr/local/bin/covey; {start}")).unwrap();
        self.until(&format!("{OLDER_VERSION} runs on {host}"), || !self.items(host, "nodes").is_empty());
    }

    /// Stops the manually installed agent, and deletes its unit and binary.
    pub(crate) fn remove_previous(&self, host: &str) {
        if self.package.is_some() {
            self.run(host, "systemctl disable --now covey");
            self.run(host, "rm /etc/systemd/system/covey.service && systemctl daemon-reload");
        } else {
            self.run(host, "kill $(cat /run/previous.pid) && flock /var/lib/covey/lock true");
        }
        self.run(host, "rm /usr/local/bin/covey");
    }
}
