//! Schedules and pipelines under kills. The evidence is what the containers have written into their volumes.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use test_vms::Result;

use super::{Cell, items, wait};
use crate::random::Random;
use crate::report::show_check;

const KILL_INTERVAL: Duration = Duration::from_secs(10);
/// The steps of the pipeline, and their counts.
const STEPS: [(&str, usize); 3] = [("extract", 5), ("transform", 20), ("report", 3)];
const PIPELINE_TIMEOUT: Duration = Duration::from_secs(180);

/// Submits a batch job whose tasks run a shell script.
fn submit(cell: &Cell, name: &str, keys: &str, script: &str) -> Result<()> {
    let text = format!(
        "name = '{name}'\nkind = 'batch'\n{keys}\n[task]\nimage = 'file:///bin/busybox'\nmemory = '16MiB'\n\
         command = ['/busybox', 'sh', '-c', '{script}']\nvolumes = [{{ name = 'out', path = '/out' }}]\n"
    );
    cell.submit("h1", "job.toml", &text, &[])
}

/// The lines of a file in the volumes of a job's indexes, on all hosts.
fn lines(cell: &Cell, job: &str, count: usize, file: &str) -> Vec<String> {
    let mut all = Vec::new();
    for host in &cell.hosts {
        // Only the host's processes see its disk.
        let (pid, dir) = (cell.agent_pid(host).ok().flatten().unwrap_or(0), cell.dir(host));
        for index in 0..count {
            let path =
                format!("/proc/{pid}/root{}/data/volumes/root/{job}/{index}/out/{file}", dir.display());
            all.extend(std::fs::read_to_string(path).unwrap_or_default().lines().map(str::to_owned));
        }
    }
    all
}

/// Kills the placer's agent, and starts it again when another node has taken over.
fn kill_placer(cell: &Cell) -> Result<()> {
    let placer = cell.placer("h1")?;
    cell.kill_agent(&placer)?;
    let other = cell.others(&placer)[0];
    wait("another placer", || cell.placer(other).ok().filter(|new| *new != placer).ok_or(placer.clone()))?;
    cell.start_agent(&placer)?;
    cell.wait_whole()
}

pub(crate) fn schedule(count: usize) -> Result<bool> {
    let (cell, _) = Cell::up()?;
    submit(&cell, "tick", "schedule = '@every 1s'\nkeep_runs = 1000", "echo ${COVEY_RUN_TIME} >> /out/done")?;
    let (begun, kills) = (Instant::now(), count as u32 / KILL_INTERVAL.as_secs() as u32);
    let mut random = Random(1);
    for round in 0..kills {
        // At any moment of a second.
        let at = KILL_INTERVAL * round + KILL_INTERVAL / 2 + Duration::from_millis(random.below(1000));
        sleep(at.saturating_sub(begun.elapsed()));
        kill_placer(&cell)?;
    }
    let runs = wait("the runs have succeeded", || {
        let job = cell.json("h1", &["job", "tick"])?;
        let runs = job["schedule"]["runs"].as_array().and_then(|runs| runs.get(..count));
        let runs = runs.filter(|runs| runs.iter().all(|run| run["state"] == "succeeded"));
        runs.map(<[Value]>::to_vec).ok_or(job["reason"].to_string())
    })?;
    let times: Vec<&str> = runs.iter().filter_map(|run| run["time"].as_str()).collect();
    let gaps =
        times.windows(2).filter(|two| (second_of_day(two[0]) + 1) % 86_400 != second_of_day(two[1])).count();
    let written = lines(&cell, "tick", 1, "done");
    let once = times.iter().filter(|time| written.iter().filter(|line| line == *time).count() == 1).count();
    let mut delays: Vec<u64> = runs.iter().filter_map(|run| run["delay_ms"].as_u64()).collect();
    delays.sort_unstable();
    if let (Some(median), Some(worst)) = (delays.get(count / 2), delays.last()) {
        println!("  ({kills} placers killed; from a time to its run: median {median} ms, worst {worst} ms)");
    }
    Ok(show_check("each second has exactly one run", gaps == 0, &format!("{gaps} lost or repeated"))
        & show_check("the container of each ran exactly once", once == count, &format!("{once} of {count}")))
}

/// Of a time in RFC 3339.
pub(super) fn second_of_day(time: &str) -> u32 {
    time.get(11..19).unwrap_or_default().split(':').fold(0, |sum, part| 60 * sum + part.parse().unwrap_or(0))
}

pub(crate) fn pipeline(count: usize) -> Result<bool> {
    let (cell, _) = Cell::up()?;
    // The work is `sleep`, which is what gets killed. A kill between the last write and the exit would look like a second success.
    let script = "/busybox cat /proc/uptime >> /out/began && /busybox sleep 1 && /busybox cat /proc/uptime >> /out/ended && \
                  echo ${COVEY_INDEX} >> /out/done";
    let (mut random, mut kills, mut exact, mut early) = (Random(1), 0, 0, 0);
    for round in 0..count {
        let (steps, mut after) =
            (STEPS.map(|(step, tasks)| (format!("{step}-{round}"), tasks)), String::new());
        for (job, tasks) in &steps {
            submit(&cell, job, &format!("count = {tasks}\nretries = 100\nafter = [{after}]"), script)?;
            after = format!("'{job}'");
        }
        kills += disturb(&cell, &mut random)?;
        let mut last_end = 0.0;
        for (job, tasks) in &steps {
            let done = lines(&cell, job, *tasks, "done");
            let recorded = cell.json("h1", &["job", job])?["succeeded"] == *tasks;
            exact +=
                usize::from(recorded && done.len() == *tasks && BTreeSet::from_iter(&done).len() == *tasks);
            let uptimes = |file| {
                lines(&cell, job, *tasks, file)
                    .into_iter()
                    .filter_map(|line| line.split(' ').next()?.parse::<f64>().ok())
            };
            early += uptimes("began").filter(|began| *began < last_end).count();
            last_end = uptimes("ended").fold(0.0, f64::max);
        }
    }
    let all = count * STEPS.len();
    Ok(show_check("tasks were killed", kills > 0, &format!("{kills}, and the placer once in each pipeline"))
        & show_check("each index succeeded exactly once", exact == all, &format!("in {exact} of {all} jobs"))
        & show_check("no task began before its predecessors ended", early == 0, &format!("{early} did")))
}

/// Kills tasks at random, and the placer once, until all jobs have succeeded. Returns the number of killed tasks.
fn disturb(cell: &Cell, random: &mut Random) -> Result<usize> {
    let (begun, placer_round, mut kills) = (Instant::now(), random.below(20), 0);
    for round in (0..).take_while(|_| begun.elapsed() < PIPELINE_TIMEOUT) {
        sleep(Duration::from_millis(200));
        for host in &cell.hosts {
            for (pid, line) in cell.command_lines(host)? {
                if line.starts_with(b"/busybox\0sleep") && random.below(12) == 0 {
                    kills += usize::from(kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok());
                }
            }
        }
        if round == placer_round {
            kill_placer(cell)?;
        }
        if round >= placer_round
            && items(cell.json("h1", &["jobs"])?).iter().all(|job| job["state"] == "succeeded")
        {
            break;
        }
    }
    Ok(kills)
}
