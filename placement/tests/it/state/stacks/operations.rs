//! Stops, removals and restores, and what the data remembers.

use ledger::operations::{DataStep, Fill, NewOperation, Operation, OperationState, OperationStep, Work};
use model::error::ErrorCode;

use super::*;

fn volume(name: &str) -> VolumeKey {
    VolumeKey { job: key(name), index: 0 }
}

fn on_stack(work: Work) -> Command {
    Command::Operate(
        NewOperation { owner: "ann".into(), stack: Some("shop".into()), jobs: [].into(), work }.into(),
    )
}

fn restore(names: &[&str], data_ms: u64) -> Command {
    let fill = |name: &&str| Fill {
        key: volume(name),
        from: None,
        backup: Some("b".into()),
        data_ms,
        on: None,
        is_done: false,
    };
    let work = Work::Restore { fills: names.iter().map(fill).collect() };
    Command::Operate(NewOperation { owner: "ann".into(), stack: None, jobs: [].into(), work }.into())
}

fn completed() -> OperationStep {
    OperationStep::Completed { results: vec![json!({})] }
}

fn failed(is_harmless: bool) -> OperationStep {
    OperationStep::Failed { why: "the disk is full".into(), is_harmless }
}

impl Shop {
    /// The jobs in `holders` have reported a volume of their own name.
    fn with_data(jobs: Vec<Submission>, holders: &[&str]) -> Shop {
        let mut shop = Shop::new();
        shop.up(jobs);
        for name in holders {
            let copy =
                VolumeCopy { node: NodeId(2), generation: shop.0.generation(5), names: names(&[name]) };
            let change = VolumeChange::Current { copy, stack: Some("shop".into()) };
            let update = VolumeUpdate { key: volume(name), revision: None, change };
            shop.0.entry(Command::Volumes(VolumeStep::Update(vec![update])));
        }
        shop.finish();
        shop
    }

    fn two_volumes() -> Shop {
        Shop::with_data(vec![with_volume("db", "pg:1"), with_volume("files", "s3:1")], &["db", "files"])
    }

    fn operation(&self) -> &Operation {
        self.ledger().operations.values().last().unwrap()
    }

    /// Applies the placer's steps to the newest operation.
    fn steps(&mut self, steps: impl IntoIterator<Item = OperationStep>) {
        for step in steps {
            let id = *self.ledger().operations.keys().last().unwrap();
            self.0.entry(Command::StepOperation { id, after: self.operation().steps, step });
        }
    }

    fn exit_all(&mut self) {
        while self.operation().state == OperationState::Stopping {
            self.steps([OperationStep::Exited]);
        }
    }

    /// The jobs that should have a task.
    fn wanted(&self) -> Vec<&str> {
        let jobs =
            self.ledger().jobs_of("ann").filter(|(_, record)| record.desired_indexes().next().is_some());
        jobs.map(|(job, _)| job.name.as_str()).collect()
    }

    fn asks(&self, jobs: Vec<Submission>) -> bool {
        let checked = self.ledger().check_no_downgrade(0, &Shop::submission(jobs, NewRelease::default()));
        checked.is_err_and(|why| why.code == ErrorCode::Unconfirmed)
    }
}

#[test]
fn a_stop_takes_each_job_after_those_that_need_it() {
    let mut shop = Shop::running(chain("code:1"));
    shop.apply(on_stack(Work::Stop)).unwrap();
    for wanted in [&["api", "cache"][..], &["cache"], &[]] {
        assert_eq!((shop.wanted().as_slice(), shop.operation().state), (wanted, OperationState::Stopping));
        shop.steps([OperationStep::Exited]);
    }
    assert_eq!(shop.operation().state, OperationState::Done);
}

#[test]
fn a_repeated_step_of_an_earlier_placer_has_no_effect() {
    let mut shop = Shop::running(chain("code:1"));
    shop.apply(on_stack(Work::Stop)).unwrap();
    let id = shop.ledger().applied;
    for _ in 0..3 {
        shop.0.entry(Command::StepOperation { id, after: 0, step: OperationStep::Exited });
    }
    assert_eq!(shop.wanted(), ["cache"]);
}

#[test]
fn a_removal_refuses_a_release_by_its_name_and_deletes_all_jobs_at_once() {
    let mut shop = Shop::running(chain("code:1"));
    shop.apply(on_stack(Work::Remove)).unwrap();
    let message = shop.rejection(Shop::submission(chain("code:2"), NewRelease::default()));
    assert!(message.contains("ann is removing"), "{message}");
    shop.steps([OperationStep::Overdue, OperationStep::Overdue, OperationStep::Overdue]);
    assert_eq!(shop.ledger().jobs_of("ann").count(), 3, "tasks may still run");
    shop.exit_all();
    assert_eq!((shop.ledger().jobs_of("ann").count(), shop.operation().state), (0, OperationState::Done));
}

#[test]
fn a_removal_with_volumes_leaves_those_that_are_kept() {
    let mut shop = Shop::two_volumes();
    shop.apply(on_stack(Work::RemoveWithVolumes { volumes: Vec::new(), kept: names(&["db"]) })).unwrap();
    assert_eq!(shop.operation().next_data_step(), None, "tasks may still run");
    shop.exit_all();
    assert_eq!(
        shop.operation().next_data_step(),
        Some(DataStep::Delete { key: volume("files"), names: None })
    );
    shop.steps([completed()]);
    assert_eq!(shop.operation().state, OperationState::Done);
}

