#!/usr/bin/env python3
"""Tests builds in the cell, followed branches, previews and followed tags. Each scenario runs on a lab of its own. Needs root."""

import argparse
import importlib
import os
import sys
from pathlib import Path

TEST_VMS = Path(__file__).resolve().parents[1]
sys.dont_write_bytecode = True
# Several folders have an images.py, so this one is imported as the package `ship`.
sys.path[:1] = [str(TEST_VMS / "advice"), str(TEST_VMS)]
os.environ.setdefault("TIMEOUT_S", "120")
import run as runner
from ship.world import SCENARIOS


def main():
    for module in ("builds", "branches", "checkouts", "tags", "hostile"):
        importlib.import_module(f"ship.{module}")
    names = [scenario.function.__name__ for scenario in SCENARIOS]
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"scenarios: {', '.join(names)}")
    parser.add_argument("names", nargs="*", metavar="FUNCTION", help="a scenario, or builds, branches, checkouts, tags or hostile")
    parser.add_argument("--binary", type=Path, default=os.environ.get("COVEY", TEST_VMS.parent / "target/debug/covey"), help="default: $COVEY")
    parser.add_argument("--lab-binary", type=Path, default=os.environ.get("COVEY_LAB"), help="default: $COVEY_LAB, or covey-lab beside the binary")
    parser.add_argument("--jobs", type=int, default=1, help="the number of labs at a time")
    parser.add_argument("--verbose", "-v", action="store_true", help="also print the commands of scenarios that pass")
    options = parser.parse_args()
    options.binary = options.binary.resolve()
    options.lab_binary = (options.lab_binary or options.binary.with_name("covey-lab")).resolve()
    if unknown := set(options.names) - set(names) - {scenario.kind for scenario in SCENARIOS}:
        parser.error(f"no scenario is named {', '.join(unknown)}")
    chosen = [scenario for scenario in SCENARIOS if not options.names or {scenario.kind, scenario.function.__name__} & set(options.names)]
    runner.on_stop_signals(runner.stop)
    if failed := runner.run_all(chosen, options):
        sys.exit(f"{len(failed)} of {len(chosen)} scenarios failed: {' '.join(scenario.function.__name__ for scenario in failed)}")
    print(f"{len(chosen)} scenarios passed")


if __name__ == "__main__":
    main()
