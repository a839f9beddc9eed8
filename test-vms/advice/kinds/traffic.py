"""Names, connections, domains, the proxy, and alerts."""

import re
import subprocess
import time
from pathlib import Path

from catalogue import kind
from cell import IDLE, Failure, end
from kinds.tasks import HTTPD, in_sentence, job, shows

# The scenario tests download these packages (test-vms/src/programs/domains.rs).
CACHE = Path.home() / ".cache/covey"
PROXY = "root/covey-proxy"


def program(package, name):
    if not (path := CACHE / package / "usr/bin" / name).exists():
        raise Failure(f"{path} is missing; the scenario `network::domains` downloads it")
    return path


def load_caddy(cell):
    caddy = program("caddy-1", "caddy")
    libraries = re.findall(r"(/\S+) \(0x", subprocess.run(["ldd", caddy], capture_output=True, text=True).stdout)
    cell.load_image("caddy:lab", {"bin/caddy": caddy.read_bytes(), **{path[1:]: Path(path).read_bytes() for path in libraries}})


def prepare_proxy(cell):
    load_caddy(cell)
    cell.covey("cell set proxy-image=caddy:lab")
    cell.covey("node label h1 public=true")


def site(domain='{ name = "web.test", tls = "off" }', name="web", top=""):
    return job(f'command = {HTTPD}\nports = ["http=8080"]', f"domain = {domain}\n{top}", name)


def address(cell, host):
    return cell.sh("hostname -I", host).split()[0]


def answers(cell, url="http://web.test/", status="200"):
    name = url.split("/")[2]
    curl = f"curl -sk -m 3 -o /dev/null -w '%{{http_code}}' --connect-to {name}::127.0.0.1: {url}"
    cell.until(lambda: cell.sh(curl, check=False) == status, f"{url} to answer with {status}")


def start_site(cell):
    prepare_proxy(cell)
    cell.run(site())
    answers(cell)


@kind("names", cause="The node cannot run its responder for job names.", fix="Remove the cause that is named. The agent retries by itself.")
def names(cell):
    cell.run(job(f"command = {IDLE}"), wait=True)
    directory = cell.lab_directory / "h1/data/names"
    cell.lab("kill h1")
    cell.sh(f"rm -r {directory}; touch {directory}")
    cell.lab("start h1")
    problem = cell.expect(rf"job names do not work on h1.*{directory.name}", "doctor")
    problem.says("fix the cause")
    cell.sh(f"rm {directory}")
    cell.expect_gone(problem)
    cell.until(lambda: "web" in cell.covey("exec web -- nslookup web", check=False), "the name")


# The limit belongs to the whole kernel, so the host needs one of its own.
@kind("connections", cause="The kernel's table of connections is almost full.", fix="Raise `nf_conntrack_max` with the printed `sysctl`.", lab_options=["--vm"])
def connections(cell):
    cell.run(job(f"command = {IDLE}"), wait=True, timeout=120)
    cell.sh("sysctl -w net.netfilter.nf_conntrack_max=400 net.netfilter.nf_conntrack_udp_timeout=900")
    cell.sh("for port in {20001..20340}; do echo > /dev/udp/127.0.0.1/$port; done")
    problem = cell.expect(r"h1 tracks \d+ connections \(limit 400\)", "doctor")
    cell.follow(problem, "sysctl")
    cell.expect_gone(problem)


@kind("idle_connections", cause="The node forgets idle connections too early.", fix="Run the printed `sysctl`.")
def idle_connections(cell):
    cell.run(job(f"command = {IDLE}"), wait=True)
    cell.lab("kill h1")
    # The setting is read-only for the agent, as it is in a container.
    setting = "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established"
    cell.sh(f"echo 600 > {setting} && mount --bind -o ro {setting} {setting}")
    cell.lab("start h1")
    problem = cell.expect(r"h1 stops tracking idle connections", "doctor")
    command = problem.says(r"sysctl -w( net\S+)+")[0]
    cell.sh(f"unshare --mount sh -c 'umount {setting}; {command}'")
    cell.expect_gone(problem)


