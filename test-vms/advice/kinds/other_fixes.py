"""The further fixes of problems that offer several, and further forms of these problems."""

from pathlib import Path

from catalogue import ENTRIES, kind, tested_by
from cell import IDLE, end
from kinds import advice, data, heal, jobs, node_steps, nodes, tasks, traffic, voters
from kinds.tasks import HTTPD, in_sentence, job, shell, shows, works


def like(function, fix=None, **options):
    """Like `kind`, with the cause and the lab of another entry. Without `fix`, that entry's sentence covers this fix too."""
    first = next(entry for entry in ENTRIES if entry.function is function)
    return kind(first.kind, cause=first.cause, fix=fix or first.fix, **{"hosts": first.hosts, "lab_options": first.lab_options} | options)


def fill_disk(cell, host, left_mib):
    directory = data.data_of(cell, host)
    cell.sh(f"fallocate -l $(($(df -B1 --output=avail {directory} | tail -n 1) - ({left_mib} << 20))) {directory}/filler", host)


def free_disk(cell, host):
    cell.sh(f"rm {data.data_of(cell, host)}/filler", host)


# Room.


def reserve_disk(cell, host):
    """Leaves less than 512 MiB of a 2 GiB disk for other jobs, until `covey stop hog`."""
    jobs.start(cell, jobs.job("hog", f'require = ["node={host}"]', 'disk = "1550MiB"'))


@like(jobs.mirror_too_large, hosts=1, lab_options=["--disk", "2GiB"])
def room_for_mirror(cell):
    reserve_disk(cell, "h1")
    cell.run(jobs.job("db", task=jobs.MIRROR.replace("64MiB", "512MiB")))
    problem = jobs.why(cell, "db", r"its mirrored volumes need 512MiB")
    problem.says(r"free some space")
    cell.covey("stop hog")
    jobs.ends(cell, problem)


@kind("failing/no_room_to_mirror", cause="The node's disk is too full for the task's mirrored volumes.", fix="Free some space.")
def free_disk_for_mirror(cell):
    fill_disk(cell, "h1", 200)
    cell.run(jobs.job("db", task=jobs.MIRROR.replace("64MiB", "128MiB")))
    problem = jobs.why(cell, "db", r"cannot mirror its volumes: that needs 128MiB")
    problem.says(r"free some disk space")
    free_disk(cell, "h1")
    jobs.ends(cell, problem)


@like(data.no_second_copy, "Or make room on one.", hosts=2, lab_options=["--disk", "2GiB"])
def room_for_second_copy(cell):
    reserve_disk(cell, "h2")
    cell.run(data.db(data.MIRRORED.replace("64MiB", "512MiB")), wait=True)
    problem = cell.expect(r"the volumes of root/db/0 are degraded", "doctor")
    problem.says("make room on one")
    cell.covey("stop hog")
    data.wait_mirror(cell, "in_sync")
    cell.expect_gone(problem)


@kind("volume_degraded/disk_full", cause="The disk of one copy is too full.", fix="Free space on that node.", hosts=2)
def free_disk_for_second_copy(cell):
    fill_disk(cell, "h2", 200)
    cell.run(data.db(data.MIRRORED.replace("64MiB", "128MiB"), 'prefer = ["node=h1"]'), wait=True)
    problem = cell.expect(r"the secondary on h2 has failed: the disk image needs", "doctor")
    free_disk(cell, "h2")
    data.wait_mirror(cell, "in_sync")
    cell.expect_gone(problem)
    problem.says("free space on it")


@like(advice.mirrored_volume_cannot_grow, hosts=2)
def room_to_grow(cell):
    cell.run(advice.database("32MiB", 2), wait=True)
    secondary = data.wait_mirror(cell, "in_sync")["secondary"]
    reserve_disk(cell, secondary)
    cell.run(advice.database("512MiB", 2))
    problem = cell.expect(r"cannot grow to 512", "doctor")
    problem.says("make room on a node")
    cell.covey("stop hog")
    cell.expect_gone(problem)


