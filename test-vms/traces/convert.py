#!/usr/bin/env python3
"""Converts public traces into the CSV files that `covey-lab simulate` reads, and writes them to standard output.

docs/borg-experiments.md says where to download the traces. The defaults give the extracts that the book uses.
"""

import argparse
import csv
import sys
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

# All three usage traces have one sample in five minutes.
STEP_S = 300
DAY_S = 86_400
USAGE_COLUMNS = "time_s,node,task,band,cpu_limit_milli,cpu_milli,memory_limit_mib,memory_mib".split(",")
# The Google and PlanetLab traces record only percentages, so their limits are placeholders.
CPU_LIMIT_MILLI = 1000
MILLI_PER_PERCENT = CPU_LIMIT_MILLI / 100
GOOGLE_MEMORY_LIMIT_MIB = 4096
PLANETLAB_MEMORY_LIMIT_MIB = 1024
GOOGLE_DAYS = range(1, 11)
# The band and the priority for each of OpenB's quality-of-service classes.
OPENB_CLASSES = {
    "LS": ("production", 200),
    "Guaranteed": ("production", 200),
    "Burstable": ("batch", 100),
    "BE": ("free", 0),
}


class Sample(NamedTuple):
    cpu_limit_milli: int
    cpu_milli: int
    memory_limit_mib: int
    memory_mib: int


class Task(NamedTuple):
    band: str
    # The samples by their time, in seconds since the start of the trace.
    samples: dict[int, Sample]


def share_of(limit, percent):
    """Returns a percentage of a limit. A task cannot use more than its limit."""
    return min(limit, int(limit * float(percent) / 100))


def select(items, args):
    """Returns the items that --skip and --tasks choose."""
    chosen = items[args.skip : args.skip + args.tasks]
    if not chosen:
        raise ValueError(f"found {len(items)} tasks, and --skip is {args.skip}")
    return chosen


def google(args):
    """Each file vm_JOB_DAY has a job's CPU and memory in percent. Only jobs with all ten days are used."""
    jobs = sorted({path.name.split("_")[1] for path in args.path.glob("vm_*_*")})
    files_by_job = [[args.path / f"vm_{job}_{day}" for day in GOOGLE_DAYS] for job in jobs]
    complete = [files for files in files_by_job if all(path.exists() for path in files)]
    tasks = []
    for files in select(complete, args):
        samples = {}
        for day, path in enumerate(files):
            for step, line in enumerate(path.read_text().splitlines()):
                cpu_percent, memory_percent = line.split()
                samples[day * DAY_S + step * STEP_S] = Sample(
                    CPU_LIMIT_MILLI,
                    min(CPU_LIMIT_MILLI, int(MILLI_PER_PERCENT * float(cpu_percent))),
                    GOOGLE_MEMORY_LIMIT_MIB,
                    share_of(GOOGLE_MEMORY_LIMIT_MIB, memory_percent),
                )
        tasks.append(Task("production", samples))
    return usage_rows(tasks, args.tasks_per_node)


def read_bitbrains_file(path):
    """Returns the samples of one virtual machine by Unix time. The header says milliseconds, but they are seconds."""
    samples = {}
    for line in path.read_text().splitlines()[1:]:
        time_s, cores, _, _, cpu_percent, memory_limit_kib, memory_kib = map(float, line.split(";")[:7])
        cpu_limit_milli = int(cores * 1000)
        memory_limit_mib = int(memory_limit_kib / 1024)
        # A machine that is switched off has no capacity.
        if cpu_limit_milli > 0 and memory_limit_mib > 0:
            cpu_milli = share_of(cpu_limit_milli, cpu_percent)
            memory_mib = min(memory_limit_mib, int(memory_kib / 1024))
            samples[int(time_s)] = Sample(cpu_limit_milli, cpu_milli, memory_limit_mib, memory_mib)
    return samples


