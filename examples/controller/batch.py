"""Runs the batch of workers.json once, waits for it, and removes it. Start it with: covey run batch-python.toml

It can be killed or moved at any moment, so it keeps nothing itself. It finds its batch by its name, and notes in a label of its own
job that the batch has finished. If a request fails, covey starts it again.
"""

import http.client
import json
import os
import socket
import sys
import time
from pathlib import Path

ME = os.environ["COVEY_JOB"]
WORKERS = f"{ME}-workers"


def request(method, path, body=None):
    """Returns the status and the body of the answer."""
    connection = http.client.HTTPConnection("localhost")
    with socket.socket(socket.AF_UNIX) as connection.sock:
        connection.sock.connect(os.environ["COVEY_SOCKET"])
        # The file is replaced every few minutes, so it is read for each request.
        credential = Path(os.environ["COVEY_CREDENTIAL"]).read_text()
        headers = {"Authorization": f"Bearer {credential}", "Content-Type": "application/json"}
        connection.request(method, path, body and json.dumps(body), headers)
        answer = connection.getresponse()
        return answer.status, answer.read()


def change(method, path, body=None):
    status, text = request(method, path, body)
    if status != 200:
        sys.exit(f"{method} {path}: {status} {text.decode()}")


def jobs():
    """The owner's jobs by name. Only the placer's answer counts: a stale one may lack a job."""
    while True:
        try:
            status, text = request("GET", f"/v1/jobs?selector=owner={os.environ['COVEY_OWNER']}")
            if status == 200 and not (answer := json.loads(text))["stale"]:
                return {job["name"]: job for job in answer["items"]}
            print("waiting for the placer:", status)
        except (OSError, http.client.HTTPException) as error:
            print("waiting for the agent:", error)
        time.sleep(1)


def has_finished(now):
    return now[ME].get("labels", {}).get("finished") == ME


now = jobs()
if WORKERS in now:
    print("found", WORKERS)
elif not has_finished(now):
    document = json.loads(Path("/srv/workers.json").read_text()) | {"name": WORKERS}
    change("POST", "/v1/jobs", {"document": document, "create": True})
    print("created", WORKERS)

while WORKERS in (now := jobs()):
    if now[WORKERS]["state"] == "succeeded":
        change("POST", f"/v1/jobs/-/{ME}/set", {"patch": {"labels": {"finished": ME}}})
        change("DELETE", f"/v1/jobs/-/{WORKERS}")
    elif now[WORKERS]["state"] in ("failed", "stopped"):
        sys.exit(f"{WORKERS} has not succeeded; see: covey show {WORKERS}")
    else:
        # A stream that ends when the batch has ended, or cannot go on.
        try:
            request("GET", f"/v1/jobs/-/{WORKERS}/watch")
        except (OSError, http.client.HTTPException) as error:
            print("lost the stream:", error)
        time.sleep(0.2)
if not has_finished(now):
    sys.exit(f"{WORKERS} was removed before it had finished")
print("the batch is done")
