//! The file system enforces the disk limit of a task's writable layer with project quotas. Runs in a virtual machine
//! with a stock kernel, because this machine's kernel may not support them.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use test_vms::binary;
use test_vms::lab::MODULES;
use test_vms::vm::Vm;

/// This only guards against a hanging test, because emulation can be very slow.
const TIMEOUT: Duration = Duration::from_secs(840);

const SCRIPT: &str = r#"
give_up() { echo "--- $1"; cat /tmp/agent.log; covey tasks; covey events; dmesg | tail -5; exit 1; }
mkdir -p /data
mount -t ext4 -o prjquota /dev/vdb /data || give_up "no quotas"
export COVEY_SOCKET=/run/covey/agent.sock
TMPDIR=/data covey dev >/tmp/agent.log 2>&1 &
agent=$!
until covey nodes >/dev/null 2>&1; do kill -0 $agent || give_up "no agent"; sleep 0.1; done
cat > eater.toml <<'END'
name = "eater"
[task]
image   = "hello:1"
settle  = "0s"
command = ["/hello", "--listen", ":${PORT_http}"]
ports   = ["http"]
memory  = "128MiB"
disk    = "8MiB"
logs    = "1MiB"
END
covey run eater.toml --wait --timeout 240s >/dev/null || give_up "does not run"
of() { covey task eater/0 --json | sed -n "s/.*\"$1\": *\"\{0,1\}\([a-z0-9.]*\).*/\1/p" | head -1; }
before="$(of pid) $(of restarts)"
for mib in 5 10 20; do dd if=/dev/urandom of=/$mib bs=1M count=$mib 2>/dev/null; done
writes() { covey cp /$1 eater/0:/$2 2>&1 && echo whole; }
echo "--- within"; writes 5 a
echo "--- beyond"; writes 5 b
covey run eater.toml --set task.disk=16MiB --wait --timeout 240s >/dev/null || give_up "no other limit"
echo "--- with more"; writes 5 b
echo "--- beyond more"; writes 10 c
[ "$before" = "$(of pid) $(of restarts)" ] && echo "--- same"
covey stop eater >/dev/null || give_up "does not stop"
# The next task must inherit neither the data nor the limit.
sed -i '/^disk/d' eater.toml
covey run eater.toml --wait --timeout 240s >/dev/null || give_up "does not run again"
echo "--- unlimited"; writes 20 a
kill $agent
wait $agent
exit 0
"#;

#[test]
#[ignore = "slow: run by make long"]
fn the_file_system_enforces_the_limit_of_a_writable_layer() {
    let temp = tempfile::tempdir().unwrap();
    let image = temp.path().join("data");
    let mut mke2fs = Command::new("mke2fs");
    mke2fs.args(["-q", "-t", "ext4", "-O", "quota,project", "-E", "quotatype=prjquota"]);
    assert!(mke2fs.arg(&image).arg("512M").status().unwrap().success());
    let vm = MODULES.into_iter().fold(Vm::new(), Vm::module);
    let vm = vm.file(binary::covey().unwrap(), "/usr/bin/covey").disk(&image);
    let output = vm.script(SCRIPT).run(TIMEOUT).unwrap();
    println!("{}\n(took {:?})", output.text, output.took);
    assert_eq!(output.status, 0, "{}\n{}", output.text, output.console);
    let seen: BTreeMap<&str, &str> =
        output.text.split("--- ").filter_map(|section| section.split_once('\n')).collect();
    for within in ["within", "with more", "unlimited"] {
        assert!(seen[within].ends_with("whole\n"), "{within}: {}", seen[within]);
    }
    for beyond in ["beyond", "beyond more"] {
        assert!(seen[beyond].to_lowercase().contains("quota exceeded"), "{beyond}: {}", seen[beyond]);
    }
    assert!(seen.contains_key("same"), "the container was not restarted");
}
