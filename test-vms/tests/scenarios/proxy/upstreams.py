"""The programs of upstreams.rs. The first argument selects one."""

import os
import queue
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer, ThreadingHTTPServer

import grpc

INDEX = os.environ["COVEY_INDEX"]
PORT = int(os.environ["PORT_http"])


class Fragile(BaseHTTPRequestHandler):
    """Exits at /crash, and closes the connection without a response at /drop."""

    dropped = 0

    def do_GET(self):
        if self.path == "/crash":
            self.server.socket.close()
            os._exit(1)
        if self.path == "/drop":
            Fragile.dropped += 1
            return
        body = str(Fragile.dropped) if self.path == "/dropped" else INDEX
        self.send_response(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body.encode())

    do_POST = do_GET


def serve_http():
    HTTPServer(("", PORT), Fragile).serve_forever()


class KeepAlive(Fragile):
    """Keeps connections open, and names the client's port at /port. Like Fastify, it responds with 503 after SIGTERM."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    is_stopping = False

    def do_GET(self):
        if KeepAlive.is_stopping:
            self.send_error(503)
        elif self.path == "/port":
            body = f"{INDEX}:{self.client_address[1]}"
            self.send_response(200)
            self.send_header("Content-Length", len(body))
            self.end_headers()
            self.wfile.write(body.encode())
        else:
            super().do_GET()

    do_POST = do_GET


def serve_keep_alive():
    def stop(_signal, _frame):
        KeepAlive.is_stopping = True
        threading.Timer(0.5, os._exit, [0]).start()

    signal.signal(signal.SIGTERM, stop)
    ThreadingHTTPServer(("", PORT), KeepAlive).serve_forever()


def serve_grpc():
    def echo(messages, _context):
        for message in messages:
            yield message + b" " + INDEX.encode()

    server = grpc.server(ThreadPoolExecutor(4))
    methods = {"Echo": grpc.stream_stream_rpc_method_handler(echo)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test.Test", methods)])
    server.add_insecure_port(f"0.0.0.0:{PORT}")
    server.start()
    server.wait_for_termination()


def call(address, name, authority):
    """Makes streaming calls over one connection, and prints the indexes of the tasks that responded."""
    credentials = grpc.ssl_channel_credentials(authority.encode())
    channel = grpc.secure_channel(address, credentials, [("grpc.ssl_target_name_override", name)])
    tasks = set()
    for _ in range(40):
        messages = queue.Queue()
        responses = channel.stream_stream("/test.Test/Echo")(iter(messages.get, None), timeout=30)
        try:
            # Each message waits for the previous response, so a proxy that buffers would block the call.
            for word in ["one", "two", "three"]:
                messages.put(word.encode())
                echoed, task = next(responses).decode().split()
                assert echoed == word
                tasks.add(task)
        finally:
            messages.put(None)
        assert list(responses) == []
    print(*sorted(tasks))


PROGRAMS = {"http": serve_http, "keep-alive": serve_keep_alive, "grpc": serve_grpc, "call": call}
PROGRAMS[sys.argv[1]](*sys.argv[2:])
