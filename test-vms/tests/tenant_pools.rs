//! A tenant's pool works both as a project and as an image on a loop device. Runs in a virtual machine with a stock
//! kernel and cgroup v2, where the agent has `CAP_SYS_RESOURCE`.

use std::process::Command;
use std::time::Duration;

use test_vms::lab::MODULES;
use test_vms::vm::Vm;
use test_vms::{binary, debian};

/// This only guards against a hanging test, because emulation can be very slow.
const TIMEOUT: Duration = Duration::from_secs(1800);

const SET_UP: &str = r#"
give_up() { echo "--- $1"; cat /tmp/said /tmp/agent.log; covey tasks; covey events; dmesg | tail; exit 1; }
await() {
  deadline=$(($(date +%s) + 240))
  until eval "$1" >/dev/null 2>&1; do
    [ "$(date +%s)" -lt $deadline ] || give_up "never true: $1"
    sleep 0.5
  done
}
must() { "$@" || give_up "failed: $*"; }
inside() { covey exec eve/db/0 -- /busybox "$@" >/tmp/said 2>&1; }
out_of_space() { grep -qiE 'quota exceeded|no space left' /tmp/said; }
fits() { inside sh -c "/busybox fallocate -l $2M $1/probe; code=\$?; /busybox rm -f $1/probe; exit \$code"; }
exceeds() { ! fits "$@" && out_of_space; }
# $1 holds further keys of the volume `v`, and $2 further keys of the task.
start() {
  cat > db.toml <<END
name = "db"
band = "free"
[task]
image   = "file:///bin/busybox"
settle  = "0s"
grace   = "0s"
memory  = "128MiB"
command = ["/busybox", "sleep", "100000"]
volumes = [{ name = "v", path = "/v"$1 }, { name = "plain", path = "/plain" }]
$2
END
  must covey run db.toml --owner eve --wait --timeout 240s
  await 'inside true'
}
stop() { must covey stop eve/db; await '! grep -qs "10000[0]" /proc/[0-9]*/cmdline'; }
images() { find /data -name '.*.ext4' | wc -l; }

mkdir /data
must mount -t ext4 -o "$options" /dev/vdb /data
export HOME=/root COVEY_SOCKET=/run/covey/agent.sock
must systemd-run -p Delegate=yes -p StandardOutput=append:/tmp/agent.log \
  -E HOME -E COVEY_SOCKET -E TMPDIR=/data covey dev
await 'covey nodes'
must covey token --role user --name eve
must covey quota set eve node-disk=32MiB
"#;

/// What holds for both kinds of pool.
const COMMON: &str = r#"
start
for dir in / /v; do
  must fits $dir 8
  must exceeds $dir 40
done
head -c 40M /dev/urandom > large
covey cp large eve/db/0:/v/large >/tmp/said 2>&1 && give_up "cp ignores the limit"
inside rm -f /v/large
await 'fits /v 8'

inside sh -c '/busybox mkdir /v/many; for n in $(/busybox seq 5000); do true > /v/many/$n || exit 1; done'
must out_of_space
await 'covey why --json | grep -q "eve has reached their limit of files"'
must inside rm -r /v/many

# The pool grows under the running task, which keeps its writable layer.
must inside touch /same-run
must covey quota set eve node-disk=256MiB
await 'fits /plain 200'
must inside test -e /same-run

# A volume with files gets a size, which is taken from the pool.
deep=/v/1/2/3/4/5/6/7/8
must inside mkdir -p $deep
must inside touch $deep/file
must inside ln -s $deep/file /v/link
stop
start ', size = "64MiB"'
must inside ln /v/link /v/1/link
must inside ln $deep/file /v/file
must fits /v 40
must exceeds /v 70
must exceeds /plain 200

stop
start ', size = "128MiB"'
must fits /v 70
must covey quota set eve node-disk=32MiB
await 'exceeds /plain 8'
await 'fits /v 70'
must covey quota set eve node-disk=256MiB
await 'fits /plain 80'
"#;

const ONLY_PROJECTS: &str = r#"
must [ "$(images)" = 0 ]
volume=$(find /data -path '*/volumes/eve/db/0/v')
must unshare --map-root-user chattr +d "$volume"
unshare --map-root-user chattr -p 0 "$volume" && give_up "a user namespace can leave its project"
unshare --map-root-user chattr -P "$volume" && give_up "a user namespace can stop the inheritance"

stop
start ', size = "128MiB"' 'disk = "64MiB"
logs = "1MiB"'
must fits / 40
must exceeds / 64
must exceeds /plain 80
"#;

const ONLY_IMAGES: &str = r#"
must [ "$(images)" = 2 ]
"#;

/// Removing the volume returns its space to the pool.
const REMOVAL: &str = r#"
stop
await 'covey volume rm eve/db/0 --yes'
must [ -z "$(find /data -name '.v.*')" ]
start
await 'fits /plain 200'
"#;

fn run_tenant(mount_options: &str, checks: &str) {
    let temp = tempfile::tempdir().unwrap();
    let image = temp.path().join("data");
    let mut mke2fs = Command::new("mke2fs");
    mke2fs.args(["-q", "-t", "ext4", "-O", "quota,project", "-E", "quotatype=prjquota"]);
    assert!(mke2fs.arg(&image).arg("2G").status().unwrap().success());
    let vm = MODULES.into_iter().fold(Vm::new(), Vm::module).debian(debian::bookworm().unwrap());
    let vm = vm.file(binary::covey().unwrap(), "/usr/bin/covey").file("/bin/busybox", "/usr/bin/busybox");
    let script = format!("options={mount_options}{SET_UP}{COMMON}{checks}{REMOVAL}");
    let output = vm.disk(&image).script(&script).run(TIMEOUT).unwrap();
    assert_eq!(output.status, 0, "{}\n{}", output.text, output.console);
}

#[test]
#[ignore = "slow: run by make long"]
fn project_quotas_limit_a_pool_its_volumes_and_its_layers() {
    run_tenant("prjquota", ONLY_PROJECTS);
}

#[test]
#[ignore = "slow: run by make long"]
fn without_project_quotas_a_pool_is_an_image_that_grows_while_it_is_used() {
    run_tenant("rw", ONLY_IMAGES);
}
