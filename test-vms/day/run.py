"""Lives through a working day with the everyday verbs, and compares what the terminal shows with golden.txt.

Run it on the only host of a new lab: `covey-lab exec h1 -- python3 -B $PWD/run.py`. `--update` rewrites golden.txt.
"""

import difflib
import os
import re
import shutil
import sys
import tempfile
import time
from pathlib import Path

import registry
from terminal import TIMEOUT_S, Terminal

HERE = Path(__file__).resolve().parent
GOLDEN = HERE / "golden.txt"
EVERYDAY_VERBS = "run ps show logs exec why diff set scale restart rollback start stop rm".split()
WAIT = "--wait --timeout 3m"
POLL_INTERVAL_S = 0.5

transcript = []


def normalise(screen):
    """Removes what depends on timing or chance."""
    lines = screen.splitlines()
    if screen.startswith("NAME "):
        return "\n".join(normalise_row(line, lines[0]) for line in lines)
    if " | " in screen:
        # Tasks that start together write their first lines in any order.
        return "\n".join(sorted(lines, key=lambda line: (" | " not in line, line)))
    screen = re.sub(r"GET http://[\d.]+", "GET http://ADDRESS", screen)
    return re.sub(r"\d+ ready checks", "N ready checks", screen)


def normalise_row(row, header):
    """Hides the age in a row of `covey ps`, and any number of restarts other than 0."""
    if row == header:
        return re.sub(r" +AGE", "AGE".rjust(len(registry.REPOSITORY + ":1  AGE") - len("IMAGE")), row)
    row = re.sub(r"(shop:\d) +\S+", r"\1  AGE", row)
    return re.sub(rf" +[1-9]\d*(?=  {registry.REPOSITORY})", lambda count: "N".rjust(len(count[0])), row)


def write(text):
    print(text, flush=True)
    transcript.append(text)


def chapter(title):
    write(f"# {title}\n")


def record(terminal, code):
    words = terminal.command.split()
    assert words[0] == "curl" or words[1] in EVERYDAY_VERBS, f"`{terminal.command}` is not an everyday command"
    lines = [f"$ {terminal.command}", normalise(terminal.screen()), f"[exit code {code}]" if code else ""]
    write("".join(f"{line}\n" for line in lines if line))


def enter(command, code=0):
    """Runs a command once."""
    terminal = Terminal(command)
    actual = terminal.finish()
    record(terminal, actual)
    assert actual == code, f"`{command}` exited with {actual} instead of {code}"
    return terminal


def repeat(command, until):
    """Repeats a command that changes nothing until its output matches a pattern, and records only that attempt."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        terminal = Terminal(command)
        if terminal.finish() == 0 and re.search(until, terminal.screen()):
            record(terminal, 0)
            return terminal
        assert time.monotonic() < deadline, f"`{command}` did not print {until!r}, but:\n{terminal.screen()}"
        time.sleep(POLL_INTERVAL_S)


def fetch(url, release):
    repeat(f"curl -sS --max-time 10 {url}", until=f"release {release}")


def follow_advice(job, cause):
    """Runs the first command that `covey why` suggests, once its answer matches the pattern `cause`."""
    answer = repeat(f"covey why {job}", until=cause).screen()
    suggestion = re.search(r"(?m)^  (covey .*)$", answer)
    assert suggestion, "`covey why` suggested no command"
    enter(f"{suggestion[1]} {WAIT}")


def deploy():
    chapter("Deploy a stack, and find its URL")
    enter("covey ps")
    enter(f"covey run compose.yaml {WAIT}")
    listing = repeat("covey ps", until=r"(?s)running +1/1.*running +1/1")
    url = re.search(r"http://\S+", listing.screen())[0]
    fetch(url, release=1)
    enter("covey show shop-web --toml")
    enter("covey diff compose.yaml")
    enter("covey exec shop-web -- cat /www/index.html")
    return url


def follow_logs():
    chapter("Follow its logs, while a task is added in a second terminal")
    logs = Terminal("covey logs -f shop")
    logs.wait_for("serving on port 80")
    logs.wait_for("waiting for orders")
    enter(f"covey scale shop-worker 2 {WAIT}")
    logs.wait_for("shop-worker/1 | waiting for orders")
    logs.press_ctrl_c()
    record(logs, logs.finish())
    assert logs.has_coloured("shop-web/0"), logs.output
    enter(f"covey scale shop-worker 1 {WAIT}")


def break_worker():
    chapter("A crash")
    enter("""covey set shop-worker 'task.args=["work","odrers"]'""")
    repeat("covey ps", until="shop-worker +failing +0/1")
    follow_advice("shop-worker", cause="(?s)is failing.*code 3.*no queue")

    chapter("A failed pull")
    enter(f"covey set shop-worker task.image=localhost:5000/shop:3 {WAIT}", code=1)
    follow_advice("shop-worker", cause="cannot pull")


def break_web(url):
    chapter("A missing program")
    enter(f"""covey set shop-web 'task.args=["servee","80","--verbose"]' {WAIT}""", code=1)
    follow_advice("shop-web", cause="servee")
    fetch(url, release=1)

    chapter("An OOM kill")
    enter(f"covey set shop-web task.image=localhost:5000/shop:2 {WAIT}", code=1)
    follow_advice("shop-web", cause="(?s)memory limit.*filling")
    fetch(url, release=2)

    chapter("A program that listens on another port")
    enter(f"""covey set shop-web 'task.args=["serve","3000"]' {WAIT}""", code=1)
    follow_advice("shop-web", cause="port 3000")
    fetch(url, release=2)

    chapter("A failing health check")
    enter(f"""covey set shop-web 'task.ready={{http="/healthz",port="p80",start="5s",timeout="30s"}}' {WAIT}""", code=1)
    follow_advice("shop-web", cause="in a row.*404")
    fetch(url, release=2)


def roll_back(url):
    chapter("Release, and roll back")
    enter(f"covey set shop task.image=localhost:5000/shop:4 {WAIT}")
    fetch(url, release=4)
    enter(f"covey rollback shop {WAIT}")
    fetch(url, release=2)
    repeat("covey why shop", until="(?s)no problems.*no problems")


def finish(url):
    chapter("Stop, start and remove")
    enter(f"covey stop shop {WAIT}")
    enter("covey ps shop")
    enter(f"curl -s --max-time 60 {url}", code=7)
    os.remove("compose.yaml")
    enter(f"covey start shop {WAIT}")
    fetch(url, release=2)
    enter(f"covey rm shop {WAIT}")
    enter("covey ps --all")


def main():
    with tempfile.TemporaryDirectory(prefix="covey-day-", dir="/srv") as directory:
        os.chdir(directory)
        shutil.copy(HERE / "compose.yaml", ".")
        with registry.running():
            url = deploy()
            follow_logs()
            break_worker()
            break_web(url)
            roll_back(url)
            finish(url)
    actual = "\n".join(transcript)
    if "--update" in sys.argv:
        GOLDEN.write_text(actual)
    difference = "\n".join(difflib.unified_diff(GOLDEN.read_text().splitlines(), actual.splitlines(), "golden", "actual", lineterm=""))
    if difference:
        sys.exit(f"{difference}\nThe output differs from {GOLDEN}. If that is intended, run the test with UPDATE=1.")


if __name__ == "__main__":
    main()