# A sandbox may withhold the capability from all its processes, so the hosts need kernels of their own.
@kind("volume_problem/capability", cause="Mirrored volumes cannot grow, because the agent lacks `CAP_SYS_RESOURCE`.", fix="Grant it, and restart the agent.", hosts=2, lab_options=["--vm"])
def grant_capability(cell):
    def database(size):
        return data.db(data.MIRRORED.replace("64MiB", size), 'prefer = ["node=h1"]')

    cell.lab("kill h1")
    options = f"--data {data.data_of(cell, 'h1')} --listen {node_steps.address('h1')}:7411"
    # The shell stays. An agent that is alone in the cgroup of the lab's commands takes it over, and no command could enter it again.
    agent = cell.spawn(f"setpriv --bounding-set -sys_resource covey node agent {options} & wait")
    node_steps.wait_alive(cell, 2)
    cell.run(database("32MiB"), wait=True, timeout=120)
    data.wait_mirror(cell, "in_sync")
    cell.run(database("64MiB"))
    problem = cell.expect(r"until the agent has CAP_SYS_RESOURCE", "doctor")
    problem.says("grant it and restart that agent")
    cell.sh(f"kill $(pgrep -f '^covey node agent --data {data.data_of(cell, 'h1')} ')")
    agent.wait(60)
    cell.lab("start h1")
    cell.expect_gone(problem)
    cell.until(lambda: "done" in cell.covey("exec db -- sh -c 'fallocate -l 40M /data/more && echo done'", check=False), "the new size")


@like(jobs.drain_waits_for_place)
def place_for_drain(cell):
    cell.run(jobs.job("web", "count = 2", memory="3GiB"))
    cell.until(lambda: jobs.tasks(cell, "web")[0]["state"] == "running")
    cell.covey("node drain h1")
    problem = jobs.why(cell, "web", r"index 1 has no place")
    cell.lab("add h2")
    cell.lab("add h3")
    jobs.ends(cell, problem)
    cell.until(lambda: all(task.get("node") != "h1" for task in jobs.tasks(cell, "web")), "the drain to finish")


# Backups.


def backs_up(cell, problem):
    cell.follow(problem, "covey volume backup")
    cell.expect_gone(problem)


@like(data.dump_instead)
def longer_pause(cell):
    problem = data.refuse_backup(cell)
    problem.says("raise `backup.max_pause`")
    cell.covey("set db backup.max_pause=1m")
    backs_up(cell, problem)


@like(data.dump_instead, "Or stop the task for the backup,")
def stop_for_backup(cell):
    problem = data.refuse_backup(cell)
    problem.says("stop the task for the backup")
    cell.covey("stop db/0 --wait")
    backs_up(cell, problem)


@like(data.dump_instead, "or keep the node's data on XFS or btrfs.", lab_options=["--disk", "4GiB"])
def reflinks(cell):
    # Without reflinks, a file that keeps changing is copied during the pause.
    script = "[ -e /data/ready ] || yes | head -c 1000000000 > /data/big; sync /data/big; touch /data/ready; while sleep 0.02; do echo >> /data/big; done"
    volumes = f"{data.data_of(cell, 'h1')}/volumes"
    data.set_store(cell)
    cell.run(job(f"{shell(script)}\nvolumes = [{data.PLAIN}]", name="db"), wait=True)
    cell.until(lambda: "ready" in cell.sh(f"ls {volumes}/root/db/0/data"), "the large file", 120)
    # How long the copy takes depends on the machine.
    for max_pause in "400ms", "200ms", "100ms":
        cell.covey(f"set db backup.max_pause={max_pause}")
        if "max_pause" in cell.covey("volume backup db/0", check=False):
            break
    problem = cell.expect(r"got no backup")
    problem.says("a file system with reflinks")
    cell.covey("stop db/0 --wait")
    # Without `sync`, the task would still be flushing the copy when the backup begins, and could not be frozen in time.
    move = f"truncate -s 3G xfs.img && /sbin/mkfs.xfs -q xfs.img && mkdir xfs && mount -o loop xfs.img xfs && cp -a {volumes}/. xfs && sync -f xfs && mount --bind xfs {volumes}"
    node_steps.restart(cell, script=move)
    cell.until(lambda: "covey:" not in cell.covey("restart db/0 --wait", check=False), "the task")
    backs_up(cell, problem)


