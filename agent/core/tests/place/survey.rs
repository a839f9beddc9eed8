//! Problems and summaries of a real placer core, whose nodes start every task that they are offered.

mod cell;
mod kinds;
mod mirror_status;
mod status;

use api::observe::summary::{Condition, JobFilter};
use ledger::{Command, UpdateVerb};
use model::{
    ids::NodeId,
    job::Band,
    node::IndexVolumes,
    problem::{Problem, ProblemKind, Severity},
    resources::Resources,
    task::{Cause, Exit},
};
use serde_json::json;

use self::cell::{ALL, Cell, key};

#[test]
fn a_healthy_cell_has_no_problems_and_its_tasks_are_summed() {
    let mut cell = Cell::new(12);
    cell.submit("web", 5, "1", json!({}));
    cell.submit("old", 2, "1", json!({}));
    cell.entry(Command::Stop { job: key("old"), index: None });
    cell.entry(Command::Stop { job: key("web"), index: Some(4) });
    let node =
        cell.change("web", 0, |node, task| node.tasks.get_mut(&task).unwrap().usage = Resources::new(300, 7));
    assert_eq!(cell.problems(), [""; 0]);
    assert_eq!(cell.survey().problems(ALL).notes[0].cause, "ann/web/4 was stopped by a user");
    assert_eq!(["web", "old"].map(|job| cell.core.job(&key(job)).unwrap().stopped), [1, 0]);
    assert!(cell.core.job_tasks(&key("web")).iter().all(|task| task.stopped == (task.key.index == 4)));
    let summary = cell.survey().summary(ALL);
    assert_eq!(json!(summary.tasks), json!({"running": 4, "stopped": 1}));
    assert_eq!(json!(summary.jobs[1].conditions), json!({"stopped": 2}));
    assert_eq!(
        [summary.sums.usage, summary.sums.limit, summary.capacity].map(|sum| sum.cpu_milli),
        [300, 4000, 24_000]
    );
    assert_eq!(summary.jobs[0].sums, summary.sums);
    assert_eq!((summary.map.racks.len(), summary.map.tasks.iter().sum::<u32>()), (3, 4));
    let node = cell.survey().node(&cell.core, &cell.seen(), node, ALL).unwrap();
    assert_eq!((node.tasks[0].index, node.last_seen), (0, None));
}

#[test]
fn a_service_whose_port_stays_closed_is_a_note_then_waits_and_then_is_broken() {
    let mut cell = Cell::new(1);
    cell.submit("db", 1, "1", json!({"task": {"ports": ["pg"]}}));
    cell.change("db", 0, |node, task| {
        let task = node.tasks.get_mut(&task).unwrap();
        task.ready = false;
        task.ports = [("pg".into(), 20_000)].into();
    });
    assert_eq!(cell.problems(), [""; 0]);
    assert_eq!(cell.survey().problems(ALL).notes[0].cause, "ann/db/0 is not ready yet");
    let problem = "db, 1 tasks: its task has not become ready: no port is open => covey why ann/db";
    cell.pass(11_000);
    assert_eq!(cell.only_problem(), format!("waiting {problem}"));
    cell.pass(300_000);
    assert_eq!(cell.only_problem(), format!("broken {problem}"));
}

#[test]
fn a_service_is_not_broken_within_its_start_period() {
    let mut cell = Cell::new(1);
    let health = json!({"tcp": "pg", "start": "20m"});
    cell.submit("db", 1, "1", json!({"task": {"ports": ["pg"], "health": health}}));
    cell.change("db", 0, |node, task| node.tasks.get_mut(&task).unwrap().ready = false);
    cell.pass(19 * 60_000);
    assert!(cell.only_problem().starts_with("waiting db"), "{}", cell.only_problem());
    cell.pass(2 * 60_000);
    assert!(cell.only_problem().starts_with("broken db"), "{}", cell.only_problem());
}

#[test]
fn an_update_without_a_place_for_its_new_version_is_a_problem() {
    let mut cell = Cell::new(1);
    cell.submit("web", 1, "1", json!({}));
    cell.submit("web", 1, "64", json!({"task": {"env": {"KEY": "2"}}}));
    let problem = cell.only_problem();
    assert!(
        problem.starts_with("waiting web, 1 tasks: its task waits for version 2: cpu: needs 64"),
        "{problem}"
    );
}

