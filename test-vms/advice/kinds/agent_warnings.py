"""The warnings of an agent's own services: the audit log, forwarded logs, credentials of tasks, and domains."""

import os
import time

from catalogue import cannot_plant, kind
from kinds.node_steps import *
from kinds.traffic import answers, load_caddy, site, start_site

WRITER = job("app").replace(IDLE, '["sh", "-c", "while sleep 0.3; do echo line; done"]')
IN_THE_WAY = "Repair the file that the warning names. The agent retries by itself."

# Responds with the status in the file `status`, except to covey's test record.
RECEIVER = """
from http.server import BaseHTTPRequestHandler, HTTPServer

class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        status = 200 if b"testing the receiver" in body else int(open("status").read())
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

HTTPServer(("127.0.0.1", 4318), Receiver).serve_forever()
"""


def warns(cell, pattern):
    return cell.expect(rf"h1 warns: {pattern}", "doctor")


def forward(cell, status=200, writer=WRITER):
    cell.write("status", str(status))
    cell.write("receiver.py", RECEIVER)
    cell.spawn("python3 receiver.py")
    cell.covey("cell set logs=http://127.0.0.1:4318")
    cell.run(writer, wait=True)


@kind("warning/audit", cause="The agent cannot write its audit log.", fix=IN_THE_WAY, warnings=["audit records are not stored", "old audit records are not deleted"])
def audit_log_becomes_writable(cell):
    path = data(cell, "h1") / "audit.redb"
    restart(cell, "h1", f"mount --bind -o ro {path} {path}")
    cell.covey("user add eve")
    problem = warns(cell, r"audit records are not stored")
    cell.sh(f"umount {problem.says(r'(/[^ ]+/audit.redb): .*Read-only')[1]}")
    cell.expect_gone(problem)
    require(r"eve", cell.covey("report audit"))


@kind("warning/log_cursors", cause="The agent cannot record which logs it has forwarded.", fix=IN_THE_WAY, warnings=["cannot record which logs"])
def log_cursors_become_writable(cell):
    cell.sh(f"mkdir {data(cell, 'h1')}/log-cursors.json")
    forward(cell)
    problem = warns(cell, r"cannot record which logs were forwarded")
    cell.sh(f"rmdir {problem.says(r'/[^ ]+/log-cursors.json')[0]}")
    cell.expect_gone(problem)


@kind("warning/log_unreadable", cause="The agent cannot read a log to forward it.", fix=IN_THE_WAY, warnings=["cannot read logs to forward"])
def log_becomes_readable(cell):
    forward(cell)
    log = cell.sh(f"find {data(cell, 'h1')} -type f -name '*stdout*' | head -1").strip()
    cell.sh(f"mv {log} {log}~ && ln -s {log} {log}")
    problem = warns(cell, r"cannot read logs to forward them")
    problem.says(re.escape(log.rpartition("/")[0]))
    cell.sh(f"mv {log}~ {log}")
    cell.expect_gone(problem)


@kind("warning/logs_rejected", cause="The receiver of logs has rejected lines.", fix="Its own log says why. The note ends after a day, or when the agent restarts.", warnings=["the receiver of logs has rejected"])
def receiver_stops_rejecting(cell):
    forward(cell, 400)
    problem = warns(cell, r"the receiver of logs has rejected lines: http://127.0.0.1:4318\S* responded with 400")
    cell.write("status", "200")
    problem.says(r"a restart of the agent")
    restart(cell)
    cell.expect_gone(problem)
    problem.says(r"its own log says why")


@kind("warning/log_gap", cause="Output was deleted or rejected before it was forwarded.", fix="The events name the tasks. The note ends after a day, or when the agent restarts.", warnings=["the forwarded logs have a gap"])
def gap_is_listed(cell):
    forward(cell, 400, WRITER.replace("while sleep 0.3; do echo line; done", "echo line; sleep 9999"))
    problem = warns(cell, r"the forwarded logs have a gap")
    require(r"app.*not forwarded", cell.follow(problem, "covey report events"))
    # The agent saves its positions every five seconds, and would otherwise send the line again.
    cell.write("status", "200")
    time.sleep(6)
    problem.says(r"a restart of the agent")
    restart(cell)
    cell.expect_gone(problem)