@kind("backup/late", cause="A scheduled backup is more than an hour late.", fix="It is still running. Check the store, and the job's commands for backups.")
def late_backup(cell):
    data.set_store(cell)
    hook = 'before_backup = ["sh", "-c", "until [ -e /data/notes ]; do sleep 0.2; done"]'
    cell.run(data.db(top=hook + '\nbackup = { schedule = "@every 10m" }'), wait=True)
    cell.until(lambda: "db" in cell.sh(f"cat {data.data_of(cell, 'h1')}/volumes/.backups", check=False), "the schedule")
    cell.lab("clock h1 7200")
    problem = cell.expect(r"the scheduled backup of root/db/0 on h1 is more than an hour late", "doctor")
    data.add_note(cell, "first")
    cell.expect_gone(problem)
    problem.says(r"it is still running: check .* `before_backup`")


# Nodes.


tested_by(
    "capacity/impossible",
    cause=nodes.IMPOSSIBLE,
    fix=nodes.IMPOSSIBLE_FIX,
    test="agent/core/tests/place/survey.rs::an_impossible_capacity_is_no_problem_once_the_node_is_removed",
)


@kind("certificate/node", cause="A node has not renewed its certificate.", fix="Let it reach a voter, and make the clocks agree.", hosts=2)
def node_certificate(cell):
    node_steps.demote(cell, "h2")
    cell.lab("cut h1 h2")
    for host in ("h1", "h2"):
        cell.lab("clock", host, 6 * 86400)
        # A running agent would keep to the cell's time.
        node_steps.restart(cell, host, f"rm -f {data.data_of(cell, host)}/clock.json")
    problem = cell.expect(r"the certificate of h2 expires in", "doctor", "h2")
    problem.says("check its agent's log: it must reach a voter")
    cell.until(lambda: "cannot renew" in (cell.lab_directory / "h2/agent.log").read_text(), "the reason in the log")
    cell.lab("heal")
    cell.expect_gone(problem, timeout=90)


@like(voters.node_returns, "If it has a new address, run `covey node reach`.")
def reach_gone_node(cell):
    heal.renumber(cell, ["h1", "h2"])
    problem = cell.expect(r"h2 is gone")
    cell.follow(problem, "covey node reach", {"ADDRESS": "10.77.9.2"})
    cell.expect_gone(problem)


# The proxy and certificates.


@like(traffic.proxy_full)
def proxy_sheds(cell):
    traffic.start_site(cell)
    cell.covey(f"wait {traffic.PROXY}")
    task = cell.json(f"task ls {traffic.PROXY}")["items"][0]
    cgroups = dict(line.split(":")[1:] for line in Path(f"/proc/{task['pid']}/cgroup").read_text().split())
    limit = f"memory{cgroups['memory']}/memory.limit_in_bytes" if "memory" in cgroups else f".{cgroups['']}/memory.max"
    # This stands in for costly connections.
    ballast = int(Path("/sys/fs/cgroup", limit).read_text()) * 80 // 100
    cell.spawn(f"covey exec {traffic.PROXY} -- sh -c 'dd if=/dev/zero bs={ballast} count=1 | sleep 999'")
    usage = Path("/sys/fs/cgroup", limit.replace("limit_in", "usage_in").replace(".max", ".current"))
    cell.until(lambda: int(usage.read_text()) >= ballast, "the ballast")
    traffic.hoard(cell, 1)
    problem = cell.expect(r"it has almost run out of memory", "doctor")
    cell.follow(in_sentence(problem, r"covey set \S+ \S+"), "covey", {"SIZE": "2GiB"})
    cell.until(lambda: "all held" in traffic.hoard(cell, 1)[0], "the proxy to keep all connections")
    cell.expect_gone(problem)


def supply_certificate(cell):
    traffic.certificate(cell, "fullchain.pem", "DNS:web.test", 90)
    return "cat fullchain.pem key.pem | "


