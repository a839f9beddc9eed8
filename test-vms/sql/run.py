"""run.py ROWS: gives the five hosts of the lab $LAB a history, crashes two, and runs the examples of `covey sql`.

One example runs at once, and all run when the cell has restored its copies. Each result must equal the reference and name the dead
nodes. Exports and the daily sums are checked too. The scenario `sql` runs this script.
"""

import csv
import json
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
from contextlib import closing, contextmanager
from pathlib import Path

import data

LAB = [os.environ.get("COVEY_LAB") or Path(os.environ["COVEY"]).with_name("covey-lab"), "--name", os.environ["LAB"]]
TIMEOUT_S = 120


def lab(*args):
    done = subprocess.run([*LAB, *args], capture_output=True, text=True)
    assert done.returncode == 0, f"{args}: {done.stdout}{done.stderr}"
    return done.stdout


def covey(host, *args):
    return json.loads(lab("exec", host, "--", "covey", *args, "--json"))


def simulate(*args):
    return json.loads(lab("simulate", *args, "--json"))


def sql(host, *args):
    answer = covey(host, "sql", "--timeout", f"{TIMEOUT_S}s", *args)
    return [[item[name] for name in answer["columns"]] for item in answer["items"]], answer["missing"]


def wait(what, is_so):
    deadline = time.monotonic() + TIMEOUT_S
    while not is_so():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.2)


@contextmanager
def history(host):
    """Only the processes of a host see its disk. One of them waits for the end of its input meanwhile."""
    command = [*LAB, "exec", host, "--", "sh", "-c", "echo $$; read line"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as inside:
        yield Path(f"/proc/{int(inside.stdout.readline())}/root{os.environ['DATA_' + host]}/history")


def on_host(host, pattern, statement):
    """The rows from a history file of a host; none if it does not exist yet."""
    program = """import glob, json, os, sqlite3, sys
files = filter(os.path.getsize, glob.glob(sys.argv[1]))
print(json.dumps([row for file in files for row in sqlite3.connect(file).execute(sys.argv[2])]))"""
    path = f"{os.environ['DATA_' + host]}/history/{pattern}"
    return json.loads(lab("exec", host, "--", sys.executable, "-c", program, path, statement))


def install(ring, minutes, events, scratch):
    """Each node gets an older history file, and its two keepers get copies. One copy of the second node's lacks most events."""
    hosts = [host for _, host in ring]
    for place, (node, host) in enumerate(ring):
        keeper = hosts[(place + 2) % len(hosts)]
        wait(f"{keeper} has the capacity of {host}", lambda: on_host(keeper, f"{node}-*.db", "select 1 from events where kind = 'node_described'"))
    schema = ";".join(row[0] for row in on_host(hosts[0], f"{ring[0][0]}-*.db", "select sql from sqlite_master where sql is not null"))
    for host in hosts:
        lab("kill", host)
    for place, (node, host) in enumerate(ring):
        file = scratch / f"{node}-1.db"
        data.write(file, schema, host, minutes, events)
        for holder in (0, 2, 1):
            if holder == 1 and place == 1:
                with closing(sqlite3.connect(file)) as db:
                    db.executescript("delete from events where seq > 9; update file set last_event = 9")
            with history(hosts[(place + holder) % len(hosts)]) as directory:
                shutil.copy(file, directory)
        file.unlink()


def exports(host, minutes, events, scratch):
    import fastavro

    def export(what, name, *options):
        covey(host, "export", what, "-o", scratch / name, *options)
        return scratch / name

    expected = sorted((row.time_s, row.task.node, row.task.job, row.task.index, row.cpu, row.memory) for row in minutes)
    names = "time_s node job task_index cpu_milli memory_bytes".split()
    with export("usage", "usage.avro").open("rb") as file:
        reader = fastavro.reader(file)
        assert {"name": "cpu_milli", "type": ["null", "long"]}.items() <= reader.writer_schema["fields"][9].items()
        assert sorted(tuple(row[name] for name in names) for row in reader) == expected
    with export("select count(*), 0.5, null, 'ä' as a from usage", "one.avro").open("rb") as file:
        assert list(fastavro.reader(file)) == [{"count___": len(minutes), "_0_5": 0.5, "null": None, "a": "ä"}]
    expected = sorted((event.task.node, event.time_s, f'a "text", of {event.kind}') for event in events)
    with export("events", "events.csv", "--until", "30m").open(newline="") as file:
        assert sorted((row["node"], int(row["time_s"]), row["text"]) for row in csv.DictReader(file)) == expected
    lines = map(json.loads, export("events", "events.jsonl", "--until", "30m").read_text().splitlines())
    assert sorted((row["node"], row["time_s"], row["text"]) for row in lines) == expected

    counted = [row for row in minutes if not row.task.in_alloc]
    replayed = simulate("overcommit", "--policy", "covey", "--trace", export("trace", "trace.csv", "--step", "5m"))
    assert (replayed["rows"], replayed["nodes"]) == (len({(row.task, row.time_s // 300) for row in counted}), 5), replayed
    at_s = counted[0].time_s + 80
    then = export("cell", "then", "--at", time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(at_s)))
    packed = simulate("placement", "--nodes", then / "nodes.csv", "--tasks", then / "tasks.csv")
    ran = [row for row in counted if row.time_s == at_s - 20 and row.slots & 4]
    assert packed["nodes"] == 5 and packed["placed"] > 0, packed
    with (then / "tasks.csv").open() as file:
        found = sorted((row["name"], int(row["cpu_milli"]), row["band"]) for row in csv.DictReader(file))
    assert found == sorted((f"{task.owner}/{task.job}/{task.index}", task.cpu_limit, task.band) for task, *_ in ran)


def main(rows, scratch):
    ring = sorted((node["id"], node["name"]) for node in covey("h1", "nodes")["items"])
    hosts = [host for _, host in ring]
    minutes, events = data.generate(hosts, rows)
    install(ring, minutes, events, scratch)
    expected = data.answers(minutes, events)
    # Neighbours, so that only one copy of the first is left. The second never starts, so its first keeper stays behind.
    dead, asked = hosts[:2], hosts[4]
    lab("crash", dead[1])
    for host in [dead[0], *hosts[2:]]:
        lab("start", host)
    wait("all but one answer", lambda: sql(asked, "select count(*) from daily")[1] == dead[1:])
    lab("crash", dead[0])

    def ask(name):
        found, missing = sql(asked, "--example", name)
        assert data.is_equal(found, expected[name]) and missing == sorted(dead), (name, found, expected[name], missing)

    # The cell has not noticed the crash yet. Then it copies the histories of the living to their new keepers.
    ask("waste")
    for node, host in ring[2:]:
        position = lambda holder: on_host(holder, f"{node}-1.db", "select last_minute, last_event from file")
        for keeper in hosts[2:]:
            wait(f"{keeper} has the history of {host}", lambda: position(keeper) == position(host))
    for example in covey(asked, "sql")["examples"]:
        # Releases come from the ledger, so the dead nodes are not missing.
        if example["name"] == "releases":
            assert sql(asked, "--example", "releases") == ([], [])
        else:
            ask(example["name"])
    exports(asked, minutes, events, scratch)
    # The asked node never had a copy of the history of the dead.
    wait("the sums of the dead are copied", lambda: set(dead) <= {row[0] for row in on_host(asked, "days.db", "select node from days")})
    lab("crash", hosts[2])
    lab("crash", hosts[3])
    found, missing = sql(asked, "--example", "charges")
    assert data.is_equal(found, expected["charges"]) and missing == sorted(hosts[:4]), (found, missing)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(int(sys.argv[1]), Path(directory))
