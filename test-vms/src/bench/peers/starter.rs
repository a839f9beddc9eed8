//! Helper programs that start containers on request: one for covey's runtime, and `covey-bench` itself for each peer.
//! They are separate processes, so that the measured time contains only the start of the container.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use test_vms::threads::in_parallel;
use test_vms::{Error, Result, binary};

use super::{output, run_silent, runtime};

/// The argument that makes `covey-bench` act as the helper program for a peer.
pub(crate) const HELPER_FLAG: &str = "--peer";

/// A running helper program. It answers each request line with a line of numbers.
pub(crate) struct ContainerStarter {
    /// The runtime's name and version.
    pub(crate) name: String,
    child: Child,
    answers: BufReader<ChildStdout>,
}

impl ContainerStarter {
    /// The helper for covey's runtime. It also creates the bundles in `DIR/peer`, which the peers use.
    pub(crate) fn covey(dir: &Path) -> Result<Self> {
        let program = super::example("cycles")?;
        let mut command = Command::new(program);
        command.arg(binary::covey()?).arg(dir);
        Self::start("covey".to_owned(), command)
    }

    /// The helper for another runtime.
    pub(crate) fn peer(program: &str, dir: &Path) -> Result<Self> {
        let stdout = output(Command::new(program).arg("--version"))?;
        let version = stdout.split_whitespace().nth(2).unwrap_or("?");
        let me = std::env::current_exe().map_err(Error::context("find this program"))?;
        let mut command = Command::new(me);
        command.args([HELPER_FLAG, program]).arg(dir.join("peer"));
        Self::start(format!("{program} {version}"), command)
    }

    fn start(name: String, mut command: Command) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child =
            command.spawn().map_err(|why| Error::Missing(format!("cannot run {command:?}: {why}")))?;
        let Some(answers) = child.stdout.take() else {
            return Err(Error::Missing(format!("no pipes to {command:?}")));
        };
        let mut starter = Self { name, child, answers: BufReader::new(answers) };
        starter.answer()?;
        Ok(starter)
    }

    fn answer(&mut self) -> Result<Vec<u64>> {
        let mut line = String::new();
        match self.answers.read_line(&mut line) {
            Ok(1..) => Ok(line.split_whitespace().filter_map(|word| word.parse().ok()).collect()),
            _ => Err(Error::Missing(format!("the helper program for {} has ended", self.name))),
        }
    }

    fn call<const N: usize>(&mut self, request: &str) -> Result<[u64; N]> {
        let ended = || Error::Missing("the helper program has ended".to_owned());
        let requests = self.child.stdin.as_mut().ok_or_else(ended)?;
        writeln!(requests, "{request}").map_err(|why| {
            Error::Missing(format!("cannot write to the helper program for {}: {why}", self.name))
        })?;
        let numbers = self.answer()?.try_into();
        numbers.map_err(|_| Error::Missing(format!("invalid answer of the helper program for {}", self.name)))
    }

    /// Starts one container, waits for its exit and removes it. Returns wall time and CPU time.
    pub(crate) fn cycle(&mut self) -> Result<(Duration, Duration)> {
        let [wall, cpu] = self.call("cycle")?;
        Ok((Duration::from_micros(wall), Duration::from_micros(cpu)))
    }

    /// Starts `count` sleeping containers, two at a time. Returns the duration, and the PSS and page tables of all
    /// shims in KiB (0 if the runtime has no shims).
    pub(crate) fn starts(&mut self, count: usize) -> Result<(Duration, u64, u64)> {
        let [wall, pss, tables] = self.call(&format!("starts {count}"))?;
        Ok((Duration::from_micros(wall), pss, tables))
    }
}

impl Drop for ContainerStarter {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.child.wait();
    }
}

/// Acts as the helper program for `program`, with the bundles in `dir`.
pub(crate) fn serve(program: &str, dir: &Path) -> Result<()> {
    runtime::hide_unified(program)?;
    println!("ready");
    for (number, line) in std::io::stdin().lock().lines().enumerate() {
        let line = line.map_err(Error::context("read a request"))?;
        let id = |more: &str| format!("covey-bench-{}-{number}{more}", std::process::id());
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["starts", count] => {
                let count: usize =
                    count.parse().map_err(|_| Error::Missing(format!("invalid number {count:?}")))?;
                let ids: Vec<_> = (0..count).map(|number| id(&format!("-{number}"))).collect();
                let begun = Instant::now();
                two_at_a_time(&ids, |id| {
                    run_silent(
                        Command::new(program).args(["run", "-d", "--bundle"]).arg(dir.join("sleep")).arg(id),
                    )
                })?;
                println!("{} 0 0", begun.elapsed().as_micros());
                two_at_a_time(&ids, |id| output(Command::new(program).args(["delete", "-f", id])).map(drop))?;
            }
            _ => {
                let (begun, cpu) = (Instant::now(), children_cpu_micros()?);
                run_silent(
                    Command::new(program).args(["run", "--bundle"]).arg(dir.join("true")).arg(id("")),
                )?;
                println!("{} {}", begun.elapsed().as_micros(), children_cpu_micros()? - cpu);
            }
        }
    }
    Ok(())
}

fn two_at_a_time(ids: &[String], each: impl Fn(&String) -> Result<()> + Sync) -> Result<()> {
    in_parallel(0..2, |thread| ids.iter().skip(thread).step_by(2).try_for_each(&each))
}

/// CPU time in microseconds of all child processes that have been waited for, including their own children.
fn children_cpu_micros() -> Result<i64> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN).map_err(Error::context("read the CPU time"))?;
    Ok(usage.user_time().num_microseconds() + usage.system_time().num_microseconds())
}