def spoil_secret(cell, command):
    """covey refuses this while the job runs."""
    traffic.prepare_proxy(cell)
    cell.sh(supply_certificate(cell) + "covey secret set pem")
    cell.run(traffic.site('{ name = "web.test", tls = { secret = "pem" } }'), wait=True)
    cell.covey("stop web --wait")
    cell.sh(command)
    cell.covey("start web")
    cell.expect(r"web.test of root/web is waiting for its certificate", "doctor")
    traffic.shift_clock(cell, 120)
    return cell.expect(r"gets no certificate from the secret", "doctor")


NO_CERTIFICATE = "The secret with a domain's certificate is missing or unusable."
SET_CERTIFICATE = "The events say why. Store it with `covey secret set`."


@kind("certificate/secret", cause=NO_CERTIFICATE, fix=SET_CERTIFICATE)
def certificate_secret_missing(cell):
    problem = spoil_secret(cell, "covey secret rm pem")
    cell.sh(supply_certificate(cell) + problem.says(r"covey secret set \S+")[0])
    cell.expect_gone(problem)
    traffic.answers(cell, "https://web.test/")


@kind("certificate/secret", cause=NO_CERTIFICATE, fix=SET_CERTIFICATE)
def certificate_secret_unusable(cell):
    problem = spoil_secret(cell, "echo nonsense | covey secret set pem")
    shows(cell, in_sentence(problem, r"covey report events \S+"), "covey", "pem")
    cell.sh(supply_certificate(cell) + "covey secret set pem")
    cell.expect_gone(problem)
    traffic.answers(cell, "https://web.test/")


@kind("certificate/waiting", cause="A new domain has no certificate yet.", fix="Wait.")
def certificate_is_ordered(cell):
    traffic.prepare_proxy(cell)
    traffic.certificate(cell, "acme.pem", "IP:127.0.0.1", 2)
    traffic.start_acme(cell, "127.0.0.1")
    cell.covey("cell set acme=https://127.0.0.1:14000/dir acme-ca=acme.pem")
    cell.run(traffic.site('"example.org"'))
    problem = cell.expect(r"example.org of root/web is waiting for its certificate", "doctor")
    problem.says("wait: ")
    cell.expect_gone(problem)
    traffic.answers(cell, "https://example.org/")


@like(traffic.closed_path)
def remove_closed_path(cell):
    traffic.start_site(cell)
    cell.run(traffic.site('{ name = "web.test/index.html", tls = "off", allow = "127.0.0.0/8" }', "admin"), wait=True)
    cell.covey("stop admin --wait")
    problem = cell.expect(r"the protected route web.test/index.html is closed", "doctor")
    cell.follow(in_sentence(problem, r"covey rm [^,]+"), "covey")
    traffic.answers(cell, "http://web.test/index.html")
    cell.expect_gone(problem)


@like(traffic.redirect_loop)
def change_redirect(cell):
    traffic.prepare_proxy(cell)
    cell.run(traffic.site('{ name = "web.test/new", tls = "off" }', "new"))
    cell.run(traffic.site('{ name = "web.test", tls = "off", redirect = "web.test/new" }'))
    cell.covey("stop new")
    problem = cell.expect(r"redirects in a loop", "doctor")
    problem.says("change `redirect`")
    cell.run(traffic.site('{ name = "web.test", tls = "off", redirect = "other.test" }'))
    cell.expect_gone(problem)


@like(traffic.other_url)
def repair_receiver(cell):
    traffic.set_receiver(cell, 9000)
    traffic.fire_alert(cell)
    problem = cell.expect(r"the receiver ops has not accepted alerts", "doctor")
    problem.says("repair it")
    traffic.receives(cell)
    cell.expect_gone(problem)


# The limits of tenants.


def run_as_tenant(cell, quota, task, top=""):
    cell.covey("user add ann")
    cell.covey(f"user quota set ann {quota}")
    cell.write("web.toml", job(task, top))
    cell.covey("run web.toml --owner ann --wait")


def raise_limit(cell, resource, fill):
    problem = cell.expect(rf"ann has reached their limit of {resource} on h1")
    cell.follow(problem, "covey user quota set", fill)
    return problem


