//! Priority bands and container limits on the system that most users have: a stock kernel with cgroup v2 only, and an
//! agent in the cgroup of a systemd service. (The other tests run on whatever this machine has.)

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use test_vms::binary;
use test_vms::lab::MODULES;
use test_vms::vm::Vm;

/// Far longer than needed, for a machine that is busy with other tests.
const TIMEOUT: Duration = Duration::from_secs(840);

/// The memory limit of the agent's service; the machine has more.
const CAPACITY: u64 = 512 << 20;

/// The scripts print sections, `--- NAME` and lines of output, which the tests check. The first script starts the
/// agent.
const BEGIN: &str = r#"
section() { echo "--- $1"; }
give_up() { section "$1"; cat /tmp/agent.log; covey events; dmesg | tail -5; exit 1; }

# What systemd does for a unit with Delegate=yes.
slice=/sys/fs/cgroup/system.slice
mkdir -p $slice/covey.service
for directory in /sys/fs/cgroup $slice; do echo "+cpu +memory +pids +io" > $directory/cgroup.subtree_control; done
echo 512M > $slice/covey.service/memory.max
# An I/O scheduler that supports weights.
echo bfq > /sys/block/vda/queue/scheduler

export COVEY_HELLO=/covey-hello
export COVEY_SOCKET=/run/covey/agent.sock
(echo 0 > $slice/covey.service/cgroup.procs; exec covey dev >/tmp/agent.log 2>&1) &
agent=$!
# If kill -0 fails, the agent has ended. Each poll starts covey, which takes CPU time from the emulated agent.
until covey nodes >/dev/null 2>&1; do kill -0 $agent || give_up "no agent"; sleep 1; done
find /sys/fs/cgroup -type d | sort > /tmp/before
"#;

const BANDS: &str = include_str!("cgroup_v2/bands.sh");

const COMPOSE: &str = r#"
cat > compose.yaml <<'END'
name: shop
services:
  db: { image: "hello:1", entrypoint: [/hello, --listen, ":80"], mem_limit: 64m, restart: always }
END
covey up --wait --timeout 240s >/dev/null 2>&1 || give_up "the stack does not run"
section "before the dump"; covey task shop-db/0 --json; echo
covey exec shop-db -- /hello --listen :81 >/dev/null 2>&1 </dev/null &
dump=$!
address=$(covey task shop-db/0 --json | sed -n 's/.*"address": *"\([0-9.]*\).*/\1/p' | head -1)
until wget -qO- "http://$address:81/healthz" >/dev/null 2>&1; do kill -0 $dump || give_up "no dump"; sleep 1; done
wget -qO- "http://$address:81/alloc?mib=256" 2>/dev/null
wait $dump; code=$?
section "dump ended"; echo $code
section "database answers"; wget -qO- "http://$address/healthz"; echo
section "after the dump"; covey task shop-db/0 --json; echo
exit 0
"#;

const LIMITED: &str = r#"
cat > limited.toml <<'END'
name = "limited"
band = "batch"
[task]
image   = "hello:1"
command = ["/hello", "--listen", ":${PORT_http}"]
cpu     = "250m"
memory  = "64MiB"
ports   = ["http"]
# The emulated server responds late while it allocates. A failed check would then stop it before the kernel does.
health  = { http = "/healthz", port = "http", timeout = "60s", interval = "1h", start = "1h" }
END
covey run limited.toml --wait --timeout 240s || give_up "does not run"
covey task limited/0 --json > /tmp/task
section task; cat /tmp/task; echo
pid=$(sed -n 's/.*"pid": *\([0-9]*\).*/\1/p' /tmp/task | head -1)
address=$(sed -n 's/.*"address": *"\([0-9.]*\).*/\1/p' /tmp/task | head -1)
cgroup=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/$pid/cgroup)
section cgroup; echo $cgroup
for file in memory.max cpu.max pids.max; do section $file; cat $cgroup/$file; done
# The container's own view of its cgroup.
section inside; cat /proc/$pid/root/sys/fs/cgroup/memory.max /proc/$pid/root/sys/fs/cgroup/cpu.max
section uid; awk '/^Uid:/ { print $2 }' /proc/$pid/status
section answer; wget -qO- http://$address/healthz

