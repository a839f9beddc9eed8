"""Tasks that wait, drains that do not finish, and what holds back the whole cell."""

from catalogue import kind
from cell import IDLE


@kind("pending/insufficient_resource", cause="No node has enough free memory.", fix="Lower the request.")
def too_large(cell):
    cell.run(f'name = "big"\n[task]\nimage = "app:1"\ncommand = {IDLE}\nmemory = "64GiB"\n')
    problem = cell.expect(r"memory: needs 64 GiB")
    cell.follow(problem, "covey why")
    cell.follow(cell.expect(r"memory: needs 64 GiB", "why big"), "covey set")
    cell.expect_gone(problem)