def bitbrains(args):
    """Each file NUMBER.csv is one virtual machine. Its times are rounded to steps of five minutes."""
    files = sorted(args.path.glob("*.csv"), key=lambda path: int(path.stem))
    machines = [read_bitbrains_file(path) for path in select(files, args)]
    start_s = min(time_s for machine in machines for time_s in machine)
    tasks = []
    for machine in machines:
        samples = {}
        for time_s, sample in machine.items():
            rounded_s = round((time_s - start_s) / STEP_S) * STEP_S
            if rounded_s < args.days * DAY_S:
                samples.setdefault(rounded_s, sample)
        tasks.append(Task("production", samples))
    return usage_rows(tasks, args.tasks_per_node)


def planetlab(args):
    """Each file has one day of a virtual machine's CPU in percent. The bands and the memory are placeholders."""
    tasks = []
    for index, path in enumerate(select(sorted(args.path.iterdir()), args)):
        samples = {}
        for step, percent in enumerate(path.read_text().split()):
            cpu_milli = share_of(CPU_LIMIT_MILLI, percent)
            memory_mib = PLANETLAB_MEMORY_LIMIT_MIB // 2
            samples[step * STEP_S] = Sample(CPU_LIMIT_MILLI, cpu_milli, PLANETLAB_MEMORY_LIMIT_MIB, memory_mib)
        tasks.append(Task("batch" if index % 2 else "production", samples))
    return usage_rows(tasks, args.tasks_per_node)


def usage_rows(tasks, tasks_per_node):
    """No usage trace says where its tasks ran, so consecutive tasks share a node."""
    rows_by_time = defaultdict(list)
    for index, task in enumerate(tasks):
        names = [f"n{index // tasks_per_node:03}", f"vm{index:04}", task.band]
        for time_s, sample in task.samples.items():
            rows_by_time[time_s].append([time_s, *names, *sample])
    yield USAGE_COLUMNS
    for time_s in sorted(rows_by_time):
        yield from rows_by_time[time_s]


def openb_nodes(args):
    yield ["name", "cpu_milli", "memory_mib", "res:gpu_milli", "gpu_model"]
    for node in csv.DictReader(args.path.read_text().splitlines()):
        yield [node["sn"], node["cpu_milli"], node["memory_mib"], 1000 * int(node["gpu"]), node["model"] or "none"]


def openb_tasks(args):
    yield ["name", "cpu_milli", "memory_mib", "res:gpu_milli", "band", "priority"]
    for pod in csv.DictReader(args.path.read_text().splitlines()):
        gpu_milli = int(pod["num_gpu"]) * int(pod["gpu_milli"])
        yield [pod["name"], pod["cpu_milli"], pod["memory_mib"], gpu_milli, *OPENB_CLASSES[pod["qos"]]]


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    formats = parser.add_subparsers(required=True, metavar="FORMAT")

    def add_format(name, convert, source):
        command = formats.add_parser(name, help=f"convert {source}")
        command.add_argument("path", type=Path, help=source)
        command.set_defaults(convert=convert)
        return command

    def add_usage_format(name, convert, source, tasks):
        command = add_format(name, convert, source)
        command.add_argument("--tasks", type=int, default=tasks, help="number of tasks (default: %(default)s)")
        command.add_argument("--skip", type=int, default=0, help="number of tasks to leave out at the start")
        command.add_argument("--tasks-per-node", type=int, default=20, help="size of a node (default: %(default)s)")
        return command

    add_usage_format("google", google, "the directory GCD_VMs", tasks=80)
    month = add_usage_format("bitbrains", bitbrains, "the directory of one month, such as rnd/2013-8", tasks=200)
    month.add_argument("--days", type=int, default=14, help="length of the trace (default: %(default)s)")
    add_usage_format("planetlab", planetlab, "the directory of one day, such as 20110303", tasks=400)
    add_format("openb-nodes", openb_nodes, "the file openb_node_list_all_node.csv")
    add_format("openb-tasks", openb_tasks, "the file openb_pod_list_default.csv")
    return parser.parse_args()


def main():
    args = parse_arguments()
    try:
        csv.writer(sys.stdout, lineterminator="\n").writerows(args.convert(args))
    except KeyError as error:
        sys.exit(f"cannot convert {args.path}: {error} is not a known column or class")
    except (OSError, ValueError) as error:
        sys.exit(f"cannot convert {args.path}: {error}")


if __name__ == "__main__":
    main()