# Allocates more than the task's limit.
wget -qO- "http://$address/alloc?mib=256" 2>/dev/null
tries=0
until covey task limited/0 --json | grep -q '"cause": *"oom.limit"'; do
  tries=$((tries + 1)); [ $tries -lt 300 ] || give_up "no cause"
  sleep 1
done
section oom; covey task limited/0 --json; echo

# Allocates less than the task's limit, but more than is left in its band.
sed -i 's/64MiB/256MiB/' limited.toml
covey run limited.toml --wait --timeout 240s >/dev/null 2>&1 || give_up "does not run again"
covey task limited/0 --json > /tmp/task
pid=$(sed -n 's/.*"pid": *\([0-9]*\).*/\1/p' /tmp/task | head -1)
address=$(sed -n 's/.*"address": *"\([0-9.]*\).*/\1/p' /tmp/task | head -1)
cgroup=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/$pid/cgroup)
section group; cat $cgroup/memory.oom.group
echo 64M > $cgroup/../memory.max
wget -qO- "http://$address/alloc?mib=128" 2>/dev/null
tries=0
until covey task limited/0 --json | grep -q '"cause": *"oom.host"'; do
  tries=$((tries + 1)); [ $tries -lt 300 ] || { covey task limited/0 --json; give_up "no cause"; }
  sleep 1
done
section host; covey task limited/0 --json; echo

covey stop limited >/dev/null || give_up "does not stop"
tries=0
# A directory may disappear while find reads it.
until find /sys/fs/cgroup -type d 2>/dev/null | sort | cmp -s - /tmp/before; do
  tries=$((tries + 1)); [ $tries -lt 300 ] || { find /sys/fs/cgroup -type d | sort | diff /tmp/before -; give_up "left over"; }
  sleep 1
done
section processes; ps | grep -c '[/]hello'
section mounts; grep -c overlay /proc/mounts
kill $agent
wait $agent; code=$?
section "agent ended"; echo $code
section "cgroups left"; find $slice/covey.service -mindepth 1 -type d | wc -l
# As systemd starts the unit again.
section "next start"; (echo 0 > $slice/covey.service/cgroup.procs); echo $?
exit 0
"#;

#[testing::needs(root, tools)]
#[test]
fn a_limited_container_on_pure_cgroup_v2() {
    limited(&run_in_machine(&[LIMITED]));
}

#[test]
#[ignore = "slow: run by make long"]
fn bands_and_a_limited_container_on_pure_cgroup_v2() {
    let seen = run_in_machine(&[BANDS, LIMITED]);
    bands(&seen);
    limited(&seen);
}

#[test]
#[ignore = "slow: run by make long"]
fn a_process_of_a_compose_service_runs_out_of_memory_alone() {
    let seen = run_in_machine(&[COMPOSE]);
    assert_eq!(seen["dump ended"], "137");
    assert_eq!(seen["database answers"], "ok");
    let task = |section: &str| serde_json::from_str::<Value>(&seen[section]).unwrap();
    assert!(task("before the dump")["pid"].is_u64());
    assert_eq!(task("after the dump")["pid"], task("before the dump")["pid"]);
}

/// Starts an agent in a virtual machine and runs these scripts. Returns the sections of their output.
fn run_in_machine(scripts: &[&str]) -> BTreeMap<String, String> {
    let script = [&[BEGIN], scripts].concat().concat();
    let vm = MODULES.into_iter().fold(Vm::new(), Vm::module);
    let vm = vm.file(binary::covey().unwrap(), "/usr/bin/covey").script(&script);
    let vm = vm.file(binary::hello().unwrap(), "/covey-hello");
    let output = vm.run(TIMEOUT).unwrap();
    println!("{}\n(took {:?})", output.text, output.took);
    assert_eq!(output.status, 0, "{}\n{}", output.text, output.console);
    sections(&output.text)
}

