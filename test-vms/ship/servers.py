"""Programs of the host outside the cell: `servers.py git ROOT`, `servers.py alerts FILE` and `servers.py requests URL FILE`."""

import os
import subprocess
import sys
import time
from base64 import b64encode
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import urlopen

GIT_PORT = 8000
GIT_LOGIN = "ann:git-token-7f3a"
ALERT_PORT = 8001


class Handler(BaseHTTPRequestHandler):
    def body(self):
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def answer(self, status, headers=(), body=b""):
        self.send_response(status)
        for name, value in [*headers, ("Content-Length", len(body))]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


class Git(Handler):
    """Runs `git http-backend` for those who know the token."""

    def do_GET(self):
        body = self.body()
        if self.headers["Authorization"] != f"Basic {b64encode(GIT_LOGIN.encode()).decode()}":
            return self.answer(401, [("WWW-Authenticate", 'Basic realm="git"')])
        path, _, query = self.path.partition("?")
        variables = {
            "PATH": os.environ["PATH"],
            "GIT_PROJECT_ROOT": sys.argv[2],
            "GIT_HTTP_EXPORT_ALL": "1",
            "REQUEST_METHOD": self.command,
            "PATH_INFO": path,
            "QUERY_STRING": query,
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
            "HTTP_CONTENT_ENCODING": self.headers.get("Content-Encoding", ""),
            "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
        }
        output = subprocess.run(["/usr/bin/git", "http-backend"], input=body, env=variables, stdout=subprocess.PIPE).stdout
        head, _, content = output.partition(b"\r\n\r\n")
        headers = dict(line.split(": ", 1) for line in head.decode().splitlines())
        self.answer(int(headers.pop("Status", "200")[:3]), headers.items(), content)

    do_POST = do_GET


class Alerts(Handler):
    """Writes each message of the webhook as a line."""

    def do_POST(self):
        with open(sys.argv[2], "ab") as file:
            file.write(self.body().replace(b"\n", b" ") + b"\n")
        self.answer(200)


def send_requests(url, log):
    """Writes a line for each request, and repeats none."""
    with open(log, "w", buffering=1) as file:
        while True:
            try:
                urlopen(url, timeout=2).read()
                print("ok", file=file)
            except Exception as error:
                print(f"{time.strftime('%T')} {error!r}", file=file)
            time.sleep(0.05)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["git", _]:
            ThreadingHTTPServer(("", GIT_PORT), Git).serve_forever()
        case ["alerts", _]:
            ThreadingHTTPServer(("", ALERT_PORT), Alerts).serve_forever()
        case ["requests", url, log]:
            send_requests(url, log)
        case _:
            sys.exit(__doc__)