#[test]
fn a_node_with_an_impossible_capacity_is_named_and_gets_no_tasks() {
    let mut cell = Cell::new(3);
    cell.submit("web", 3, "500m", json!({}));
    let liar = cell.change("web", 0, |node, _| node.info.capacity = Resources::new(u64::MAX, u64::MAX));
    assert!(cell.only_problem().contains(&format!("n{} reports a capacity that no machine has", liar.0)));
    cell.submit("huge", 1, "64", json!({}));
    cell.submit("small", 4, "500m", json!({}));
    let summary = cell.survey().summary(ALL);
    assert_eq!(summary.capacity.cpu_milli, 4_000);
    let mut on_liar = cell.core.tasks().into_iter().filter(|task| task.node == Some(liar));
    assert_eq!(on_liar.next().map(|task| task.job), Some(key("web")), "what runs there stays");
    assert!(on_liar.next().is_none());
    assert_eq!(json!(summary.tasks)["running"], 7);
    cell.without_placer(3);
    assert_eq!(cell.survey().summary(ALL).capacity.cpu_milli, 4_000);
}

#[test]
fn an_impossible_capacity_is_no_problem_once_the_node_reports_a_real_one() {
    let mut cell = Cell::new(3);
    cell.submit("web", 3, "500m", json!({}));
    cell.change("web", 0, |node, _| node.info.capacity = Resources::new(u64::MAX, u64::MAX));
    assert!(cell.only_problem().contains("reports a capacity that no machine has"));
    cell.change("web", 0, |node, _| node.info.capacity = Resources::new(2_000, 8 << 30));
    assert!(cell.problems().is_empty(), "{:?}", cell.problems());
}

#[test]
fn an_impossible_capacity_is_no_problem_once_the_node_is_removed() {
    let mut cell = Cell::new(5);
    cell.submit("web", 5, "1500m", json!({}));
    let index = cell.core.tasks().into_iter().find(|task| task.node == Some(NodeId(4))).unwrap().key.index;
    let liar = cell.change("web", index, |node, _| node.info.capacity = Resources::new(u64::MAX, u64::MAX));
    let is_listed = |cell: &Cell| {
        cell.survey().problems(ALL).items.iter().any(|problem| problem.cause.contains("no machine has"))
    };
    assert!(is_listed(&cell));
    cell.entry(Command::Remove { node: liar, proof: None });
    assert!(!is_listed(&cell));
}

#[test]
fn a_dead_rack_is_one_problem_with_all_its_tasks() {
    let mut cell = Cell::new(12);
    (0..12).for_each(|job| cell.submit(&format!("j{job}"), 1, "2", json!({})));
    cell.kill(4..8);
    assert!(cell.only_problem().starts_with("waiting rack r1, 4 tasks: no response from n4, n5 and 2 more"));
    cell.pass(60_000);
    let problem = cell.only_problem();
    assert!(
        problem.starts_with("broken rack r1, 4 tasks: n4, n5 and 2 more are gone; 4 of their tasks"),
        "{problem}"
    );
    let survey = cell.survey();
    let summary = survey.summary(ALL);
    assert_eq!((summary.map.state.as_str(), summary.job_counts.troubled), ("aaaaggggaaaa", 4));
    assert_eq!((summary.nodes[0].name.as_str(), summary.sums.limit.cpu_milli), ("n4", 16_000));
    assert_eq!(cell.job(&summary.jobs[0].job.name, None, ALL).problems, summary.problems);
    let node = survey.node(&cell.core, &cell.seen(), NodeId(5), ALL).unwrap();
    assert_eq!(
        (node.last_seen, &node.problems),
        (Some("1970-01-01T00:00:01.000Z".into()), &summary.problems)
    );

    cell.kill(9..10);
    cell.pass(60_000);
    assert!(cell.problems()[1].starts_with("broken n9, 1 tasks: n9 is gone"));
    cell.kill(10..12);
    cell.pass(60_000);
    assert!(cell.only_problem().starts_with("broken zone z, 7 tasks"));
}

#[test]
fn without_a_majority_all_silent_nodes_and_their_tasks_are_one_problem() {
    let mut cell = Cell::new(3);
    cell.submit("web", 3, "2", json!({}));
    cell.without_placer(2);
    assert!(
        cell.only_problem().starts_with("broken placer, 1 tasks: no placer answers (no response from n2)")
    );
    cell.without_placer(1);
    assert!(cell.only_problem().starts_with("broken voters, 2 tasks: only 1 of 3 voters answers"));
}

