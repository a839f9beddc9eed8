#!/usr/bin/env python3
"""Attacks the proxy of a lab, while an ordinary client at another address must lose no request. Needs root.

Usage: proxy.py COVEY [CHECK...]. covey-lab is $COVEY_LAB, or beside COVEY.
"""

import contextlib
import os
import re
import resource
import select
import signal
import socket
import ssl
import sys
import tempfile
import threading
import time
from pathlib import Path
from types import SimpleNamespace

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[1] / "advice"))
from cell import Cell, Failure
from kinds.traffic import PROXY, address, answers, certificate, prepare_proxy

NAME = "web.test"
ATTACK_S = 8
TIMEOUT_S = 10
# More than a client's share of the default proxy.
MANY = 480
# The last bytes of the addresses on h2.
ORDINARY = 199
STRANGERS = range(200, 220)
GET = f"GET / HTTP/1.1\r\nHost: {NAME}\r\n\r\n".encode()
UPLOAD = f"POST /upload HTTP/1.1\r\nHost: {NAME}\r\nContent-Length: 99999\r\n\r\n".encode()
UPGRADE = f"GET /socket HTTP/1.1\r\nHost: {NAME}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n".encode()

# A task that passes its requests on to `serve_backend`.
JOB = """name = "web"
domain = { name = "web.test", tls = { secret = "pem" } }
[task]
image = "caddy:lab"
command = ["caddy", "reverse-proxy", "--from", ":8080", "--to", "BACKEND:9000"]
cpu = 1
memory = "2GiB"
grace = "1s"
ports = ["http=8080"]
"""


def serve_backend():
    """Answers `GET /`, accepts WebSockets, and never answers uploads."""
    listener = socket.create_server(("", 9000), backlog=4096)
    poll, peers = select.epoll(), {}
    poll.register(listener, select.EPOLLIN)
    while True:
        for number, _ in poll.poll():
            if number == listener.fileno():
                peer = listener.accept()[0]
                peers[peer.fileno()] = peer
                poll.register(peer, select.EPOLLIN)
                continue
            peer, data = peers[number], b""
            with contextlib.suppress(OSError):
                data = peer.recv(65536)
                if data.startswith(b"GET /socket "):
                    peer.sendall(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
                elif data.startswith(b"GET / "):
                    peer.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                elif data == b"ping":
                    peer.sendall(b"pong")
            if not data:
                peers.pop(number).close()


def tls_context(protocols):
    context = ssl._create_unverified_context()
    context.set_alpn_protocols(protocols)
    return context


HTTP1 = tls_context(["http/1.1"])
HTTP2 = tls_context(["h2", "http/1.1"])


def connect(source, context=None, port=443):
    proxy = os.environ["PROXY_ADDRESS"]
    connection = socket.create_connection((proxy, port), TIMEOUT_S, (f"{proxy.rpartition('.')[0]}.{source}", 0))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return context.wrap_socket(connection, server_hostname=NAME) if context else connection


def hoard(sources, count=MANY, first=b"", **options):
    """Returns as many connections as the proxy accepts."""
    held = []
    for source in sources:
        with contextlib.suppress(OSError):
            for _ in range(count):
                held.append(connect(source, **options))
                held[-1].sendall(first)
    return held


def send(connections, data):
    for connection in connections:
        with contextlib.suppress(OSError):
            connection.settimeout(0.05)
            connection.sendall(data)


def trickle(connections, data):
    for _ in range(ATTACK_S):
        send(connections, data)
        time.sleep(1)


def count_closed(connections):
    poll = select.poll()
    for connection in connections:
        poll.register(connection, select.POLLRDHUP)
    return len(poll.poll(0))


def frame(kind, flags, stream, body):
    return len(body).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + body


PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, b"") + frame(4, 1, 0, b"")
# HPACK for `POST https://NAME/`.
POST = b"\x83\x87\x84\x01" + bytes([len(NAME)]) + NAME.encode()


def open_streams(header, repeats, **options):
    """Sends 249 unfinished uploads on all connections at once. `header` enters HPACK's table, so a byte repeats it."""
    held = hoard(STRANGERS[:1], 400, **(options or {"context": HTTP2}))
    streams = [frame(1, 4, 2 * number + 1, POST + b"\xbe" * repeats) for number in range(1, 249)]
    send(held, PREFACE + frame(1, 4, 1, POST + header) + b"".join(streams))
    time.sleep(ATTACK_S)


def h2_streams():
    open_streams(b"\x40\x01x\x7f\xbd\x1d" + b"a" * 3900, 3)


def h2_tiny_headers():
    open_streams(b"\x40\x01x\x01a", 450)


def h2_without_tls():
    open_streams(b"\x40\x01x\x01a", 3, port=80)


def stream_resets():
    held = hoard(STRANGERS[:1], 60, PREFACE, context=HTTP2)
    end, first = time.monotonic() + ATTACK_S, 1
    while time.monotonic() < end:
        streams = range(first, first + 400, 2)
        send(held, b"".join(frame(1, 4, stream, POST) + frame(3, 0, stream, b"\0\0\0\x08") for stream in streams))
        first += 400
        time.sleep(0.02)


