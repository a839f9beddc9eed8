//! CPU affinity. Clients and the agent run on one core and the measured tasks on another, so that they do not disturb
//! each other.

use std::fs;

use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;
use test_vms::lab::Lab;
use test_vms::node::Node;
use test_vms::threads::joined;
use test_vms::{Error, Result};

use crate::measure::band;

/// The core for the services and the tasks beside them.
pub(crate) const MEASURED_CPU: usize = 0;
/// The core for everything else, including agents and clients.
pub(crate) const CLIENT_CPU: usize = 1;
/// The node's CPU weight, as a multiple of one busy process. It is high so that other processes on the
/// machine barely affect the node.
const NODE_CPU_WEIGHT: u64 = 100;

/// Pins the agent to its core. Tasks must be pinned after their start with [`pin_tasks`].
pub(crate) fn pin_agent(node: &Node) -> Result<()> {
    require_two_cpus()?;
    node.cgroups.set_cpu_weight(NODE_CPU_WEIGHT)?;
    pin(node.agent_pid().cast_signed(), CLIENT_CPU)
}

/// Pins this thread and the agents of a lab to one core. The agents' other processes get the other core, and so do all
/// tasks from their start: they are children of each agent's fork server, which exists already.
pub(crate) fn pin_hosts(lab: &Lab) -> Result<()> {
    require_two_cpus()?;
    set_affinity(0, CLIENT_CPU).map_err(Error::context("pin this thread"))?;
    for host in lab.hosts()? {
        let agent = lab.agent_pid(&host)?;
        for pid in lab.processes(&host)? {
            pin(pid, if Some(pid) == agent { CLIENT_CPU } else { MEASURED_CPU })?;
        }
    }
    Ok(())
}

/// Pins all processes of a host to one core, as if the host were a machine with only that core.
pub(crate) fn pin_host(lab: &Lab, host: &str, core: usize) -> Result<()> {
    require_two_cpus()?;
    lab.processes(host)?.into_iter().try_for_each(|pid| pin(pid, core))
}

fn require_two_cpus() -> Result<()> {
    match std::thread::available_parallelism().map_or(1, usize::from) {
        2.. => Ok(()),
        _ => Err(Error::Missing(
            "this benchmark needs two CPUs: one for the clients, one for the measured tasks".to_owned(),
        )),
    }
}

/// Pins all containers of a node to the measured core.
pub(crate) fn pin_tasks(node: &Node) -> Result<()> {
    let tasks = band::ALL.iter().flat_map(|name| band::pids(node, name));
    tasks.into_iter().try_for_each(|pid| pin(pid, MEASURED_CPU))
}

/// Pins all threads of a process; new threads inherit the affinity. A thread that has ended is skipped.
fn pin(pid: i32, core: usize) -> Result<()> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.filter_map(|thread| thread.file_name().to_str()?.parse().ok()).try_for_each(|thread| {
        match set_affinity(thread, core) {
            Err(nix::Error::ESRCH) | Ok(()) => Ok(()),
            Err(why) => Err(Error::Missing(format!("cannot pin thread {thread} to CPU {core}: {why}"))),
        }
    })
}

/// Calls `act` in a thread on the clients' core with real-time priority, so that the results do not include its
/// own scheduling delays. If the kernel refuses the priority, the thread runs with the normal one.
pub(crate) fn as_client<T: Send>(act: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    joined(std::thread::scope(|scope| scope.spawn(|| pin_client().and_then(|()| act())).join()))
}

fn pin_client() -> Result<()> {
    set_affinity(0, CLIENT_CPU).map_err(Error::context(format!("pin the client to CPU {CLIENT_CPU}")))?;
    let priority = libc::sched_param { sched_priority: 1 };
    // SAFETY: the parameter is valid for the call.
    let _ = unsafe {
        libc::sched_setscheduler(0, libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK, &raw const priority)
    };
    Ok(())
}

fn set_affinity(thread: i32, core: usize) -> nix::Result<()> {
    let mut set = CpuSet::new();
    set.set(core)?;
    sched_setaffinity(Pid::from_raw(thread), &set)
}