@kind("proxy/no_public_node", cause="No node is public, so none runs the proxy.", fix="Label the nodes that the domains point to with `public=true`.")
def no_public_node(cell):
    load_caddy(cell)
    cell.covey("cell set proxy-image=caddy:lab")
    cell.run(site())
    problem = cell.expect(r"no node with a public address or the label public=true", "doctor")
    cell.follow(in_sentence(problem, r"covey node label [^,]+"), "covey", {"NODE": "h1"})
    answers(cell)
    cell.expect_gone(problem)


@kind("proxy/no_image", cause="The proxy's image cannot be pulled.", fix="The events say why. Name another image with `covey cell set proxy-image=IMAGE`.")
def no_proxy_image(cell):
    load_caddy(cell)
    cell.covey("node label h1 public=true")
    cell.covey("cell set proxy-image=localhost:1/caddy:2")
    cell.run(site())
    problem = cell.expect(r"the proxy root/covey-proxy is not created yet", "doctor")
    shows(cell, in_sentence(problem, r"covey report events --kind \S+"), "covey", "localhost:1")
    cell.follow(in_sentence(problem, r"covey cell set \S+"), "covey", {"IMAGE": "caddy:lab"})
    answers(cell)
    cell.expect_gone(problem)


@kind("proxy/old_image", cause="The proxy's new image cannot be pulled.", fix="The events say why. Name another image with `covey cell set proxy-image=IMAGE`.")
def old_proxy_image(cell):
    start_site(cell)
    cell.covey("cell set proxy-image=localhost:1/caddy:2")
    problem = cell.expect(r"does not have the image localhost:1/caddy:2 yet", "doctor")
    cell.follow(in_sentence(problem, r"covey cell set \S+"), "covey", {"IMAGE": "caddy:lab"})
    cell.expect_gone(problem)


@kind("proxy/stopped", cause="The proxy was stopped.", fix="Remove its job. covey then creates it again.")
def proxy_stopped(cell):
    start_site(cell)
    cell.covey(f"stop {PROXY} --wait")
    problem = cell.expect(r"the proxy root/covey-proxy is stopped", "doctor")
    cell.follow(in_sentence(problem, r"covey rm [^;]+"), "covey")
    answers(cell)
    cell.expect_gone(problem)


@kind("proxy/not_ready", cause="The proxy does not start on a public node.", fix="`covey why root/covey-proxy` says why. Free the ports 80 and 443.")
def ports_taken(cell):
    prepare_proxy(cell)
    other = cell.spawn("busybox httpd -f -p 80")
    cell.run(site())
    problem = cell.expect(r"the proxy is ready on 0 of 1 public nodes", "doctor")
    problem.says("it needs the ports 80 and 443")
    shows(cell, in_sentence(problem, r"covey why [^;]+"), "covey", "in use")
    end(other)
    answers(cell)
    cell.expect_gone(problem)


HOARD = """
import resource, socket, sys, time
resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
held = []
for source in sys.argv[2:]:
    for _ in range(520):
        try:
            held.append(socket.create_connection((sys.argv[1], 80), 1, (source, 0)))
            held[-1].sendall(b"GET / HTTP/1.1\\r\\nHost: web.test\\r\\n\\r\\n")
        except OSError:
            pass
print("all held" if len(held) == 520 * len(sys.argv[2:]) else "some refused")
time.sleep(3)
"""


def hoard(cell, clients):
    """Opens more than a client's share of connections from each of several addresses of h2."""
    sources = [f"{address(cell, 'h2').rpartition('.')[0]}.{200 + number}" for number in range(clients)]
    for source in sources:
        cell.sh(f"ip address replace {source}/32 dev lo", "h2")
    return cell.sh(f"python3 {cell.write('hoard.py', HOARD)} {address(cell, 'h1')} {' '.join(sources)}", "h2"), sources


