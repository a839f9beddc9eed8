//! Tasks mount NFS shares. Runs in a virtual machine with a stock kernel, which is both the client and the server.

use std::time::Duration;

use test_vms::binary;
use test_vms::lab::MODULES;
use test_vms::vm::Vm;

/// This only guards against a hanging test, because emulation can be very slow.
const TIMEOUT: Duration = Duration::from_secs(840);

const SCRIPT: &str = r#"
give_up() { echo "--- $1"; cat /tmp/agent.log; covey tasks; covey events; dmesg | tail; exit 1; }
await() {
  deadline=$(($(date +%s) + 240))
  until eval "$1" >/dev/null 2>&1; do
    [ "$(date +%s)" -lt $deadline ] || give_up "never true: $1"
    sleep 0.5
  done
}

# The kernel's server needs no daemon for NFS 4 if its caches are filled by hand, as rpc.mountd would do.
mkdir /export
mount -t tmpfs export /export
mkdir -m 777 /export/app
mount -t nfsd nfsd /proc/fs/nfsd || give_up "no nfsd"
start_server() {
  forever=2147483647
  echo "nfsd 127.0.0.1 $forever all" > /proc/net/rpc/auth.unix.ip/channel
  # The flags 9216 stand for fsid=0,no_subtree_check,no_root_squash.
  echo "all /export $forever 9216 65534 65534 0" > /proc/net/rpc/nfsd.export/channel
  printf '%s\n' "all 1 \\x00000000 $forever /export" > /proc/net/rpc/nfsd.fh/channel
  echo -3 > /proc/fs/nfsd/versions
  echo 10 > /proc/fs/nfsd/nfsv4gracetime
  echo 2 > /proc/fs/nfsd/threads || give_up "the server does not start"
}
stop_server() { echo 0 > /proc/fs/nfsd/threads; }

export COVEY_SOCKET=/run/covey/agent.sock
covey dev >/tmp/agent.log 2>&1 &
agent=$!
await 'covey nodes'
cat > app.toml <<'END'
name = "app"
lease = "10m"
[task]
image   = "hello:1"
settle  = "0s"
grace   = "1s"
command = ["/busybox", "sleep", "100000"]
memory  = "128MiB"
volumes = [
  { host = "/bin/busybox", path = "/busybox" },
  { nfs = "127.0.0.1:/app", path = "/data", options = "hard,noatime" },
  { nfs = "127.0.0.1:/app", path = "/view", options = "nfsvers=4.1", read_only = true },
]
END
inside() { covey exec app/0 -- /busybox "$@"; }
why_says() { covey why app/0 2>&1 | tr -s '\n ' ' ' | grep -q "$1"; }

# The task waits for a server that is away.
covey run app.toml || give_up "the job is rejected"
await 'why_says "waiting for the NFS share 127.0.0.1:/app"'
start_server
await 'inside true'

inside sh -c 'echo $COVEY_FENCING_TOKEN > /data/token' || give_up "cannot write"
grep -q '[0-9]' /export/app/token || give_up "not a strict singleton"
[ "$(stat -c %u /export/app/token)" = 2147418112 ] || give_up "another owner than documented"
inside cat /proc/mounts > mounts
grep ' /data nfs4 rw,nosuid,nodev.*vers=4.2' mounts || give_up "$(cat mounts)"
grep ' /view nfs4 ro,nosuid,nodev.*vers=4.1' mounts || give_up "$(cat mounts)"
grep ' nfs4 ' /proc/$agent/mounts && give_up "the agent can reach the share"

# The server goes away under the running task, and returns.
stop_server
await 'why_says "NFS server 127.0.0.1:2049 does not respond"'
start_server
await '! why_says "does not respond"'
inside touch /data/later || give_up "cannot write after the outage"

covey stop app || give_up "does not stop"
await 'covey rm app --volumes --yes'
[ -e /export/app/token ] && [ -e /export/app/later ] || give_up "files of the share are gone"
kill $agent
wait $agent
exit 0
"#;

#[test]
#[ignore = "slow: run by make long"]
fn a_task_waits_for_its_share_survives_an_outage_and_leaves_its_files() {
    let vm = MODULES.into_iter().chain(["nfsd", "nfsv4"]).fold(Vm::new(), Vm::module);
    let output = vm.file(binary::covey().unwrap(), "/usr/bin/covey").script(SCRIPT).run(TIMEOUT).unwrap();
    assert_eq!(output.status, 0, "{}\n{}", output.text, output.console);
}