#[test]
fn without_a_placer_a_job_that_waits_is_still_named() {
    let mut cell = Cell::new(3);
    cell.submit("ssd", 1, "1", json!({"require": ["disk=ssd"]}));
    cell.without_placer(1);
    let problem = cell.only_problem();
    assert!(problem.contains("not running on any node that answers: 1 task of ann/ssd =>"), "{problem}");
}

#[test]
fn a_task_that_its_node_has_ended_without_a_placer_needs_no_restart() {
    let mut cell = Cell::new(3);
    cell.submit("db", 3, "2", json!({}));
    cell.fail_unreported();
    cell.without_placer(1);
    let problems = cell.survey().problems(ALL).items;
    assert!(problems.iter().any(|problem| problem.cause.contains("failed")), "{problems:?}");
    assert!(!format!("{problems:?}").contains("covey restart"), "{problems:?}");
}

#[test]
fn problems_of_jobs_are_sorted_and_have_the_command_that_helps() {
    let mut cell = Cell::new(1);
    ["crash", "leak", "sick"]
        .into_iter()
        .for_each(|job| cell.submit(job, 1, "100m", json!({"band": "batch"})));
    cell.submit("once", 1, "100m", json!({"band": "batch", "kind": "batch"}));
    cell.submit("ssd", 1, "100m", json!({"require": ["disk=ssd"]}));
    cell.submit("many", 3, "1", json!({"band": "batch"}));
    cell.submit("wide", 1, "1", json!({"band": "free"}));
    cell.change("crash", 0, |node, task| node.fails(task));
    cell.change("sick", 0, |node, task| node.becomes(task, &["running", "unhealthy", "status_500"]));
    cell.change("once", 0, |node, task| node.becomes(task, &["failed", "3"]));
    cell.change("leak", 0, |node, task| {
        let task = node.tasks.get_mut(&task).unwrap();
        task.failures = 2;
        task.exit = Some(Exit { code: None, signal: Some(9), cause: Cause::OomLimit });
    });
    let expected = [
        "broken ssd, 1 tasks: its task waits: no node has disk=ssd => covey node label n0 disk=ssd",
        "broken crash, 1 tasks: its task fails, 3 times in a row: exited with code 1 => covey logs ann/crash/0",
        "broken once, 1 tasks: its task has failed: exited with code 3 => covey logs ann/once/0",
        "waiting many, 2 tasks: 2 of 3 tasks wait: cpu: needs 1 core, 0.7 of 2 cores free on n0 => covey scale ann/many 1",
        "waiting sick, 1 tasks: its task is unhealthy: status 500 => covey report events ann/sick",
        "waiting leak, 1 tasks: its task keeps restarting after 2 failures; the last run: killed by signal 9: it reached \
         its memory limit => covey set ann/leak task.memory=128MiB",
        "waiting wide, 1 tasks: its task waits: cpu: needs 1 core, 0.7 of 2 cores free on n0 => covey set ann/wide task.cpu=700m",
    ];
    assert_eq!(cell.problems(), expected);

    let mut survey = cell.survey();
    survey.last_lines.insert(survey.failed_runs()[0], "no database".into());
    assert_eq!(survey.problems(ALL).items[1].last_line.as_deref(), Some("no database"));
    assert!(
        !json!([json!(survey.problems(&|_| false)), survey.summary(&|_| false)])
            .to_string()
            .contains("database")
    );

    // Old failures no longer count as problems.
    cell.pass(25 * 3_600_000);
    assert_eq!(cell.problems().len(), expected.len() - 2);
}

#[test]
fn many_jobs_that_wait_for_one_resource_are_one_problem_and_lists_are_cut() {
    let mut cell = Cell::new(2);
    cell.submit("large", 10_000, "1", json!({"band": "batch"}));
    (0..30).for_each(|job| cell.submit(&format!("j{job}"), 1, "1", json!({"band": "free"})));
    assert!(cell.only_problem().starts_with("waiting cpu, 10026 tasks: 10026 tasks of 31 jobs wait"));
    let survey = cell.survey();
    assert_eq!((survey.summary(ALL).jobs.len(), survey.summary(ALL).job_counts.all), (20, 31));
    let found = |search: &str, band| {
        survey.find_jobs(&cell.core, &JobFilter { search: Some(search.into()), band, troubled: true }).total
    };
    assert_eq!([found("Ann/j1", None), found("", Some(Band::Batch))], [11, 1]);
    let job = cell.job("large", Some(2), ALL);
    assert_eq!(json!(job.job.conditions), json!({"running": 4, "pending": 9996}));
    assert_eq!((job.tasks.len(), job.tasks[0].index, job.tasks[99].index), (100, 4, 2));
    assert!(job.tasks[0].condition.is(Condition::Pending) && job.problems[0].subject == "large");

    assert!(survey.is_fresh(&cell.core, cell.seen().now));
    cell.pass(survey.summary(ALL).refresh_ms);
    assert!(!survey.is_fresh(&cell.core, cell.seen().now));
}