def slow_bodies():
    trickle(hoard(STRANGERS[:5], first=UPLOAD, context=HTTP1), b"a")


def endless_handshakes():
    trickle(hoard(STRANGERS[:5], first=b"\x16\x03\x01\x3f\xff\x01"), b"\0")


def idle_connections():
    trickle(hoard(STRANGERS[:5], first=GET, port=80), b"")


def largest_loses_first():
    smaller = hoard(STRANGERS[:1], 100, GET, port=80)
    larger = hoard(STRANGERS[1:6], first=GET, port=80)
    time.sleep(ATTACK_S)
    assert count_closed(larger), "the largest clients have lost no connection"
    assert not count_closed(smaller), "a smaller client has lost connections"


def websockets():
    assert connect(ORDINARY, HTTP2).selected_alpn_protocol() == "h2", "a small client is not offered HTTP/2"
    held = []
    for source in STRANGERS:
        for _ in range(250):
            held.append(connect(source, HTTP1))
            held[-1].sendall(UPGRADE)
            assert b" 101 " in held[-1].recv(999), f"WebSocket {len(held)} was not accepted"
    time.sleep(ATTACK_S)
    for connection in held:
        connection.sendall(b"ping")
        assert connection.recv(9) == b"pong", "a WebSocket was closed"


CHECKS = [h2_streams, h2_tiny_headers, h2_without_tls, stream_resets, slow_bodies, endless_handshakes, idle_connections, largest_loses_first, websockets]


def as_ordinary_client(check):
    """Sends requests on new connections while the check runs. Returns whether all were answered."""
    durations, lost, done = [], [], threading.Event()

    def request():
        while not done.wait(0.1):
            begun = time.monotonic()
            try:
                with connect(ORDINARY, HTTP1) as connection:
                    connection.sendall(GET)
                    if not (response := connection.recv(999)).startswith(b"HTTP/1.1 200"):
                        lost.append(response[:20])
            except OSError as error:
                lost.append(error)
            durations.append(time.monotonic() - begun)

    thread = threading.Thread(target=request)
    thread.start()
    try:
        check()
    finally:
        done.set()
        thread.join()
        print(f"lost {len(lost)} of {len(durations)} requests, slowest {max(durations, default=0):.1f} s", *lost[:1])
    return not lost


def start_site(cell, myself):
    prepare_proxy(cell)
    network = address(cell, "h2").rpartition(".")[0]
    cell.sh("; ".join(f"ip address replace {network}.{source}/32 dev lo" for source in [ORDINARY, *STRANGERS]), "h2")
    cell.spawn(f"{myself} --backend", "h2")
    certificate(cell, "fullchain.pem", f"DNS:{NAME}", 90)
    cell.sh("cat fullchain.pem key.pem | covey secret set pem")
    cell.run(JOB.replace("BACKEND", address(cell, "h2")))
    answers(cell, f"https://{NAME}/")


def proxy_pids(cell):
    return [task.get("pid") for task in cell.json(f"task ls {PROXY}")["items"]]


def passes(cell, myself, name):
    if name == "websockets":
        before = proxy_pids(cell)
        cell.covey(f"set {PROXY} task.memory=2GiB")
        cell.until(lambda: proxy_pids(cell) != before, "the proxy to restart")
    cell.covey(f"wait {PROXY}")
    answers(cell, f"https://{NAME}/")
    before = proxy_pids(cell)
    script = f"PROXY_ADDRESS={address(cell, 'h1')} {myself} --client {name} && echo passed"
    output = cell.sh(script, "h2", check=False, timeout=300)
    if proxy_pids(cell) != before:
        output += "the proxy was killed\n"
    is_ok = output.endswith("passed\n")
    print("ok  " if is_ok else "FAIL", f"{name}:", re.sub(r"\s*passed\n", "\n", output).strip(), flush=True)
    return is_ok


def main(binary, *names):
    binary = Path(binary).resolve()
    myself = f"python3 {Path(__file__).resolve()}"
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(130))
    with tempfile.TemporaryDirectory(prefix="covey-attacks-", ignore_cleanup_errors=True) as directory:
        cell = Cell(f"attacks-{os.getpid()}", binary, os.environ.get("COVEY_LAB", binary.with_name("covey-lab")), Path(directory))
        try:
            cell.up(SimpleNamespace(hosts=2, config="[private_network]\nallow_ports = [9000]\n", lab_options=[]))
            start_site(cell, myself)
            return all([passes(cell, myself, name) for name in names or [check.__name__ for check in CHECKS]])
        except Failure as error:
            print("FAIL", error, *cell.transcript[-3:], sep="\n")
            return False
        finally:
            cell.down()


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    match sys.argv[1:]:
        case [] | ["--help"]:
            sys.exit(__doc__)
        case ["--backend"]:
            serve_backend()
        case ["--client", name]:
            sys.exit(not as_ordinary_client(globals()[name]))
        case arguments:
            sys.exit(not main(*arguments))