def overload(cell, clients, pattern):
    start_site(cell)
    result, sources = hoard(cell, clients)
    assert "some refused" in result
    return cell.expect(pattern, "doctor"), sources


def takes_all(cell, problem, clients):
    cell.covey(f"wait {PROXY}")
    answers(cell)
    # covey follows the change with a version of its own, which has the new budget.
    cell.until(lambda: "all held" in hoard(cell, clients)[0], "the proxy to take all connections")
    cell.expect_gone(problem)


RAISE = "Raise the proxy's memory with the printed `covey set`."
GREEDY = "One client has used up its share of the proxy's connections."


@kind("proxy_overload", cause="The proxy has reached its limit of connections, or almost run out of memory.", fix=RAISE, hosts=2)
def proxy_full(cell):
    problem, _ = overload(cell, 5, r"the proxy on h1 is overloaded")
    cell.follow(in_sentence(problem, r"covey set \S+ \S+"), "covey", {"SIZE": "2GiB"})
    takes_all(cell, problem, 5)


@kind("proxy_client", cause=GREEDY, fix=RAISE, hosts=2)
def greedy_client(cell):
    problem, _ = overload(cell, 1, r"a client has used up its share")
    cell.follow(in_sentence(problem, r"covey set \S+ \S+"), "covey", {"SIZE": "2GiB"})
    takes_all(cell, problem, 1)


@kind("proxy_client", cause=GREEDY, fix="If it is your load balancer, add it to `trusted-proxies`. The proxy then trusts the client addresses that it forwards.", hosts=2)
def load_balancer(cell):
    problem, sources = overload(cell, 1, r"a client has used up its share")
    cell.follow(in_sentence(problem, r"covey cell set \S+"), "covey", {"NETWORK": sources[0]})
    takes_all(cell, problem, 1)


@kind("domain/no_port", cause="After a rollback, the job lacks the port of its domain.", fix="Run the corrected file.")
def route_without_port(cell):
    prepare_proxy(cell)
    top = 'update = { watch = "1s", retries = 0 }'
    cell.run(job(f"command = {IDLE}", top), wait=True)
    cell.run(site(top=top).replace(HTTPD, '["false"]'))
    problem = cell.expect(r"routes to a port that the current version of root/web does not have", "doctor")
    problem.says("run the job's file again")
    cell.run(site(top=top))
    answers(cell)
    cell.expect_gone(problem)


@kind("domain/closed_path", cause="A protected path is closed, because its job is stopped.", fix="Start the job. If you remove it, the wider route serves the path without that protection.")
def closed_path(cell):
    start_site(cell)
    cell.run(site('{ name = "web.test/index.html", tls = "off", allow = "127.0.0.0/8" }', "admin"), wait=True)
    cell.covey("stop admin")
    problem = cell.expect(r"the protected route web.test/index.html is closed", "doctor")
    cell.follow(in_sentence(problem, r"covey start [^;]+"), "covey")
    answers(cell, "http://web.test/index.html")
    cell.expect_gone(problem)


@kind("domain/checker", cause="A route refuses everybody, because the job that its `auth` names is missing, stopped or closed to it.", fix="Run or start that job, or let it admit the guarded job.")
def missing_checker(cell):
    def checker(top=""):
        return job(f'command = {HTTPD}\nports = ["http=8080"]', f'networks = ["logins"]\n{top}', "login")

    prepare_proxy(cell)
    cell.run(site('{ name = "web.test", tls = "off", auth = "login/index.html" }'))
    cell.expect(r"its checker root/login does not exist", "doctor").says("run that job")
    cell.run(checker())
    cell.expect(r"its checker root/login does not admit", "doctor").says('add "root" to the `allow` of root/login')
    answers(cell, status="503")
    cell.run(checker('allow = ["root"]'))
    answers(cell)
    cell.covey("stop login")
    problem = cell.expect(r"its checker root/login is stopped", "doctor")
    answers(cell, status="503")
    cell.follow(problem, "covey start")
    answers(cell)
    cell.expect_gone(problem)


