"""The three ways to enter a cause in the catalogue. The files in `kinds` import them."""

from dataclasses import dataclass, field
from typing import Callable


@dataclass
class Entry:
    # A `ProblemKind` in snake case, or `kind/cause`. A cause with several fixes has an entry for each.
    kind: str
    # Sentences for the book.
    cause: str
    fix: str
    # Exactly one of the next three is set.
    function: Callable | None = None
    test: str | None = None
    reason: str | None = None
    hosts: int = 1
    lab_options: list[str] = field(default_factory=list)
    config: str = ""
    # The beginnings of the warnings of nodes that have this cause and this fix, as `raised.py` finds them.
    warnings: tuple[str, ...] = ()


ENTRIES = []


def kind(name, *, cause, fix, hosts=1, lab_options=(), config="", warnings=()):
    """Decorates a function that gets a `Cell`, plants the fault and follows the advice.

    `lab_options` go to `covey-lab up`, and `config` is the TOML configuration of all agents.
    Each entry gets a new lab, since that is faster than cleaning one.
    """

    def register(function):
        ENTRIES.append(Entry(name, cause, fix, function=function, hosts=hosts, lab_options=list(lab_options), config=config, warnings=tuple(warnings)))
        return function

    return register


def tested_by(name, *, cause, fix, test, warnings=()):
    """`test` is `PATH.rs::FUNCTION`, a script for a state machine, or `test-vms/ship/run.py`, from the root of the repository.

    It plants the fault, follows the fix and sees the problem go away.
    """
    ENTRIES.append(Entry(name, cause, fix, test=test, warnings=tuple(warnings)))


def cannot_plant(name, *, cause, fix, reason, warnings=()):
    """For a cause that no lab and no simulation can plant."""
    ENTRIES.append(Entry(name, cause, fix, reason=reason, warnings=tuple(warnings)))
