"""A history of some days for five nodes, and the answers to the examples of `covey sql`, computed from it without SQL."""

import json
import random
import sqlite3
import time
from collections import Counter, defaultdict, namedtuple

TASKS_PER_NODE = 50
GIB = 1 << 30
BANDS = ["free", "batch", "production", "monitoring"]
CAUSES = [("exited", 0), ("exited", 3), ("stopped", 0), ("oom.limit", None), ("unhealthy", None)]

Task = namedtuple("Task", "node owner job index band in_alloc cpu_limit memory_limit image")
Minute = namedtuple("Minute", "task time_s slots seconds cpu memory memory_peak")
Event = namedtuple("Event", "task time_s kind cause code caused_by")


def generate(nodes, rows):
    """About so many rows: one of twenty is an event. The last is an hour old."""
    dice, minutes, events = random.Random(1), [], []
    count = rows * 19 // 20 // (len(nodes) * TASKS_PER_NODE)
    start_s = (int(time.time()) // 60 - 60 - count) * 60
    for place, node in enumerate(nodes):
        tasks = []
        for number in range(TASKS_PER_NODE):
            job = (number + place * 7) % 40
            owner, index = ["root", "ann", "bob", "shop"][job % 4], place * 2 + number // 40
            limits = 250 * (1 + job % 9), GIB * (1 + job % 7) // 4
            tasks.append(Task(node, owner, f"job-{job}", index, BANDS[job // 3 % 4], job == 17, *limits, f"app-{job % 13}:1"))
        for time_s in range(start_s, start_s + count * 60, 60):
            for task in tasks:
                slots = 63 if dice.random() < 0.95 else dice.randrange(1, 63)
                memory = int(task.memory_limit * dice.random() * (0.3 + task.cpu_limit / 4000))
                cpu = int(task.cpu_limit * dice.random())
                minutes.append(Minute(task, time_s, slots, 10 * slots.bit_count(), cpu, memory, memory + memory // 10))
        for time_s in sorted(dice.randrange(start_s, start_s + count * 60) for _ in range(rows // 20 // len(nodes))):
            kind = dice.choice(["started", "exited", "exited", "restarting", "evicted", "preempted"])
            cause, code = dice.choice(CAUSES) if kind == "exited" else (None, None)
            caused_by = f"shop/job-{dice.choice([3, 7, 11])}" if kind == "preempted" else None
            events.append(Event(dice.choice(tasks), time_s, kind, cause, code, caused_by))
    return minutes, events


def write(path, schema, node, minutes, events):
    """The rows of one node, as a history file."""
    minutes, events = ([row for row in rows if row.task.node == node] for rows in (minutes, events))
    ids = {task: number for number, task in enumerate(dict.fromkeys(row.task for row in minutes), 10)}
    times = sorted({row.time_s for row in minutes})
    db = sqlite3.connect(path)
    db.executescript(f"pragma auto_vacuum = full; pragma user_version = 1; pragma synchronous = off; {schema}")

    def insert(table, width, rows):
        db.executemany(f"insert into {table} values ({','.join('?' * width)})", rows)

    def event(seq, row):
        task, detail = row.task, {"band": row.task.band, "image": row.task.image}
        detail |= {"cause": row.cause, "code": row.code} if row.cause else {}
        about = task.owner, task.job, task.index, "[1,1,1]", None
        return seq, row.time_s * 1000 + 7, row.kind, *about, row.caused_by, f'a "text", of {row.kind}', json.dumps(detail)

    def figures(row):
        cpu, memory = row.task.cpu_limit, row.task.memory_limit
        return row.cpu, row.cpu, cpu * 4 // 5, cpu, row.memory, row.memory_peak, memory * 4 // 5, memory

    insert("file", 3, [(node, len(times), len(events))])
    insert("subjects", 6, [(1, "", "", 0, "batch", 0)] + [(number, *task[1:6]) for task, number in ids.items()])
    insert("minutes", 2, enumerate(times, 1))
    insert("band_minutes", 11, ((time_s, 1, 63, *[0] * 8) for time_s in times))
    insert("task_minutes", 11, ((row.time_s, ids[row.task], row.slots, *figures(row)) for row in minutes))
    insert("events", 11, (event(seq, row) for seq, row in enumerate(events, 1)))
    db.commit()
    db.close()


def groups(rows, key):
    found = defaultdict(list)
    for row in rows:
        found[key(row)].append(row)
    return sorted(found.items())


def hours(rows, amount, unit):
    return sum(amount(row) * row.seconds for row in rows) / 3600 / unit


def answers(minutes, events):
    """The rows for each example, by its name. Reals are not rounded."""

    def date(pattern, time_s):
        return time.strftime(pattern, time.gmtime(time_s))

    def of(*kinds):
        return [event for event in events if event.kind in kinds]

    def top(rows, column, count=None):
        """The rows are ordered by their names already."""
        return sorted(rows, key=lambda row: -row[column])[:count]

    def job(row):
        return row.task.owner, row.task.job

    jobs, counted = groups(minutes, job), [row for row in minutes if not row.task.in_alloc]
    month = {day: date("%Y-%m", day * 86400) for day in {row.time_s // 86400 for row in minutes}}
    kills = [event for event in of("exited") if event.cause == "oom.limit"]
    wanted = {(event.task, event.time_s // 60 * 60 - 60) for event in kills}
    before = {row[:2]: row.memory for row in minutes if row[:2] in wanted}
    kills = [(job(event), before[key]) for event in kills if (key := (event.task, event.time_s // 60 * 60 - 60)) in before]
    failures = Counter((*job(event), event.cause, event.code) for event in of("exited") if event.code != 0)
    preemptions = Counter((event.caused_by, "/".join(job(event))) for event in of("preempted"))
    return {
        "evictions": [
            [*key, *(sum(event.kind == kind for event in rows) for kind in ("evicted", "preempted"))]
            for key, rows in groups(of("evicted", "preempted"), lambda event: (date("%Y-%m-%d %H:00", event.time_s), event.task.band))
        ],
        "waste": top([
            [*key, round(hours(rows, lambda row: row.task.cpu_limit - row.cpu, 1000), 2),
             hours(rows, lambda row: row.task.memory_limit - row.memory, GIB)]
            for key, rows in jobs if not rows[0].task.in_alloc
        ], 2, 10),
        "restarts": top([
            [image, len(rows), len(set(map(job, rows)))] for image, rows in groups(of("restarting"), lambda event: event.task.image)
        ], 1),
        "mine": [
            [name, hours(rows, lambda row: 1, 1), hours(rows, lambda row: row.cpu, 1000), hours(rows, lambda row: row.memory, GIB)]
            for (owner, name), rows in jobs if owner == "root"
        ],
        "charges": [
            [*key, hours(rows, lambda row: row.task.cpu_limit, 1000), hours(rows, lambda row: row.task.memory_limit, GIB)]
            for key, rows in groups(counted, lambda row: (month[row.time_s // 86400], row.task.owner, row.task.band))
        ],
        "failures": top([[*key, count] for key, count in sorted(failures.items(), key=lambda pair: pair[0][:3])], 4, 20),
        "preemptions": top([[*key, count] for key, count in sorted(preemptions.items())], 2, 20),
        "load": [
            [date("%Y-%m-%d %H:00", hour * 3600), hours(rows, lambda row: 1, 1), hours(rows, lambda row: row.cpu, 1000)]
            for hour, rows in groups(counted, lambda row: row.time_s // 3600)
        ],
        "headroom": top([
            [*key, (peak := max(row.memory_peak for row in rows)) >> 20, peak * 100 // rows[0].task.memory_limit] for key, rows in jobs
        ], 3, 10),
        "kills": top([
            [*key, len(rows), max(memory for _, memory in rows) >> 20] for key, rows in groups(kills, lambda kill: kill[0])
        ], 2, 10),
    }


def is_equal(found, expected):
    """The examples round reals to two places."""

    def same(a, b):
        return isinstance(a, float) and abs(a - b) <= 0.00501 if isinstance(b, float) else a == b

    return len(found) == len(expected) > 0 and all(len(a) == len(b) and all(map(same, a, b)) for a, b in zip(found, expected))