@kind("domain/redirect_loop", cause="Redirects form a loop.", fix="Change `redirect`, or start the job that serves its target.")
def redirect_loop(cell):
    prepare_proxy(cell)
    cell.run(site('{ name = "web.test/new", tls = "off" }', "new"))
    cell.run(site('{ name = "web.test", tls = "off", redirect = "web.test/new" }'))
    cell.covey("stop new")
    problem = cell.expect(r"redirects in a loop", "doctor")
    problem.says("start the job that serves its target")
    cell.covey("start new")
    cell.expect_gone(problem)


def certificate(cell, name, extension, days):
    cell.sh(f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days {days} -subj /CN=lab -addext subjectAltName={extension} -addext basicConstraints=CA:FALSE -keyout key.pem -out {name}")


def start_acme(cell, points_to):
    """Starts an ACME server on h1, for which example.org has this address."""
    hosts = cell.write("hosts", f"{points_to} example.org\n")
    settings = '"listenAddress": "127.0.0.1:14000", "httpPort": 80, "tlsPort": 443, "certificate": "acme.pem", "privateKey": "key.pem"'
    cell.write("pebble.json", f'{{"pebble": {{{settings}}}}}')
    pebble = f"PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 {program('pebble-1', 'pebble')} -config pebble.json"
    cell.spawn(f"unshare --mount sh -c 'mount --bind {hosts} /etc/hosts; {pebble}'")
    cell.until(lambda: "newOrder" in cell.sh("curl -sk https://127.0.0.1:14000/dir", check=False), "the ACME server")


def shift_clock(cell, seconds):
    cell.lab("clock", "h1", seconds)
    # The agent checks its clock every two seconds.
    time.sleep(3)


def order_certificate(cell):
    cell.covey("cell set acme=https://127.0.0.1:14000/dir acme-ca=acme.pem")
    cell.run(site('"example.org"'))
    # The third order is due four minutes after the second, or two minutes after it if the job restarts.
    cell.expect("order 1 has failed", "doctor")
    shift_clock(cell, 120)
    # Without a change, the placer looks for due orders only once a minute.
    if "due in 0 s" in cell.covey("cell doctor", check=False):
        cell.covey("restart web")
    cell.expect("order 2 has failed", "doctor")


@kind("domain/points_elsewhere", cause="The domain does not point to this cell.", fix="Correct its A and AAAA records. `covey restart` then orders the certificate sooner.")
def points_elsewhere(cell):
    prepare_proxy(cell)
    certificate(cell, "acme.pem", "IP:127.0.0.1", 2)
    cell.sh("ip route add unreachable 192.0.2.1")
    start_acme(cell, "192.0.2.1")
    order_certificate(cell)
    problem = cell.expect(r"example.org of root/web does not point to this cell", "doctor")
    problem.says("point its A and AAAA records")
    cell.write("hosts", "127.0.0.1 example.org\n")
    # The ACME server keeps names for five seconds.
    time.sleep(5)
    shift_clock(cell, 240)
    cell.follow(in_sentence(problem, r"covey restart \S+"), "covey")
    cell.expect_gone(problem)
    answers(cell, "https://example.org/")


@kind("certificate/acme_server", cause="The ACME server does not issue a certificate.", fix="Check the server. `covey restart` then orders the certificate sooner.")
def acme_server_down(cell):
    prepare_proxy(cell)
    certificate(cell, "acme.pem", "IP:127.0.0.1", 2)
    order_certificate(cell)
    problem = cell.expect(r"example.org of root/web gets no certificate", "doctor")
    problem.says("check the ACME server")
    start_acme(cell, "127.0.0.1")
    shift_clock(cell, 240)
    cell.follow(in_sentence(problem, r"covey restart \S+"), "covey")
    cell.expect_gone(problem)
    answers(cell, "https://example.org/")


@kind("certificate/expires", cause="A certificate from a secret expires soon.", fix="Store a new one with the printed `covey secret set`.")
def certificate_expires(cell):
    prepare_proxy(cell)
    certificate(cell, "fullchain.pem", "DNS:web.test", 1)
    cell.sh("cat fullchain.pem key.pem | covey secret set pem")
    cell.run(site('{ name = "web.test", tls = { secret = "pem" } }'))
    answers(cell, "https://web.test/")
    cell.lab("clock h1 72000")
    problem = cell.expect(r"the certificate for web.test of root/web expires in", "doctor")
    certificate(cell, "fullchain.pem", "DNS:web.test", 90)
    cell.follow(in_sentence(problem, r"cat fullchain.* secret set \S+"), "cat")
    cell.expect_gone(problem)
    answers(cell, "https://web.test/")


RECEIVER = """
import http.server
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        open("received", "ab").write(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()
http.server.HTTPServer(("127.0.0.1", 9000), Handler).serve_forever()
"""
DEAF = "A receiver does not accept alerts."


def set_receiver(cell, port):
    cell.write("alerts.toml", f'[[receiver]]\nname = "ops"\nwebhook = "http://127.0.0.1:{port}/"\n')
    cell.covey("cell alert set alerts.toml")


def fire_alert(cell):
    cell.run(job(f'command = {IDLE}\n[[alert]]\nname = "waits"\nproblem = "pending"\nfor = "1s"', 'require = ["disk=ssd"]'))


def receives(cell):
    cell.spawn(f"python3 {cell.write('receiver.py', RECEIVER)}")
    cell.until((cell.directory / "received").exists, "a notification")


def fail_delivery(cell):
    set_receiver(cell, 1)
    fire_alert(cell)
    return cell.expect(r"the receiver ops has not accepted alerts", "doctor")


@kind("receiver/failing", cause=DEAF, fix="Repair it, or give it another URL with `covey cell alert set`.")
def other_url(cell):
    problem = fail_delivery(cell)
    problem.says("give it another URL")
    shows(cell, cell.expect(problem.pattern), "covey cell alert ls", "ops")
    set_receiver(cell, 9000)
    receives(cell)
    cell.expect_gone(problem)


@kind("receiver/failing", cause=DEAF, fix="If you no longer need it, remove it with its queued alerts.")
def remove_receiver(cell):
    problem = fail_delivery(cell)
    cell.follow(in_sentence(problem, r"covey cell alert rm --receiver \S+"), "covey")
    cell.expect_gone(problem)


@kind("receiver/none", cause="Alerts are firing, but the cell has no receiver.", fix="Add one with `covey cell alert set`.")
def no_receiver(cell):
    fire_alert(cell)
    problem = cell.expect(r"alerts are firing, but the cell has no receiver", "doctor")
    shows(cell, in_sentence(problem, "covey cell alert set --help"), "covey", "[[receiver]]")
    set_receiver(cell, 9000)
    receives(cell)
    cell.expect_gone(problem)


@kind("alert_rule", cause="An alert rule refers to a job that does not exist, or has no metrics.", fix="Delete the rule with `covey cell alert rm`.")
def idle_rule(cell):
    cell.run(job(f'command = {HTTPD}\nports = ["http=8080"]\nmetrics = {{ http = "/", port = "http" }}'))
    cell.write("alerts.toml", '[[alert]]\nname = "errors"\njob = "web"\nmetric = "errors"\nabove = 1\n')
    cell.covey("cell alert set alerts.toml")
    cell.covey("stop web --wait && covey rm web")
    problem = cell.expect(r"alert rules refer to jobs that do not exist.*root/errors", "doctor")
    shows(cell, in_sentence(problem, "covey cell alert ls"), "covey", "errors")
    cell.follow(in_sentence(problem, r"covey cell alert rm \S+"), "covey")
    cell.expect_gone(problem)