def succeeds(cell, script):
    cell.until(lambda: "done" in cell.covey(f"exec ann/web -- sh -c '{script} && echo done'", check=False).split(), f"`{script}` to succeed")


@like(data.tenant_limit)
def tenant_disk(cell):
    write = "dd if=/dev/zero of=/data/big bs=1M count=24 conv=fsync"
    # A mounted pool grows beyond its first size only with `CAP_SYS_RESOURCE`, which a sandbox may withhold.
    run_as_tenant(cell, "node-disk=128MiB", f"command = {IDLE}\nvolumes = [{data.PLAIN}]")
    cell.covey("user quota set ann node-disk=16MiB")
    succeeds(cell, "[ $(stat -f -c %a /data) -lt 4096 ]")
    cell.covey(f"exec ann/web -- {write}", check=False)
    problem = raise_limit(cell, "disk space", {"SIZE": "128MiB"})
    succeeds(cell, write)
    cell.expect_gone(problem)


@like(data.tenant_limit)
def tenant_logs(cell):
    run_as_tenant(cell, "node-logs=1MiB", shell("while :; do seq 50000; sleep 1; done"))
    cell.expect_gone(raise_limit(cell, "log space", {"SIZE": "1GiB"}))


@like(data.tenant_limit)
def tenant_backups(cell):
    data.set_store(cell)
    run_as_tenant(cell, "backups=1MiB", f"command = {IDLE}\nvolumes = [{data.PLAIN}]")
    succeeds(cell, "head -c 4000000 /dev/urandom > /data/big")
    cell.covey("volume backup ann/web/0", check=False)
    problem = raise_limit(cell, "backup space", {"SIZE": "1GiB"})
    cell.covey("volume backup ann/web/0")
    cell.expect_gone(problem)


@like(data.tenant_limit)
def tenant_images(cell):
    tasks.push(cell, "first")
    cell.spawn(f"python3 {cell.write('registry.py', tasks.REGISTRY.replace('127.0.0.1', '0.0.0.0'))}")
    cell.until(lambda: cell.sh("curl -s localhost:5000/v2/", check=False), "the registry")
    cell.covey("user add ann")
    cell.covey("user quota set ann node-images=1MiB")
    cell.write("web.toml", job(f"command = {IDLE}", image=tasks.PULLED))
    cell.covey("run web.toml --owner ann")
    works(cell, raise_limit(cell, "image space", {"SIZE": "1GiB"}), "ann/web")


@like(data.tenant_limit)
def tenant_connections(cell):
    run_as_tenant(cell, "node-connections=16", f"command = {IDLE}")
    cell.write("site.toml", job(f'command = {HTTPD}\nports = ["http=8080"]', name="site"))
    cell.covey("run site.toml --owner ann --wait")
    cell.spawn("covey exec ann/web -- sh -c 'while sleep 0.05; do wget -qO /dev/null http://site:8080/ & done'")
    cell.expect_gone(raise_limit(cell, "connections", {"=N": "=100000"}))


# Tasks and updates.


@like(advice.stop_ends_in_sigkill, "If it ignores SIGTERM, set `stop_signal`.")
def other_stop_signal(cell):
    cell.run(advice.job("db", 'grace = "1s"', """["sh", "-c", "trap '' TERM; trap exit USR1; sleep 9999 & wait"]"""), wait=True)
    cell.covey("restart db --wait")
    problem = cell.expect(r"did not end within its grace period of 1s", "why db")
    problem.says("set `task.stop_signal`")
    cell.covey("set db task.stop_signal=SIGUSR1 --wait")
    before = cell.covey("report events db").count("did not end within")
    cell.covey("restart db --wait")
    assert cell.covey("report events db").count("did not end within") == before
    cell.expect_gone(problem)


@like(tasks.finishes)
def stay_in_foreground(cell):
    cell.run(job('command = ["httpd", "-p", "8080"]'))
    problem = cell.expect(r"make it stay in the foreground", "why web")
    cell.run(job(f"command = {HTTPD}"))
    works(cell, problem)