/// Memory pressure evicts free tasks before batch tasks, and never production. Checks the cgroup
/// files and an actual shortage.
fn bands(seen: &BTreeMap<String, String>) {
    let files: BTreeMap<&str, &str> =
        seen["files"].lines().map(|line| line.split_once(' ').unwrap_or((line, ""))).collect();
    let bands = ["monitoring", "production", "spare", "spare/batch", "spare/free"];
    let of = |file: &str| bands.map(|band| files[format!("{band}/{file}").as_str()]);
    assert_eq!(of("cpu.idle"), ["0", "0", "1", "0", "0"]);
    assert_eq!(of("cpu.weight"), ["40", "20", "0", "100", "2"], "an idle cgroup has no weight");
    let io = ["default 800", "default 400", "default 40", "default 100", "default 10"];
    assert_eq!((of("io.weight"), of("io.bfq.weight")), (io, io));
    assert_eq!([files["web/io.bfq.weight"], files["sum/io.bfq.weight"]], ["default 100", "default 10"]);
    let high = of("memory.high");
    assert_eq!([high[0], high[1], high[3]], ["max"; 3]);
    let [both, free] = [high[2], high[4]].map(|bytes| bytes.parse::<u64>().unwrap());
    assert!(free < both && both < CAPACITY, "{free} {both}");
    assert_eq!(files["web/memory.low"], (200_u64 << 20).to_string());
    assert!(files["web/io.max"].ends_with("rbps=20971520 wbps=20971520 riops=500 wiops=500"), "{files:?}");

    // memory.min of the tree, the shims, the production band and its tasks. Together they leave a fifth of the node
    // unprotected.
    let floors: Vec<u64> = seen["floors"].lines().map(|bytes| bytes.parse().unwrap()).collect();
    let [tree, shims, production, ref tasks @ ..] = floors[..] else { panic!("{floors:?}") };
    assert_eq!((tasks.len(), tasks.iter().sum::<u64>()), (2, production));
    assert_eq!(tree, 2 * shims + production);
    assert!(tree <= CAPACITY / 5 * 4 && tree + (2 << 20) > CAPACITY / 5 * 4 && tasks.iter().all(|t| *t > 0));
    assert_eq!(seen["alarm"], "1", "the agent is notified of memory pressure");

    assert_eq!(seen["before"], seen["after"], "production tasks were not restarted");
    // On a slow machine an evicted task may release its memory late, so that a second one is evicted too. The order
    // must hold.
    let mut reclaimed: Vec<&str> = seen["reclaimed"].lines().collect();
    assert_eq!(reclaimed[0], "hog/0");
    reclaimed.sort_unstable();
    reclaimed.dedup();
    assert_eq!(reclaimed, ["etl/0", "hog/0"]);
    assert_eq!(seen["killed"], "oom_kill 0", "the OOM killer never ran");
}

fn limited(seen: &BTreeMap<String, String>) {
    let task: Value = serde_json::from_str(&seen["task"]).unwrap();
    assert_eq!(task["state"], "running");
    assert_eq!(task["healthy"], true);
    assert!(seen["cgroup"].starts_with("/sys/fs/cgroup/system.slice/covey.service/"), "{}", seen["cgroup"]);
    assert_eq!(seen["memory.max"], (64 << 20).to_string());
    assert_eq!(seen["cpu.max"], "25000 100000");
    assert!(seen["pids.max"].parse::<u64>().is_ok(), "a number of processes, not {}", seen["pids.max"]);
    assert_eq!(seen["inside"], format!("{}\n25000 100000", 64 << 20));
    assert_ne!(seen["uid"], "0", "root in the container is not root on the host");
    assert_eq!(seen["answer"], "ok");

    let killed: Value = serde_json::from_str(&seen["oom"]).unwrap();
    assert_eq!(killed["exit"]["cause"], "oom.limit");
    assert_eq!(killed["exit"]["signal"], 9);
    assert_eq!(seen["group"], "1");
    let killed: Value = serde_json::from_str(&seen["host"]).unwrap();
    assert_eq!(killed["exit"]["cause"], "oom.host");
    assert_eq!((seen["processes"].as_str(), seen["mounts"].as_str()), ("0", "0"));
    for section in ["agent ended", "cgroups left", "next start"] {
        assert_eq!(seen[section], "0", "{section}");
    }
}

fn sections(output: &str) -> BTreeMap<String, String> {
    output
        .split("--- ")
        .filter_map(|section| section.split_once('\n'))
        .map(|(name, text)| (name.to_owned(), text.trim().to_owned()))
        .collect()
}