#[test]
fn no_task_of_a_restore_starts_until_all_have_their_data() {
    let mut shop = Shop::two_volumes();
    shop.apply(restore(&["db", "files"], 0)).unwrap();
    shop.exit_all();
    shop.steps([OperationStep::Attempt, completed(), OperationStep::Attempt, failed(true)]);
    assert!(shop.wanted().is_empty() && shop.operation().state.is_open());
    let message = shop.rejection(Command::Restart { job: key("db"), index: Some(0) });
    assert!(message.contains("ann is restoring"), "{message}");
    shop.steps([OperationStep::Attempt, completed()]);
    assert_eq!((shop.wanted(), shop.operation().state), (vec!["db", "files"], OperationState::Done));
}

#[test]
fn a_restore_that_has_changed_nothing_starts_only_what_it_has_stopped() {
    let mut shop = Shop::two_volumes();
    shop.apply(Command::Stop { job: key("files"), index: Some(0) }).unwrap();
    shop.apply(restore(&["db", "files"], 0)).unwrap();
    shop.exit_all();
    shop.steps([OperationStep::Attempt, failed(true)]);
    assert_eq!((shop.wanted(), shop.operation().state), (vec!["db"], OperationState::Failed));
}

#[test]
fn a_restore_takes_over_the_other_volumes_of_a_stuck_one() {
    let mut shop = Shop::two_volumes();
    shop.apply(restore(&["db", "files"], 0)).unwrap();
    shop.exit_all();
    shop.rejection(restore(&["db"], 0));
    shop.steps([OperationStep::Attempt, failed(false)]);
    shop.apply(restore(&["db"], 0)).unwrap();
    shop.exit_all();
    shop.steps([OperationStep::Attempt, completed()]);
    assert!(shop.wanted().is_empty());
    shop.steps([OperationStep::Attempt, completed()]);
    assert_eq!(shop.wanted(), ["db", "files"]);
}

#[test]
fn a_change_of_a_stopped_stack_starts_nothing() {
    let mut shop = Shop::running(chain("code:1"));
    shop.apply(on_stack(Work::Stop)).unwrap();
    shop.exit_all();
    let mut jobs = chain("code:2");
    jobs.push(plain("worker", "code:2"));
    let Command::Submit(push) = Shop::submission(jobs.clone(), NewRelease::default()) else { unreachable!() };
    shop.apply(Command::Submit(Submissions { keeps_stopped: true, ..push })).unwrap();
    assert_eq!((shop.wanted().len(), shop.image("web")), (0, "code:2"));
    shop.up(jobs);
    assert_eq!(shop.wanted(), ["api", "cache", "web", "worker"]);
}

#[test]
fn an_earlier_image_on_later_data_asks_even_after_a_removal() {
    let mut shop = Shop::with_data(with_database("pg:1", "code:1"), &["db"]);
    shop.up(with_database("pg:2", "code:2"));
    shop.finish();
    assert!(shop.asks(with_database("pg:1", "code:2")));
    assert!(!shop.asks(with_database("pg:2", "code:1")) && !shop.asks(with_database("pg:3", "code:2")));
    shop.apply(on_stack(Work::Remove)).unwrap();
    shop.exit_all();
    assert!(shop.asks(with_database("pg:1", "code:2")));
}

#[test]
fn a_step_that_the_restored_data_has_not_seen_runs_with_the_next_release() {
    let mut shop = Shop::new();
    shop.up(with_database("pg:1", "code:1"));
    shop.finish();
    assert!(!shop.up(with_database("pg:1", "code:1")));
    Arc::make_mut(shop.0.ledger.jobs.get_mut(&key("migrate")).unwrap()).changed_ms = 2;
    shop.apply(restore(&["db"], 1)).unwrap();
    shop.exit_all();
    shop.steps([OperationStep::Attempt, completed()]);
    assert!(shop.up(with_database("pg:1", "code:1")));
    assert!(!shop.record("migrate").is_ended());
}

#[test]
fn the_first_image_of_a_service_is_needed_no_longer_than_the_others() {
    let mut shop = Shop::running(vec![plain("web", "code:1")]);
    for image in ["code:2", "code:3"] {
        shop.up(vec![plain("web", image)]);
        shop.finish();
    }
    let needed: BTreeSet<&str> = shop.record("web").needed_images().map(|(name, _)| name.as_str()).collect();
    assert_eq!(needed, ["code:2", "code:3"].into());
}

fn one_off(image: &str) -> Command {
    let keys = json!({"kind": "batch", "retries": 0, "one_off": true, "task.volumes_of": "db", "task.volumes": [{"name": "db", "path": "/data"}]});
    Command::Submit(Submissions { jobs: vec![service("run-db", image, keys)], ..Submissions::default() })
}

#[test]
fn a_one_off_command_in_place_of_its_service_counts_for_the_history_of_the_data() {
    let mut shop = Shop::with_data(with_database("pg:1", "code:1"), &["db"]);
    shop.up(with_database("pg:2", "code:1"));
    shop.finish();
    let asks = |shop: &Shop, image| shop.ledger().check_no_downgrade(0, &one_off(image)).is_err();
    assert!(!asks(&shop, "pg:1"), "the service runs, so this is a client");
    shop.apply(on_stack(Work::Stop)).unwrap();
    shop.exit_all();
    assert!(asks(&shop, "pg:1") && !asks(&shop, "pg:3") && !asks(&shop, "code:1"));
    shop.apply(one_off("pg:3")).unwrap();
    let step = ledger::OneOffStep::Claim(model::ids::Activation::default());
    shop.0.entry(Command::OneOff { uid: shop.record("run-db").uid, step });
    assert!(shop.asks(with_database("pg:2", "code:1")));
}

#[test]
fn a_restore_refuses_a_one_off_command_on_its_volumes() {
    let mut shop = Shop::two_volumes();
    shop.apply(restore(&["db"], 0)).unwrap();
    assert!(shop.rejection(one_off("pg:1")).contains("ann is restoring"));
}
