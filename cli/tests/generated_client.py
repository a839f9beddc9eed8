"""generated_client.py URL KEY: generates a Python client for an empty cell, and uses it. it/http.rs runs it."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

import requests

URL, KEY = sys.argv[1:3]
API = requests.get(f"{URL}/v1/openapi.json").json()

Path("api.json").write_text(json.dumps(API))
# The hooks only format the code.
Path("generator.json").write_text(json.dumps({"post_hooks": []}))
command = [sys.executable, "-m", "openapi_python_client", "generate", "--path", "api.json", "--fail-on-warning"]
subprocess.run(command + ["--config", "generator.json", "--meta", "none", "--output-path", "covey_client"], check=True)
operations = sum(len(methods) for methods in API["paths"].values())
assert len(list(Path("covey_client/api").glob("*/[a-z]*.py"))) == operations
assert not Path("covey_client/api/default").exists(), "an operation has no tag"

sys.path.insert(0, os.getcwd())
from covey_client import AuthenticatedClient
from covey_client.api.jobs import delete_jobs_owner_name, get_jobs, get_jobs_owner_name, post_jobs, post_jobs_owner_name_stop
from covey_client.models import JobFile, JobFileTask, PostJobsBody

CLIENT = AuthenticatedClient(base_url=URL, token=KEY)


def call(operation, *path, **arguments):
    response = operation.sync_detailed(*path, client=CLIENT, **arguments)
    assert response.status_code == 200, response.content
    return response.parsed


def wait_for(states):
    deadline = time.monotonic() + 120
    while (found := {job.name: job.state for job in call(get_jobs).items}) != states:
        assert time.monotonic() < deadline, found
        time.sleep(0.1)


assert call(get_jobs).items == []
call(post_jobs, body=PostJobsBody(document=JobFile(name="web", task=JobFileTask(image="hello:1", memory="64MiB"))))
wait_for({"web": "running"})
assert call(get_jobs_owner_name, "-", "web").count == 1
call(post_jobs_owner_name_stop, "-", "web")
wait_for({"web": "stopped"})
call(delete_jobs_owner_name, "-", "web")
wait_for({})
assert get_jobs_owner_name.sync("-", "web", client=CLIENT).error.code == "not_found"
