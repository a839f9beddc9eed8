//! Several processes in one container, with covey as the supervisor.

use oci::bundle::{Bind, BindKind};
use oci::container;
use oci::supervisor::{Console, HookList, Hooks, NamedProcess, PATH, Processes, main_started_after};

use crate::container::world::{Run, World, shim};

fn sh(script: &str) -> Vec<String> {
    ["sh", "-c", script].map(String::from).to_vec()
}

fn named(name: &str, script: &str) -> Vec<NamedProcess> {
    vec![NamedProcess { name: name.into(), command: sh(script), ..NamedProcess::default() }]
}

fn processes(main: &str) -> Processes {
    Processes { main: sh(main), grace_ms: 5_000, ..Processes::default() }
}

fn run<'a>(world: &'a World, name: &str, processes: &Processes) -> Run<'a> {
    let mut run = world.program(name, &[PATH, &serde_json::to_string(processes).unwrap()]);
    run.config.binds.push(Bind { source: shim(), target: PATH.into(), kind: BindKind::Host });
    run
}

#[testing::needs(root, tools)]
#[test]
fn inits_then_the_main_one_with_its_sides_then_finals() {
    let world = World::new();
    let mut all = processes(
        "echo main >> /tmp/order; until [ -e /tmp/again ]; do sleep 0.05; done; sleep 1000 & echo $! > /tmp/left; exit 7",
    );
    all.init = named("one", "echo one > /tmp/order");
    all.init.extend(named("two", "echo two >> /tmp/order"));
    // The side process exits once and is restarted.
    all.side =
        named("helper", "[ -e /tmp/once ] && touch /tmp/again && exec sleep 1000; touch /tmp/once; exit 3");
    all.last = named("tidy", "cat /tmp/order; echo $GREETING; kill -0 $(cat /tmp/left) && echo left");
    let (record, said) = run(&world, "all", &all).finish();
    assert_eq!(record.code, Some(7), "{said}");
    assert!(said.starts_with("one\ntwo\nmain\nhi\n"), "{said}");
    assert!(!said.contains("left"), "{said}");
    let again = "covey: side process helper exited with code 3; starting again in 0.5 s\n";
    assert!(said.contains(again), "{said}");
}

#[testing::needs(root, tools)]
#[test]
fn an_init_that_fails_is_named_and_nothing_else_runs() {
    let world = World::new();
    let mut all = processes("echo main");
    all.init = named("migrate", "exit 4");
    all.last = named("tidy", "echo tidy");
    let (record, said) = run(&world, "failed", &all).finish();
    assert_eq!((record.code, said.as_str()), (Some(4), "covey: init process migrate exited with code 4\n"));

    all.init[0].command = vec!["/nothing".into()];
    let (record, said) = run(&world, "absent", &all).finish();
    assert_eq!(record.code, Some(127));
    assert!(
        said.starts_with("covey: init process migrate cannot be started: /nothing: No such file"),
        "{said}"
    );
}

#[testing::needs(root, tools)]
#[test]
fn the_start_of_the_main_process_is_visible() {
    let world = World::new();
    let mut all = processes("echo main; sleep 1000");
    all.init = named("migrate", "echo first; until [ -e /tmp/go ]; do sleep 0.05; done");
    let running = run(&world, "begins", &all).start();
    running.wait_for("first\n");
    let init = running.state().init;
    assert_eq!(main_started_after(&init), None);
    std::fs::write(format!("/proc/{}/root/tmp/go", init.pid), "").unwrap();
    running.wait_for("main\n");
    while main_started_after(&init).is_none() {
        std::thread::yield_now();
    }
}

#[testing::needs(root, tools)]
#[test]
fn signals_are_the_main_processs() {
    let world = World::new();
    let mut all = processes("trap 'echo bye; exit 5' TERM; echo up; while :; do sleep 0.05; done");
    all.side = named("deaf", "trap '' TERM; echo beside; while :; do sleep 0.05; done");
    all.grace_ms = 200;
    let running = run(&world, "told", &all).start();
    running.wait_for("up\n");
    running.wait_for("beside\n");
    assert!(container::signal(&running.state().init, libc::SIGTERM).unwrap());
    assert_eq!(running.wait().code, Some(5));
    assert!(running.output().contains("bye\n"));
}

#[testing::needs(root, tools)]
#[test]
fn after_a_stop_signal_main_side_and_final_processes_end_in_order() {
    let world = World::new();
    let waits = |name: &str| {
        format!("trap 'echo {name} told; exit 5' TERM; echo {name} up; while :; do sleep 0.05; done")
    };
    let mut all = processes(&waits("main"));
    all.side = named("beside", &waits("side"));
    all.last = named("tidy", "echo final");
    let running = run(&world, "turns", &all).start();
    running.wait_for("main up\n");
    running.wait_for("side up\n");
    let init = running.state().init;
    assert!(container::accepts_signal(&init, libc::SIGTERM));
    assert!(container::signal(&init, libc::SIGTERM).unwrap());
    assert_eq!(running.wait().code, Some(5));
    let said = running.output();
    assert!(said.ends_with("main told\nside told\nfinal\n"), "{said}");
}

