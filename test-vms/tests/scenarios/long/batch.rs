//! Schedules and pipelines under kills. The evidence is what the containers have written into their volumes.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use test_vms::jobs::items;
use test_vms::random::Random;

use super::rounds;
use crate::scenarios::fixture::Cell;

const KILL_INTERVAL: Duration = Duration::from_secs(10);
/// The steps of the pipeline, and their counts.
const STEPS: [(&str, usize); 3] = [("extract", 5), ("transform", 20), ("report", 3)];
const PIPELINE_TIMEOUT: Duration = Duration::from_secs(180);

/// Submits a batch job whose tasks run a shell script.
fn submit(cell: &Cell, name: &str, keys: &str, script: &str) {
    let text = format!(
        "name = '{name}'\nkind = 'batch'\n{keys}\n[task]\nimage = 'file:///bin/busybox'\ncpu = '100m'\nmemory = '16MiB'\n\
         command = ['/busybox', 'sh', '-c', '{script}']\nvolumes = [{{ name = 'out', path = '/out' }}]\n"
    );
    cell.submit("h1", &cell.file("job.toml", &text));
}

/// The lines of a file in the volumes of a job's indexes, on all hosts.
fn lines(cell: &Cell, job: &str, count: usize, file: &str) -> Vec<String> {
    let mut all = Vec::new();
    for host in &cell.others(&[]) {
        // Only the host's processes see its disk.
        let pid = cell.agent_pid(host).ok().flatten().unwrap_or(0);
        let dir = cell.dir(host);
        for index in 0..count {
            let path =
                format!("/proc/{pid}/root{}/data/volumes/root/{job}/{index}/out/{file}", dir.display());
            all.extend(std::fs::read_to_string(path).unwrap_or_default().lines().map(str::to_owned));
        }
    }
    all
}

/// Kills the placer's agent, and starts it again when another node has taken over.
fn kill_placer(cell: &Cell) {
    let placer = cell.placer("h1");
    cell.kill_agent(&placer).unwrap();
    let other = &cell.others(&[&placer])[0];
    cell.wait("another placer", || if cell.placer(other) == placer { Err(placer.clone()) } else { Ok(()) });
    cell.start_agent(&placer).unwrap();
    cell.wait_whole();
}

#[test]
#[ignore = "slow: run by make long"]
fn a_schedule_runs_once_each_second_while_placers_are_killed() {
    let count = rounds(120);
    let cell = Cell::new("long-schedule", 5);
    submit(&cell, "tick", "schedule = '@every 1s'\nkeep_runs = 1000", "echo ${COVEY_RUN_TIME} >> /out/done");
    let begun = Instant::now();
    let kills = count as u32 / KILL_INTERVAL.as_secs() as u32;
    let mut random = Random(1);
    for round in 0..kills {
        // Choose a random offset within the second.
        let at = KILL_INTERVAL * round + KILL_INTERVAL / 2 + Duration::from_millis(random.below(1000));
        sleep(at.saturating_sub(begun.elapsed()));
        kill_placer(&cell);
    }
    let runs = cell.wait("the runs have succeeded", || {
        let job = cell.json("h1", &["job", "tick"])?;
        let runs = job["schedule"]["runs"].as_array().and_then(|runs| runs.get(..count));
        let runs = runs.filter(|runs| runs.iter().all(|run| run["state"] == "succeeded"));
        runs.map(<[Value]>::to_vec).ok_or(job["reason"].to_string())
    });
    let times: Vec<&str> = runs.iter().filter_map(|run| run["time"].as_str()).collect();
    assert_eq!(times.len(), count);
    for pair in times.windows(2) {
        assert_eq!((second_of_day(pair[0]) + 1) % 86_400, second_of_day(pair[1]), "{times:?}");
    }
    let written = lines(&cell, "tick", 1, "done");
    for time in times {
        assert_eq!(
            written.iter().filter(|line| *line == time).count(),
            1,
            "the containers of the run at {time}"
        );
    }
}

/// The second of the day of a time in RFC 3339.
fn second_of_day(time: &str) -> u32 {
    time.get(11..19).unwrap_or_default().split(':').fold(0, |sum, part| 60 * sum + part.parse().unwrap_or(0))
}

#[test]
#[ignore = "slow: run by make long"]
fn a_pipeline_keeps_its_order_and_each_index_succeeds_once_while_tasks_are_killed() {
    let cell = Cell::new("long-pipeline", 5);
    // The work is `sleep`, which is what gets killed. A kill between the last write and the exit would look like a second success.
    let script = "/busybox cat /proc/uptime >> /out/began && /busybox sleep 1 && /busybox cat /proc/uptime >> /out/ended && \
                  echo ${COVEY_INDEX} >> /out/done";
    let mut random = Random(1);
    let mut kills = 0;

    for round in 0..rounds(5) {
        let steps = STEPS.map(|(step, tasks)| (format!("{step}-{round}"), tasks));
        let mut after = String::new();
        for (job, tasks) in &steps {
            submit(&cell, job, &format!("count = {tasks}\nretries = 100\nafter = [{after}]"), script);
            after = format!("'{job}'");
        }
        kills += disturb(&cell, &mut random);
        let mut last_end = 0.0;
        for (job, tasks) in &steps {
            let done = lines(&cell, job, *tasks, "done");
            assert_eq!(cell.json("h1", &["job", job]).unwrap()["succeeded"], *tasks);
            assert_eq!(done.len(), *tasks, "{job}: {done:?}");
            assert_eq!(BTreeSet::from_iter(&done).len(), *tasks, "{job}: {done:?}");
            let uptimes = |file| {
                lines(&cell, job, *tasks, file)
                    .into_iter()
                    .filter_map(|line| line.split(' ').next()?.parse::<f64>().ok())
            };
            assert!(
                uptimes("began").all(|began| began >= last_end),
                "{job} began before its predecessor had ended"
            );
            last_end = uptimes("ended").fold(0.0, f64::max);
        }
    }
    assert!(kills > 0, "no task was killed");
}

/// Kills tasks at random, and the placer once, until all jobs have succeeded. Returns the number of killed tasks.
fn disturb(cell: &Cell, random: &mut Random) -> usize {
    let begun = Instant::now();
    let placer_round = random.below(20);
    let mut kills = 0;
    for round in (0..).take_while(|_| begun.elapsed() < PIPELINE_TIMEOUT) {
        sleep(Duration::from_millis(200));
        for host in &cell.others(&[]) {
            for (pid, line) in cell.command_lines(host).unwrap() {
                if line.starts_with(b"/busybox\0sleep") && random.below(12) == 0 {
                    kills += usize::from(kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok());
                }
            }
        }
        if round == placer_round {
            kill_placer(cell);
        }
        if round >= placer_round
            && items(cell.json("h1", &["jobs"]).unwrap()).iter().all(|job| job["state"] == "succeeded")
        {
            break;
        }
    }
    kills
}
