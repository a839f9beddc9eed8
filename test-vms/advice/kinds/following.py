"""Stacks that follow a git branch."""

from catalogue import tested_by

tested_by(
    "update_failed/commit",
    cause="A commit of a followed branch does not build, or its files are rejected.",
    fix="`covey stack show` shows why. Push a corrected commit.",
    test="test-vms/ship/run.py",
)
tested_by(
    "following",
    cause="A followed repository has not been checked for ten minutes and three intervals.",
    fix="`covey stack show` shows git's error. Repair the host, the branch or the deploy key.",
    test="test-vms/ship/run.py",
)
