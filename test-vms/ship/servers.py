"""Programs of the host outside the cell: `servers.py git ROOT`, `servers.py alerts FILE` and `servers.py requests URL FILE`.

`servers.py stranger FILE` is another git host, and sshd runs `servers.py lfs-authenticate ADDRESS REPOSITORY OPERATION`.
"""

import json
import os
import subprocess
import sys
import time
from base64 import b64encode
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.request import urlopen

GIT_PORT = 8000
GIT_LOGIN = "ann:git-token-7f3a"
GIT_AUTHORIZATION = f"Basic {b64encode(GIT_LOGIN.encode()).decode()}"
ALERT_PORT = 8001
STRANGER_PORT = 8002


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
    """Runs `git http-backend` for those who know the token. The LFS objects of `NAME.git` are in `NAME.git/large`."""

    def do_GET(self):
        body = self.body()
        if self.headers["Authorization"] != GIT_AUTHORIZATION:
            return self.answer(401, [("WWW-Authenticate", 'Basic realm="git"')])
        path, _, query = self.path.partition("?")
        if path.endswith("/info/lfs/objects/batch"):
            return self.lfs_batch(path.split("/")[1], json.loads(body)["objects"])
        if "/large/" in path:
            return self.answer(200, body=Path(sys.argv[2] + path).read_bytes())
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

    def lfs_batch(self, repository: str, objects: list[dict]) -> None:
        for item in objects:
            path = f"/{repository}/large/{item['oid']}"
            if Path(sys.argv[2] + path).exists():
                item["actions"] = {"download": {"href": f"http://{self.headers['Host']}{path}", "header": {"Authorization": GIT_AUTHORIZATION}}}
            else:
                item["error"] = {"code": 404, "message": "Object does not exist on the server"}
        self.answer(200, [("Content-Type", "application/vnd.git-lfs+json")], json.dumps({"objects": objects}).encode())


class Stranger(Handler):
    """Asks for a login, and writes down what it gets."""

    def do_GET(self) -> None:
        self.body()
        with open(sys.argv[2], "a") as file:
            print(self.headers["Authorization"] or "anonymous", file=file)
        self.answer(401, [("WWW-Authenticate", 'Basic realm="git"')])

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
        case ["stranger", _]:
            ThreadingHTTPServer(("", STRANGER_PORT), Stranger).serve_forever()
        case ["lfs-authenticate", address, repository, _]:
            url = f"http://{address}:{GIT_PORT}/{Path(repository).name}/info/lfs"
            print(json.dumps({"href": url, "header": {"Authorization": GIT_AUTHORIZATION}}))
        case ["alerts", _]:
            ThreadingHTTPServer(("", ALERT_PORT), Alerts).serve_forever()
        case ["requests", url, log]:
            send_requests(url, log)
        case _:
            sys.exit(__doc__)