#[test]
fn an_update_that_waits_for_approval_is_a_problem_and_shows_its_stages() {
    let mut cell = Cell::new(4);
    let version = |value: &str| json!({"update": {"stages": [1, "approve", "50%"], "start_first": false}, "task": {"env": {"KEY": value}}});
    cell.submit("web", 6, "1", version("s3cret"));
    cell.submit("web", 6, "1", version("s3cret2"));
    let expected =
        "the update to version 2 waits for approval after 1 of 6 tasks => covey job promote ann/web";
    assert!(cell.only_problem().ends_with(expected));
    let update = cell.survey().summary(ALL).updates.remove(0);
    let stages = update
        .progress
        .iter()
        .map(|stage| format!("{} {} {}/{}", stage.name, stage.state, stage.new, stage.count));
    assert_eq!(
        stages.collect::<Vec<_>>(),
        ["1 task done 1/1", "approve waiting 0/0", "50% todo 0/2", "the rest todo 0/3"]
    );
    let own = cell.job("web", None, ALL);
    let other = cell.job("web", None, &|_| false);
    assert!(!json!(own).to_string().contains("s3cret"));
    assert_eq!((own.env, own.versions.len(), own.update), (vec!["KEY".into()], 2, Some(update)));
    assert!(other.env.is_empty() && other.versions.is_empty());
    cell.entry(Command::ControlUpdate { job: key("web"), verb: UpdateVerb::Promote });
    assert_eq!((cell.problems().len(), cell.survey().summary(ALL).open_updates), (0, 0));
}

#[test]
fn findings_of_one_kind_are_one_problem_and_a_blocked_drain_is_another() {
    let mut cell = Cell::new(2);
    cell.submit("web", 2, "2", json!({}));
    let finding = |kind: ProblemKind, peer| Problem {
        peer,
        ..Problem::new(Severity::Broken, kind, format!("bad {kind}"))
    };
    for index in 0..2 {
        cell.change("web", index, |node, _| {
            node.info.findings =
                vec![finding(ProblemKind::Disk, None), finding(ProblemKind::NoConnection, Some(NodeId(9)))]
        });
    }
    assert_eq!(
        cell.only_problem(),
        "broken 2 nodes, 0 tasks: bad disk; likewise 1 more node => covey cell doctor"
    );
    cell.entry(Command::drain(NodeId(1), true));
    assert!(cell.problems()[1].ends_with("=> covey node drain n1 --deadline 10m"));
}

#[test]
fn a_drain_that_waits_for_a_volume_names_the_command_that_moves_it() {
    let mut cell = Cell::new(2);
    cell.submit("db", 1, "1", json!({"task": {"volumes": [{"name": "data", "path": "/data"}]}}));
    let node = cell.change("db", 0, |node, _| {
        let held = IndexVolumes { names: ["data".to_owned()].into(), ..IndexVolumes::default() };
        node.info.volumes.insert("ann/db".into(), [(0, held)].into());
    });
    cell.entry(Command::drain(node, true));
    assert!(cell.only_problem().ends_with("=> covey volume move ann/db/0 NODE"));
}

#[test]
fn a_domain_without_a_proxy_is_a_problem() {
    let mut cell = Cell::new(1);
    cell.submit("web", 1, "1", json!({"domain": "example.org", "task": {"ports": ["http"]}}));
    assert!(cell.only_problem().starts_with("waiting domains, 0 tasks: the proxy root/covey-proxy is not"));
}

#[test]
fn a_lost_majority_names_the_recovery() {
    let mut cell = Cell::new(3);
    cell.without_placer(1);
    let problems = cell.survey().problems(ALL);
    assert_eq!(problems.items[0].fixes[1].command, "covey node reach ADDRESSES");
    assert_eq!(problems.items[0].fixes[2].command, "covey cell recover");
}

