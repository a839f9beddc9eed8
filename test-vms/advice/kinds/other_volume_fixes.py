"""The remaining ways out for a task that waits for its data."""

import dataclasses
import functools

from kinds import data
from kinds.data import has_notes
from kinds.other_fixes import like


def way_out(first, plant, verb, fix, warning, notes):
    """Enters `covey volume VERB` for the cause of the entry `first`. Afterwards the task must have these notes."""

    def entry(cell):
        planted = plant(cell, backup=True) if verb == "restore" else plant(cell)
        problem = planted[-1] if isinstance(planted, tuple) else planted
        problem.says(warning)
        # The command may be one of several on its line.
        line = next(line for line in problem.text.splitlines() if f"covey volume {verb} " in line)
        cell.follow(dataclasses.replace(problem, text=line), "covey")
        has_notes(cell, notes)
        cell.expect_gone(problem)

    entry.__name__ = f"{verb.replace('-', '_')}_after_{plant.__name__}"
    like(first, fix)(entry)


restore = functools.partial(way_out, verb="restore", fix="Or restore a backup.", warning="without what was written since", notes="first")
start_empty = functools.partial(way_out, verb="start-empty", fix="Or start empty.", warning="without its data", notes="")

start_empty(data.node_removed, data.remove_node)
start_empty(data.repair_disk, data.fail_disk)
start_empty(data.not_restored, data.restore_only_cell)
restore(data.partly_mirrored, data.lose_unmirrored_part)
for first, plant in [
    (data.volume_missing, data.lose_directory),
    (data.primary_returns, data.lose_only_current_copy),
    (data.in_doubt, data.recover_without_copies),
    (data.copy_failed, data.lose_only_copy),
    (data.went_back, data.revert_primary),
]:
    restore(first, plant)
    start_empty(first, plant)


@like(data.went_back, "Or promote an older copy, and lose the newer writes.")
def promote_reverted_copy(cell):
    data.follow_promotion(cell, data.revert_primary(cell)[1], "first")


@like(data.partly_mirrored)
def unmirrored_part_returns(cell):
    primary, problem = data.lose_unmirrored_part(cell)
    problem.says(f"bring back {primary} or its disk")
    cell.lab("boot", primary)
    has_notes(cell, "first")
    cell.expect_gone(problem)


@like(data.partly_mirrored, "Or start the task and its sidecars empty.")
def start_empty_with_sidecar(cell):
    _, problem = data.lose_unmirrored_part(cell)
    problem.says("for each sidecar with unmirrored volumes")
    cell.follow(problem, "covey volume start-empty")
    cell.follow(problem, "covey stop", {"SIDECAR": "side"})
    has_notes(cell, "")
    cell.until(lambda: "yes" in cell.covey("exec side -- echo yes", check=False).split(), "the sidecar to run")
    cell.expect_gone(problem)


@like(data.in_doubt)
def both_copies_return(cell):
    primary, _, problem = data.recover_without_copies(cell)
    problem.says("start the nodes of both copies")
    cell.lab("boot", primary)
    has_notes(cell, "first")
    cell.expect_gone(problem)
