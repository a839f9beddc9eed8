//! The machines of a story, the commands that are typed on them, and the record of what failed.

use std::{
    fs,
    net::SocketAddr,
    os::unix::fs::symlink,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    process::Stdio,
    sync::Mutex,
    time::{Duration, Instant},
};

use serde_json::Value;
use tempfile::TempDir;
use test_vms::{
    binary,
    lab::{self, Lab, LabConfig},
    programs::domains::{ACME_HOST, address},
    threads::in_network,
    wait::{self, Polled},
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

struct Step {
    name: String,
    begun: Instant,
}

/// A lab whose first host stands for the internet: it has the clients and the ACME server, but no agent.
pub(crate) struct Team {
    pub(crate) lab: Lab,
    /// How long a command or a condition may take. It only ends a step that hangs.
    pub(crate) timeout: Duration,
    /// The working directory of all commands, shared by all hosts.
    files: TempDir,
    steps: Mutex<Vec<Step>>,
    failures: Mutex<Vec<String>>,
}

impl Team {
    /// Creates the lab `name`, in place of the lab of an earlier run.
    pub(crate) fn new(name: &str) -> Self {
        Lab::down(name).unwrap();
        let mut config = LabConfig::new(name, 1, binary::covey().unwrap());
        config.limits.disk_bytes = 6 << 30;
        let team = Self {
            lab: Lab::create(&config).unwrap(),
            timeout: Duration::from_secs(240),
            files: tempfile::tempdir().unwrap(),
            steps: Mutex::default(),
            failures: Mutex::default(),
        };
        fs::create_dir(team.path("bin")).unwrap();
        symlink(&config.binary, team.path("bin/covey")).unwrap();
        team.begin("Prepare the files and the machines");
        team
    }

    /// Prints the times and the failures, and returns whether the story passed.
    pub(crate) fn finish(self) -> bool {
        self.begin("Summary");
        for pair in self.steps.lock().unwrap().windows(2) {
            println!("{:7.1} s  {}", (pair[1].begun - pair[0].begun).as_secs_f64(), pair[0].name);
        }
        let failures = self.failures.lock().unwrap().clone();
        if failures.is_empty() {
            Lab::down(self.lab.name()).unwrap();
            return true;
        }
        println!("\n{}", failures.join("\n"));
        self.power_off_and_keep_logs();
        false
    }

    /// A lab that kept running would slow down the next part.
    fn power_off_and_keep_logs(&self) {
        for (host, _) in self.lab.state().unwrap().hosts.iter().filter(|(_, host)| host.power) {
            if self.lab.has_own_files(host) {
                let log = self.shell(host, "cat /var/log/covey.log").unwrap_or_default();
                fs::write(self.lab.dir(host).join("agent.log"), log).unwrap();
            }
            self.lab.crash(host).unwrap();
        }
        let name = self.lab.name();
        let directory = lab::directory(name);
        println!("The logs and disks stay in {} until `covey-lab --name {name} down`.", directory.display());
    }

    fn begin(&self, name: &str) {
        println!("\n== {name}");
        self.steps.lock().unwrap().push(Step { name: name.to_owned(), begun: Instant::now() });
    }

    /// Runs a step, and returns whether it reached its end. A panic is recorded as a failure, and ends only this step.
    pub(crate) fn step(&self, name: &str, work: impl FnOnce()) -> bool {
        self.begin(name);
        let Err(panic) = catch_unwind(AssertUnwindSafe(work)) else { return true };
        let message = panic.downcast_ref::<String>().and_then(|text| text.lines().next());
        self.fail(Instant::now(), message.unwrap_or("the step panicked"));
        false
    }

    /// Describes a moment by the step that it fell in.
    pub(crate) fn moment(&self, at: Instant) -> String {
        let steps = self.steps.lock().unwrap();
        let step = steps.iter().rfind(|step| step.begun <= at).unwrap();
        format!("[{}, +{:.1} s]", step.name, (at - step.begun).as_secs_f64())
    }

    /// Records a failure, and lets the story continue.
    pub(crate) fn fail(&self, at: Instant, what: &str) {
        let line = format!("FAILED {} {what}", self.moment(at));
        println!("{line}");
        self.failures.lock().unwrap().push(line);
    }

    /// Runs `work` in a thread in the network of the clients. The threads that it starts inherit that network.
    pub(crate) fn outside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        in_network(self.lab.holder_pid(ACME_HOST).unwrap(), || Ok(work())).unwrap()
    }

    pub(crate) fn address(&self, host: &str, port: u16) -> SocketAddr {
        address(&self.lab, host, port).unwrap()
    }

    /// The path of a file in the commands' working directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.files.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    /// Replaces a text, which must exist, in a file of the working directory.
    pub(crate) fn edit(&self, name: &str, old: &str, new: &str) {
        let text = fs::read_to_string(self.path(name)).unwrap();
        assert!(text.contains(old), "{name} does not contain `{old}`");
        self.write(name, &text.replacen(old, new, 1));
    }

    /// Runs a shell command and returns its stdout, or all its output if it fails. The prompt `ann@h2` runs
    /// it on h2 with the logins of ann.
    pub(crate) fn shell(&self, prompt: &str, command: &str) -> test_vms::Result<String> {
        let (user, host) = prompt.split_once('@').unwrap_or(("root", prompt));
        let files = self.files.path().display();
        // A virtual machine gets covey from the package.
        let enter = match self.lab.state().unwrap().hosts[host].vm {
            true => format!("cd /machine{files}"),
            false => format!("cd {files}; PATH=$PWD/bin:$PATH"),
        };
        let script = format!(
            "export PATH=/usr/sbin:/usr/bin:/sbin:/bin; unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY\n\
             {enter}; export XDG_CONFIG_HOME=$PWD/{user}\n{command}"
        );
        let mut shell = self.lab.exec(host, "/usr/bin/timeout")?;
        shell.arg(self.timeout.as_secs().to_string()).args(["/bin/sh", "-ec", &script]);
        let output = shell.env("DEBIAN_FRONTEND", "noninteractive").stdin(Stdio::null()).output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            Ok(stdout)
        } else {
            Err(test_vms::Error::Missing(format!("{stdout}{stderr}{}", output.status)))
        }
    }

    fn timed(&self, prompt: &str, command: &str) -> test_vms::Result<String> {
        let begun = Instant::now();
        let result = self.shell(prompt, command);
        let words: Vec<_> =
            command.split(' ').map(|it| if it.starts_with("covey1.") { "…" } else { it }).collect();
        println!("{:7.1} s  {prompt}$ {}", begun.elapsed().as_secs_f64(), words.join(" "));
        result
    }

    /// A command of the story, which must succeed. Returns its stdout.
    pub(crate) fn run(&self, prompt: &str, command: &str) -> String {
        self.timed(prompt, command).unwrap_or_else(|said| panic!("`{command}` failed\n{said}"))
    }

    /// A command of the story, which must fail for this reason.
    pub(crate) fn refused(&self, prompt: &str, command: &str, reason: &str) {
        let said = self.timed(prompt, command).expect_err(command).to_string();
        assert!(said.contains(reason), "`{command}` did not say `{reason}`\n{said}");
    }

    /// Waits until `look` succeeds, and returns its value.
    pub(crate) fn until<T>(&self, what: &str, mut look: impl FnMut() -> Polled<T>) -> T {
        let begun = Instant::now();
        let result = wait::until(what, self.timeout, POLL_INTERVAL, || Ok(look()));
        println!("{:7.1} s  until {what}", begun.elapsed().as_secs_f64());
        result.unwrap_or_else(|why| panic!("{why}"))
    }

    /// The items that a covey command lists.
    pub(crate) fn items(&self, prompt: &str, verb: &str) -> Polled<Vec<Value>> {
        let said = self.shell(prompt, &format!("covey {verb} --json"))?;
        let list: Value = serde_json::from_str(&said).unwrap_or_default();
        list["items"].as_array().cloned().ok_or(said)
    }

    /// Adds a machine on which covey can be installed.
    pub(crate) fn add_bare(&self, host: &str) {
        self.lab.add_bare_host(host, self.lab.state().unwrap().limits, None).unwrap();
    }

    /// Makes a machine the first node of a cell. Returns the command that it prints for the others.
    pub(crate) fn init(&self, host: &str) -> String {
        let said = self.run(host, "covey init");
        said.lines().find_map(|line| line.split_once("./covey.deb && ")).expect(&said).1.to_owned()
    }
}