#[test]
fn notes_are_listed_apart_and_a_wrong_clock_belongs_to_the_silent_node() {
    let mut cell = Cell::new(3);
    cell.submit("web", 3, "2", json!({}));
    for (index, text) in [(0, "cold"), (1, "cold"), (2, "dark")] {
        cell.change("web", index, |node, _| {
            let cause = format!("{} warns: {text}", node.info.name);
            let warning = Problem {
                topic: Some(text.into()),
                ..Problem::new(Severity::Note, ProblemKind::Warning, cause)
            };
            let clock = Problem { kind: ProblemKind::Clock, peer: Some(NodeId(2)), ..Problem::default() };
            node.info.findings = vec![warning, clock];
            node.info.version = format!("0.{}", index / 2);
        });
    }
    let all = cell.survey().problems(ALL);
    let notes: Vec<&str> = all.notes.iter().map(|note| note.cause.as_str()).collect();
    assert_eq!((all.items.len(), all.counts.waiting, notes.len()), (0, 0, 3), "{notes:?}");
    assert!(
        notes[0].ends_with("warns: cold; likewise 1 more node") && notes[2].starts_with("versions differ")
    );
    cell.kill(2..3);
    let all = cell.survey().problems(ALL);
    assert!(all.items[0].kind == ProblemKind::Finding && all.items[0].nodes == ["n2"]);
    assert!(all.notes.iter().any(|note| note.cause == "1 of 3 voters does not answer: n2"));
}

#[test]
fn a_start_becomes_a_problem_when_it_takes_too_long() {
    let mut cell = Cell::new(1);
    cell.submit("web", 1, "1", json!({}));
    cell.change("web", 0, |node, task| node.becomes(task, &["starting", "fetching_the_image"]));
    assert_eq!(cell.problems().len(), 0);
    cell.pass(301_000);
    assert!(
        cell.only_problem()
            .starts_with("broken web, 1 tasks: its task has not become ready: fetching the image")
    );
}

#[test]
fn a_task_that_moves_after_its_failures_stays_a_problem() {
    let mut cell = Cell::new(2);
    cell.submit("web", 1, "1", json!({}));
    let first = cell.change("web", 0, |node, task| node.fails(task));
    assert_ne!(cell.change("web", 0, |_, _| ()), first);
    assert!(
        cell.only_problem().contains("keeps restarting after 3 failures; the last run: exited with code 1")
    );
}

#[test]
fn an_exit_that_was_no_failure_is_not_blamed_for_failed_starts() {
    let mut cell = Cell::new(1);
    cell.submit("web", 1, "1", json!({}));
    cell.change("web", 0, |node, task| {
        let task = node.tasks.get_mut(&task).unwrap();
        task.failures = 2;
        task.exit = Some(Exit { code: None, signal: None, cause: Cause::ShimLost });
    });
    let problem = cell.only_problem();
    assert!(problem.contains("after 2 failures") && !problem.contains("shim"), "{problem}");
}

#[test]
fn a_task_that_has_run_for_a_minute_is_not_said_to_keep_restarting() {
    let mut cell = Cell::new(1);
    cell.submit("web", 1, "1", json!({}));
    cell.change("web", 0, |node, task| node.tasks.get_mut(&task).unwrap().failures = 2);
    assert!(cell.only_problem().contains("its task keeps restarting after 2 failures"));
    cell.pass(62_000);
    assert!(cell.only_problem().contains("its task is running again after 2 failures"));
}

#[test]
fn a_service_is_broken_when_its_health_check_keeps_restarting_all_of_its_tasks() {
    let mut cell = Cell::new(1);
    cell.submit("web", 2, "100m", json!({}));
    for (index, expected) in [(0, "waiting web"), (1, "broken web")] {
        cell.change("web", index, |node, task| {
            let task = node.tasks.get_mut(&task).unwrap();
            task.failures = 2;
            task.ready = false;
            task.exit = Some(Exit { code: None, signal: Some(9), cause: Cause::Unhealthy });
        });
        let problem = cell.only_problem();
        assert!(problem.starts_with(expected), "{problem}");
    }
}

#[test]
fn a_service_that_its_health_check_has_killed_stays_one_broken_entry_during_the_next_starts() {
    let mut cell = Cell::new(1);
    cell.submit("web", 1, "100m", json!({}));
    for failures in [1, 2] {
        cell.change("web", 0, |node, task| {
            let task = node.tasks.get_mut(&task).unwrap();
            task.failures = failures;
            task.ready = false;
            task.exit = Some(Exit { code: None, signal: Some(9), cause: Cause::Unhealthy });
        });
        cell.pass(11_000);
        let problem = cell.only_problem();
        assert!(problem.starts_with("broken web"), "{problem}");
    }
}
