"""Steps that the entries about nodes share."""

import mmap
import re
import shutil

from cell import IDLE, Failure


def follow_words(cell, problem, pattern, fill=None, host=None, **options):
    """Like `Cell.follow`, for a command within a sentence. `pattern` matches the whole command."""
    command = problem.says(pattern)[0]
    for placeholder, value in (fill or {}).items():
        command = command.replace(placeholder, str(value))
    return cell.sh(command, host or problem.host, **options)


def require(pattern, output):
    if not re.search(pattern, " ".join(output.split())):
        raise Failure(f"the output does not say /{pattern}/:\n{output}")


def address(host):
    return f"10.77.0.{host[1:]}"


def data(cell, host):
    """A host's data directory, which only that host sees."""
    return cell.lab_directory / host / "data"


def job(name, node=None, top="", task=""):
    pinned = f'require = ["node={node}"]\n' if node else ""
    return f'name = "{name}"\n{pinned}{top}\n[task]\nimage = "app:1"\ncommand = {IDLE}\n{task}\n'


def nodes(cell, host=None):
    return (cell.json("node ls", host) or {}).get("items", [])


def placer(cell):
    return cell.until(lambda: next((node["name"] for node in nodes(cell) if node.get("placer")), None), "a placer")


def wait_alive(cell, count, host=None):
    cell.until(lambda: sum(node["state"] == "alive" for node in nodes(cell, host)) == count, f"{count} live nodes")


def wait_settled(cell, host=None):
    """Waits until the voters are chosen, and each of them could take over."""
    cell.until(lambda: ((cell.json("cell doctor", host) or {}).get("tolerance") or {}).get("settled"), "the voters to settle")


def wait_healthy(cell, host=None):
    cell.until(lambda: (cell.json("cell doctor", host) or {}).get("healthy"), "a healthy cell")


def restart(cell, host="h1", script=None, binary=None):
    """Restarts an agent, as `systemctl restart covey` would. `script` runs on the host in between."""
    cell.lab("kill", host)
    if script:
        cell.sh(script, host)
    cell.lab("start", host, *(["--binary", binary] if binary else []))


def recover(cell, host):
    cell.until(lambda: "error" not in cell.json("cell recover --yes", host), f"{host} to recover the cell")


def demote(cell, host):
    cell.covey(f"node demote {host}")
    # The voters refuse the node before it knows of its new role. They must not count as lost.
    assert "cell recover" not in cell.covey("cell doctor", host, check=False)
    cell.expect(f"{host} is a worker effect", "doctor", host)


def variant(cell, version, next_level=False, crashes=False):
    """A copy of the binary that claims another version, like those of test-vms/src/binary.rs."""
    path = shutil.copy(cell.binary, cell.directory / f"covey-{version}")
    with open(path, "r+b") as file, mmap.mmap(file.fileno(), 0) as content:
        for at, level in [(it.start(), int(it[1])) for it in re.finditer(rb"covey build stamp: [\w.+-]+ (\d{4})\0", content)]:
            content[at : at + 64] = f"covey build stamp: {version} {level + next_level:04}".encode().ljust(64, b"\0")
        while crashes and (at := content.find(b"agent.redb", 0)) >= 0:
            content[at : at + 10] = b"agent/redb"
    return path


def second_agent(cell, host, directory, listen):
    """Starts an agent that the lab does not know. Returns its process, and the prefix for commands to it."""
    covey = f"COVEY_SOCKET=/run/second.sock {cell.binary}"
    process = cell.spawn(f"{covey} node agent --data {directory} --listen {listen} 2>>second.log", host)
    return process, covey


def empty(cell, host):
    """The command that empties a host's data directory."""
    return f"find {data(cell, host)} -xdev -mindepth 1 -delete 2>/dev/null; true"


def join_again(cell, host):
    """Starts an agent that has ended, with a new token for the cell of h1."""
    token = cell.sh("covey cell token 2>/dev/null", "h1").strip()
    options = f"--data {data(cell, host)} --listen {address(host)}:7411 --join {address('h1')}:7411 --token {token}"
    cell.lab("kill", host, check=False)
    cell.spawn(f"covey node agent {options} 2>>{cell.lab_directory}/{host}/agent.log", host)
    wait_alive(cell, 2)


def set_clock_back(cell, host):
    """Sets a clock to before the certificates begin. The agent would go by the time that it has saved, so that is deleted."""
    cell.lab("clock", host, -30 * 86400)
    restart(cell, host, f"rm -f {data(cell, host)}/clock.json")