@kind("warning/task_credential", cause="The agent cannot renew a task's credential.", fix=IN_THE_WAY, warnings=["server/src/listeners/task_socket.rs: self"])
def credential_becomes_writable(cell):
    # Each entry has a process of its own, whose environment the agent inherits.
    os.environ["COVEY_TEST_CREDENTIAL_MS"] = "4000"
    restart(cell)
    cell.run(job("app", top="identity = true"), wait=True)
    path = cell.sh(f"find {data(cell, 'h1')} /run -path '*/identity/credential' 2>/dev/null | grep .").strip()
    cell.sh(f"until rm -f {path} && mkdir {path}; do :; done")
    problem = warns(cell, r"cannot renew the credential of the task")
    cell.sh(f"rmdir {problem.says(r'/[^ ]+/identity/credential')[0]}")
    cell.expect_gone(problem)
    cell.covey("exec app -- covey ps")


@kind("warning/run_record", cause="The agent cannot record in `/run/covey` where its data is.", fix="Make that directory writable, and restart the agent.", warnings=["cannot record in /run"])
def run_record_becomes_writable(cell):
    path = cell.sh("ls /run/covey/*.dir").strip()
    restart(cell, "h1", f"rm {path}; mkdir {path}")
    problem = warns(cell, r"cannot record in /run")
    problem.says(r"a restart of the agent checks again")
    restart(cell, "h1", f"rmdir {path}")
    cell.expect_gone(problem)
    problem.says(r"/run/covey")


@kind("warning/proxy", cause="The placer cannot update the domain proxy.", fix="Remove the cause that is named, such as a missing image.", warnings=["cannot update the domain proxy"])
def proxy_image_is_loaded(cell):
    cell.covey("node label h1 public=true")
    cell.covey("cell set proxy-image=caddy:lab")
    cell.run(site())
    problem = warns(cell, r"cannot update the domain proxy: image `caddy:lab`")
    load_caddy(cell)
    cell.expect_gone(problem)
    answers(cell)


@kind("retrying/proxy", cause="The domain proxy does not load its new configuration.", fix="Read its log, and restart it.", warnings=["the domain proxy has not loaded its new configuration"])
def proxy_is_restarted(cell):
    start_site(cell)
    cell.sh(f"for pid in $(pgrep -x caddy); do if grep -q {cell.name} /proc/$pid/cgroup; then rm /proc/$pid/root/tmp/admin.sock; fi; done")
    cell.run(site('{ name = "other.test", tls = "cell" }'))
    problem = cell.expect(r"the domain proxy has not loaded its new configuration", "doctor")
    cell.follow(problem, "covey logs")
    cell.follow(problem, "covey restart")
    cell.expect_gone(problem)
    answers(cell, "https://other.test/")


@kind("warning/certificate_store", cause="The placer cannot store a domain's certificate.", fix="Remove the cause that is named, such as root's limit on secrets.", warnings=["cannot store a domain's certificate"])
def secrets_make_room(cell):
    start_site(cell)
    cell.sh("n=0; for size in 1048576 65536 4096 256; do while head -c $size /dev/zero | covey secret set s$n; do n=$((n + 1)); done; done; true")
    cell.run(site('{ name = "web.test", tls = "cell" }'))
    problem = warns(cell, r"cannot store a domain's certificate: `root` may have at most")
    cell.follow(problem, "covey secret rm", {"NAME": "s0"})
    cell.expect_gone(problem)
    answers(cell, "https://web.test/")


@kind("retrying/rotation", cause="A node cannot store its keys during a rotation.", fix=IN_THE_WAY, warnings=["member/src/retry.rs: self"])
def keys_become_writable(cell):
    files = cell.sh(f"ls {data(cell, 'h1')}/authority.*").split()
    cell.sh("; ".join(f"mount --bind {file} {file}" for file in files))
    cell.covey("cell rotate --grace 1s --no-wait")
    problem = cell.expect(r"h1 keeps retrying: .*rotation of the cell's authority", "doctor", timeout=90)
    problem.says(r"remove the cause")
    problem.says(re.escape(str(data(cell, "h1"))))
    cell.sh(f"umount {' '.join(files)}")
    cell.expect_gone(problem)


cannot_plant(
    "warning/task_socket",
    cause="The agent cannot listen on a task's socket.",
    fix="Restart the agent.",
    reason="The kernel must refuse to poll a socket that it has just opened, which takes a limit that all labs share.",
    warnings=["cannot listen on the socket of the task"],
)
cannot_plant(
    "warning/certificate_order",
    cause="The placer cannot record an order for a certificate.",
    fix="Nothing: it tries again.",
    reason="The warning lasts only while the ledger refuses the placer's entries, and such a node stops being the placer.",
    warnings=["cannot order a certificate"],
)
cannot_plant(
    "retrying/proxy_size",
    cause="The proxy's configuration is larger than 32 MiB.",
    fix="Remove some routes.",
    reason="Each of a cell's 1,000 routes would need more than its certificate and passwords can have.",
    warnings=["the domain proxy gets no new configuration"],
)