#[testing::needs(root, tools)]
#[test]
fn a_final_process_that_runs_is_not_told_to_end() {
    let world = World::new();
    let mut all = processes("exit 3");
    all.last = named("tidy", "echo begins; until [ -e /tmp/go ]; do sleep 0.05; done; echo ends");
    let running = run(&world, "final", &all).start();
    running.wait_for("begins\n");
    let init = running.state().init;
    assert!(container::signal(&init, libc::SIGTERM).unwrap());
    std::fs::write(format!("/proc/{}/root/tmp/go", init.pid), "").unwrap();
    assert_eq!(running.wait().code, Some(3));
    assert_eq!(running.output(), "begins\nends\n");
}

/// A main process that creates `/tmp/up`, and reports SIGTERM and SIGHUP.
const REPORTS_SIGNALS: &str = "trap 'echo told; exit 5' TERM; trap 'echo reloaded' HUP; echo up; touch /tmp/up; \
    while :; do sleep 0.05; done";

fn hooks(post_start: Vec<NamedProcess>, pre_stop: Vec<NamedProcess>, timeout_ms: u64) -> Hooks {
    Hooks {
        post_start: HookList { processes: post_start, timeout_ms },
        pre_stop: HookList { processes: pre_stop, timeout_ms },
        stop_signal: libc::SIGTERM,
    }
}

#[testing::needs(root, tools)]
#[test]
fn hooks_run_once_after_the_start_and_before_the_stop_signal() {
    let world = World::new();
    let mut post_start = named("warm", "until [ -e /tmp/up ]; do sleep 0.05; done; echo $WHAT in $(pwd)");
    post_start[0].env.insert("WHAT".into(), "warm".into());
    post_start[0].workdir = Some("/tmp".into());
    post_start.extend(named("broken", "exit 3"));
    post_start.extend(named("later", "echo never"));
    let pre_stop = named("drain", "echo draining; until [ -e /tmp/go ]; do sleep 0.05; done; echo drained");
    let mut all = processes(REPORTS_SIGNALS);
    all.hooks = Some(hooks(post_start, pre_stop, 600_000));
    let running = run(&world, "hooks", &all).start();
    running.wait_for("covey: post_start hook broken exited with code 3; the hooks after it are skipped\n");
    let init = running.state().init;
    assert!(container::signal(&init, libc::SIGHUP).unwrap());
    running.wait_for("reloaded\n");
    assert!(container::signal(&init, libc::SIGTERM).unwrap());
    running.wait_for("draining\n");
    // An agent that has restarted may repeat the signal.
    assert!(container::signal(&init, libc::SIGTERM).unwrap());
    std::fs::write(format!("/proc/{}/root/tmp/go", init.pid), "").unwrap();
    assert_eq!(running.wait().code, Some(5));
    let said = running.output();
    assert!(said.starts_with("up\nwarm in /tmp\nreloaded\ndraining\ndrained\ntold\n"), "{said}");
}

#[testing::needs(root, tools)]
#[test]
fn hooks_that_hang_are_killed_and_the_main_process_still_gets_its_signal() {
    let world = World::new();
    let mut all = processes(REPORTS_SIGNALS);
    all.hooks = Some(hooks(named("warm", "sleep 1000"), named("drain", "sleep 1000"), 100));
    let running = run(&world, "hanging", &all).start();
    running.wait_for("up\n");
    running.wait_for("post_start hook warm was killed because the timeout of 0.1 s has passed\n");
    assert!(container::signal(&running.state().init, libc::SIGTERM).unwrap());
    assert_eq!(running.wait().code, Some(5));
    let said = running.output();
    assert!(said.contains("pre_stop hook drain was killed because the timeout"), "{said}");
}

#[testing::needs(root, tools)]
#[test]
fn the_output_of_a_terminal_is_logged_to_its_end() {
    let world = World::new();
    let mut all =
        processes("[ -t 0 ] && [ -t 1 ] && echo one >&2; echo two > /dev/tty; echo -n three; exit 7");
    all.console = Some(Console::Terminal);
    let (record, said) = run(&world, "terminal", &all).finish();
    assert_eq!((record.code, said.as_str()), (Some(7), "one\ntwo\nthree"));
}

#[testing::needs(root, tools)]
#[test]
fn a_program_with_a_console_waits_for_input() {
    let world = World::new();
    for (name, console) in [("pipe", Console::OpenInput), ("pty", Console::Terminal)] {
        // `cat` sleeps only if its input is open and empty.
        let mut all = processes("echo $$ > /tmp/pid; exec cat");
        all.side = named(
            "watch",
            "while sleep 0.05; do case $(cat /proc/$(cat /tmp/pid)/stat) in *'(cat) S'*) echo waiting;; esac; done",
        );
        all.console = Some(console);
        let running = run(&world, name, &all).start();
        running.wait_for("waiting\n");
        assert!(container::signal(&running.state().init, libc::SIGTERM).unwrap());
        assert_eq!(running.wait().code, Some(143));
    }
}
