#!/usr/bin/env python3
"""Tests the advice of `covey why` and `covey cell doctor` by following it. Each entry in `kinds` runs on a lab of its own. Needs root."""

import argparse
import importlib
import json
import multiprocessing
import multiprocessing.connection
import os
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path

sys.dont_write_bytecode = True
import raised
from catalogue import ENTRIES
from cell import Cell, Failure

HERE = Path(__file__).resolve().parent
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def on_stop_signals(handler):
    for number in STOP_SIGNALS:
        signal.signal(number, handler)


def stop(*_):
    # A second signal must not interrupt the removal of the labs.
    on_stop_signals(lambda *_: None)
    sys.exit(130)


def title(entry):
    return f"{entry.kind} ({entry.function.__name__})"


def run_entry(entry, options):
    """Runs in a process of its own."""
    begun = time.monotonic()
    failure = ""
    with tempfile.TemporaryDirectory(prefix="covey-advice-", ignore_cleanup_errors=True) as directory:
        cell = Cell(f"advice-{os.getpid()}", options.binary, options.lab_binary, Path(directory))
        try:
            cell.up(entry)
            entry.function(cell)
        except Failure as error:
            failure = f"{error}\n"
        except Exception:
            failure = traceback.format_exc()
        finally:
            on_stop_signals(lambda *_: None)
            cell.down()
    steps = "".join(f"{label}\n{output}" for label, output in cell.transcript[-40:]) if failure or options.verbose else ""
    details = "".join(f"\n    {line}" for line in (steps + failure).splitlines())
    print(f"{'FAIL' if failure else 'ok  '} {time.monotonic() - begun:5.1f} s  {title(entry)}{details}", flush=True)
    sys.exit(bool(failure))


def run_all(entries, options):
    """Returns the entries that failed."""
    waiting, running, failed = list(entries), {}, []
    try:
        while waiting or running:
            while waiting and len(running) < options.jobs:
                entry = waiting.pop(0)
                process = multiprocessing.get_context("fork").Process(target=run_entry, args=(entry, options))
                process.start()
                running[process.sentinel] = process, entry
            for sentinel in multiprocessing.connection.wait(running):
                process, entry = running.pop(sentinel)
                process.join()
                failed += [entry] * (process.exitcode != 0)
    finally:
        for process, _ in running.values():
            process.terminate()
        for process, _ in running.values():
            process.join()
    return failed


def page():
    """The generated part of docs/troubleshooting.md."""
    causes = {}
    for entry in ENTRIES:
        causes.setdefault((entry.kind.split("/")[0], entry.cause), {})[entry.fix] = None
    lines = ["| Kind | Cause | What to do |", "|---|---|---|"]
    for (kind, cause), fixes in sorted(causes.items(), key=lambda item: item[0][0]):
        lines.append("| " + " | ".join(text.replace("|", "\\|") for text in (f"`{kind}`", cause, " ".join(fixes))) + " |")
    if unplanted := sorted((entry.kind, entry.reason) for entry in ENTRIES if entry.reason):
        lines += ["", "No test can plant these causes:", "", *(f"- `{kind}`: {reason}" for kind, reason in unplanted)]
    return "\n".join(lines)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("prefixes", nargs="*", metavar="PREFIX", help="the beginning of a kind, the name of an entry's function, or FILE.py in kinds")
    parser.add_argument("--binary", type=Path, default=os.environ.get("COVEY", HERE.parents[1] / "target/debug/covey"), help="default: $COVEY")
    parser.add_argument("--lab-binary", type=Path, default=os.environ.get("COVEY_LAB"), help="default: $COVEY_LAB, or covey-lab beside the binary")
    parser.add_argument("--jobs", type=int, default=1, help="the number of labs at a time")
    parser.add_argument("--verbose", "-v", action="store_true", help="also print the commands of entries that pass")
    parser.add_argument("--list", action="store_true", help="print the entries as JSON")
    parser.add_argument("--page", action="store_true", help="print the generated part of docs/troubleshooting.md")
    parser.add_argument("--check-warnings", action="store_true", help="fail if the source has a warning that no entry lists, or the reverse")
    options = parser.parse_args()
    options.binary = options.binary.resolve()
    options.lab_binary = (options.lab_binary or options.binary.with_name("covey-lab")).resolve()
    for file in sorted((HERE / "kinds").glob("*.py")):
        importlib.import_module(f"kinds.{file.stem}")
    if options.list:
        return print(json.dumps([{key: getattr(entry, key) for key in ("kind", "cause", "fix", "test", "reason")} for entry in ENTRIES], indent=1))
    if options.check_warnings:
        sys.exit("\n".join(raised.mismatches(ENTRIES)) or None)
    if options.page:
        return print(page())

    def matches(entry, prefix):
        return entry.kind.startswith(prefix) or prefix in (entry.function.__name__, entry.function.__module__.removeprefix("kinds.") + ".py")

    chosen = [entry for entry in ENTRIES if entry.function and any(matches(entry, prefix) for prefix in options.prefixes or [""])]
    if unknown := [prefix for prefix in options.prefixes if not any(matches(entry, prefix) for entry in chosen)]:
        sys.exit(f"no entry that runs on a lab matches {unknown}")
    on_stop_signals(stop)
    if failed := run_all(chosen, options):
        sys.exit(f"{len(failed)} of {len(chosen)} entries failed: {', '.join(map(title, failed))}")
    print(f"{len(chosen)} entries passed")


if __name__ == "__main__":
    main()