@like(tasks.no_such_path)
def correct_path(cell):
    def checking(path):
        return job(f'command = {HTTPD}\nports = ["http=8080"]\nready = {{ http = "{path}", start = "1s" }}')

    cell.run(checking("/healthz"))
    problem = cell.expect(r"404.*does not serve this path", "why web")
    cell.run(checking("/index.html"))
    works(cell, problem)


@kind("unhealthy/check_lacks_program", cause="The image lacks the program of a check.", fix="Or add it to the image.")
def add_program(cell):
    task = f'command = {IDLE}\nready = {{ command = ["/bin/probe/true"], start = "1s", interval = "300ms" }}'
    cell.run(job(task))
    problem = cell.expect(r"add the program to the image", "why web")
    cell.load_image("app:2", {"bin/probe/true": "../busybox"})
    cell.run(job(task, image="app:2"))
    works(cell, problem)


LOAD = "Or load the image from a file."


def load_from_file(cell, plant):
    problem = tasks.fail_pull(cell, plant, r"load the image from a file")
    cell.follow(problem, "covey image load FILE", {"FILE": "pushed.tar"})
    works(cell, problem)


@like(tasks.needs_login, LOAD)
def load_without_login(cell):
    load_from_file(cell, lambda: cell.write("status", "401"))


@like(tasks.other_image, LOAD)
def load_deleted_image(cell):
    load_from_file(cell, lambda: tasks.push(cell, "second"))


ABORT = "`covey job abort` rolls it back."


def abort(cell, pattern):
    problem = cell.expect(pattern)
    cell.follow(problem, "covey job abort")
    cell.expect_gone(problem)
    cell.until(lambda: all(task["version"] == 1 and task["state"] == "running" for task in cell.json("show web")["tasks"]), "the old version")


@like(tasks.approval, ABORT)
def abort_unapproved(cell):
    tasks.update(cell, 'stages = [1, "approve"]', shell("sleep 9999"), count=2)
    abort(cell, r"waits for approval after 1 of 2 tasks")


@like(tasks.paused, ABORT)
def abort_paused(cell):
    tasks.update(cell, 'stages = [1, "3s"]', shell("sleep 9999"), count=2)
    cell.covey("job pause web")
    abort(cell, r"the update to version 2 is paused")


@like(tasks.out_of_memory)
def more_memory_needs_quota(cell):
    cell.covey("user add ann")
    cell.covey("user quota set ann production memory=32MiB")
    hungry = shell("dd if=/dev/zero of=/dev/null bs=48M count=1 && sleep 9999")
    cell.write("web.toml", job(f'memory = "32MiB"\n{hungry}', 'band = "production"'))
    cell.covey("run web.toml --owner ann")
    problem = cell.expect(r"an admin must raise the quota", "why ann/web")
    cell.follow(problem, "covey user quota set")
    works(cell, problem, "ann/web")


# What keeps clients from a job. Only `covey why JOB` shows these.

PORT_TAKEN = "A program on a node uses a port that the job publishes."
PORT_TAKEN_FIX = "Publish another port, or stop the program."


def publishing(port):
    return job(f'command = {HTTPD}\nports = ["http=8080"]', f'publish = ["{port}:8080"]')


def serves(cell, port):
    cell.until(lambda: cell.sh(f"curl -s -m 3 10.77.0.1:{port}", check=False) == "up\n", f"the port {port}")


def take_port(cell):
    other = cell.spawn("busybox httpd -f -p 8000")
    cell.until(lambda: ":8000" in cell.sh("ss -ltn"), "the other program")
    cell.run(publishing(8000))
    problem = cell.expect(r"the published port 8000 cannot be opened on h1", "why web")
    problem.says("publish another port, or stop the program")
    return other, problem


@kind("connections/port_taken", cause=PORT_TAKEN, fix=PORT_TAKEN_FIX)
def publish_other_port(cell):
    _, problem = take_port(cell)
    cell.run(publishing(8001))
    serves(cell, 8001)
    cell.expect_gone(problem)


@kind("connections/port_taken", cause=PORT_TAKEN, fix=PORT_TAKEN_FIX)
def stop_other_program(cell):
    other, problem = take_port(cell)
    end(other)
    serves(cell, 8000)
    cell.expect_gone(problem)
