"""Stacks that follow a git branch, and their previews (docs/following.md)."""

import re
from pathlib import Path

from kinds.traffic import prepare_proxy
from ship import servers
from ship.world import Repository, check, lacks, same, says, scenario

TUTORIAL = Path(__file__).resolve().parents[2] / "docs/tutorial-git.md"
DOCKERFILE = 'FROM base:lab\nCOPY start /start\nCMD ["sh", "/start"]\n'
COMPOSE = """services:
  web:
    build: .
    init: true
    ports: ["8080:80"]
    environment: { COLOUR: red }
    healthcheck: { test: wget -qO- 127.0.0.1, interval: 1s }
    x-covey: { update: { watch: 2s } }
"""
URL = "http://shop:8080/"
CANNOT_CHECK = "cannot check its repository"


def version(name):
    return {"start": f"echo {name} $COLOUR > /tmp/index.html\nexec httpd -f -h /tmp\n"}


def follow_over_ssh(world):
    """Returns the repository, the function that stops its sshd, and the arguments of `covey stack follow`."""
    world.enable_builds()
    world.enable_git()
    world.on_failure("stack show shop", "logs shop-covey-follow")
    repository = Repository(world)
    stop_sshd = repository.serve_ssh()
    commit = repository.push("First", {"compose.yaml": COMPOSE, "Dockerfile": DOCKERFILE, **version("one")})
    follow = f"stack follow {repository.ssh_url} --every 1s --grant ports:8080"
    output = world.covey(follow)
    lacks(output, "PRIVATE KEY")
    world.until(lambda: "Permission denied" in str(repository.following().get("trouble")), "the git host to refuse the key")
    repository.admit(output)
    repository.ends_as("released", commit)
    world.serves(URL, "one red")
    is_latest(world, commit, "First")
    return repository, stop_sshd, follow


def is_latest(world, commit, message):
    release = world.releases("shop")[0]
    same((release["state"], release["message"]), ("done", message))
    check(release["commit"] and commit.startswith(release["commit"]), f"the commit {commit} in {release}")


@scenario(hosts=3)
def good_and_bad_commits(world):
    repository, _, _ = follow_over_ssh(world)
    world.receive_alerts()

    def is_not_tried_again(commit, alerts):
        world.until(lambda: world.alerts() >= alerts, "an alert")
        releases = len(world.releases("shop"))
        repository.after_checks(8)
        same(world.covey("logs shop-covey-follow").count(f"releasing commit {commit}"), 1)
        same((len(world.releases("shop")), world.alerts()), (releases, alerts))

    before = world.containers()
    commit = repository.push("Does not build", {"Dockerfile": DOCKERFILE + "RUN exit 3\n"})
    says(repository.ends_as("failed", commit)["text"], r"its last output: STEP \d+/\d+: RUN exit 3")
    says(world.covey("stack show shop"), rf"last checked: .*{commit[:8]} .*RUN exit 3")
    problem = world.cell.expect(f"{commit[:8]} of shop was not released")
    is_not_tried_again(commit, alerts=1)
    same(world.containers(), before)

    commit = repository.push("Second", {"Dockerfile": DOCKERFILE, **version("two")})
    repository.ends_as("released", commit)
    world.serves(URL, "two red")
    is_latest(world, commit, "Second")
    world.cell.expect_gone(problem)

    commit = repository.push("Crashes", {"start": "exit 1\n"})
    repository.ends_as("failed", commit)
    world.until(lambda: world.releases("shop")[0]["state"] == "rolled_back", "the rollback")
    world.serves(URL, "two red")
    is_not_tried_again(commit, alerts=2)

    repository.git("reset -q --hard HEAD~3")
    commit = repository.push("Rewritten", version("three"), options="--amend")
    repository.ends_as("released", commit)
    world.serves(URL, "three red")
    is_latest(world, commit, "Rewritten")


@scenario(hosts=3)
def manual_changes(world):
    repository, _, _ = follow_over_ssh(world)
    repository.ends_as("released", repository.push("Second", version("two")))
    world.covey("rollback shop --wait")
    world.covey("restart shop-covey-follow --wait")
    repository.after_checks(8)
    same(world.get(URL), "one red")
    repository.ends_as("released", repository.push("Third", version("three")))
    world.serves(URL, "three red")

    world.covey("set shop-web task.env.COLOUR=blue --wait")
    released = repository.ends_as("released", repository.push("Fourth", version("four")))
    says(" ".join(released["kept_changes"]), "COLOUR")
    says(world.covey("stack show shop"), "kept manual changes: .*COLOUR")
    world.serves(URL, "four blue")

    commit = repository.push("Needs a variable", {"compose.yaml": COMPOSE.replace("red }", 'red, NEWV: "${NEWV:?}" }')})
    says(repository.ends_as("failed", commit)["text"], r"covey env set --stack \S*shop NAME=VALUE")
    says(world.covey("why shop"), f"{commit[:8]} has failed")
    output = world.covey("env set --stack shop NEWV=1")
    says(output, f"{commit[:8]} is tried again")
    lacks(output, "do not use it")
    repository.ends_as("released", commit)
    world.serves(URL, "four blue")

    world.covey("stack unfollow shop")
    world.until(lambda: world.jobs() == {"shop-web"}, "the follower to go")
    lacks(world.covey("secret ls"), "covey-git")
    same(world.get(URL), "four blue")


@scenario(hosts=3)
def changed_host_key(world):
    repository, stop_sshd, follow = follow_over_ssh(world)
    same(repository.following()["host_key"].split()[:2], world.read("host-key.pub").split()[:2])
    stop_sshd()
    repository.serve_ssh("other-key")
    commit = repository.push("Second", version("two"))
    world.until(lambda: "not the one that was pinned" in str(repository.following().get("trouble")), "the new key to be refused")
    check(repository.following()["tried"]["commit"] != commit, "no attempt with an unknown host")
    same(world.get(URL), "one red")

    says(world.covey(f"{follow} --wait"), re.escape(world.read("deploy-keys").split()[2]))
    world.serves(URL, "two red")
    same(repository.following()["host_key"].split()[:2], world.read("other-key.pub").split()[:2])


@scenario(hosts=3)
def placer_is_lost(world):
    repository, _, _ = follow_over_ssh(world)
    world.covey("cell set lost-after=10s")
    commit = repository.push("Second", {"Dockerfile": DOCKERFILE + "RUN echo slow-$((6 * 7)); sleep 8\n", **version("two")})
    world.until(lambda: "slow-42" in world.covey("logs shop-covey-follow"), "the build to begin")
    placer = next(node["name"] for node in world.items("node ls") if node["placer"])
    world.cell.lab("crash", placer)
    repository.ends_as("released", commit, timeout=300)
    world.cell.lab("boot", placer)
    world.serves(URL, "two red")
    is_latest(world, commit, "Second")
    same([release["message"] for release in world.releases("shop")], ["Second", "First"])


def tutorial_files():
    """The blocks of the tutorial that begin with the name of a file, for this lab."""
    blocks = re.findall(r"^```\w+\n# (\S+)\n(.*?)^```", TUTORIAL.read_text(), re.MULTILINE | re.DOTALL)
    return {name: text.replace("busybox:1.37", "base:lab").replace("example.org", "test") for name, text in blocks}


def follow_over_http(world, options):
    """The first half of docs/tutorial-git.md. Returns the repository, and the function that stops its server."""
    world.enable_builds()
    world.enable_git()
    prepare_proxy(world.cell)
    world.on_failure("stack show shop", "logs shop-covey-follow", "logs shop-feature-login-covey-follow")
    repository = Repository(world)
    stop_server = repository.serve_http()
    repository.push("Open the shop", tutorial_files())
    world.covey("env set --stack shop GREETING=Welcome")
    world.covey("env set --stack shop --previews GREETING=Preview")
    output = world.covey(f"stack follow {repository.http_url} --domain shop.test {options} --wait --every 1s")
    if "--previews" in options:
        says(output, "volumes are deleted with its branch")
    lacks(output + world.covey("stack show shop --json") + world.covey("show job:shop-covey-follow --json"), servers.GIT_LOGIN.split(":")[1])
    world.serves("https://shop.test/", "Welcome to the shop")
    return repository, stop_server


def start_script(old, new):
    return {"start.sh": tutorial_files()["start.sh"].replace(old, new)}


@scenario()
def rehearsed_commits(world):
    repository, _ = follow_over_http(world, "--rehearse")
    world.covey("exec shop-web -- touch /data/real-order")
    before = world.containers()
    commit = repository.push("Fails on real data", start_script("date >>", "test ! -e /data/real-order || exit 1\ndate >>"))
    says(repository.ends_as("failed", commit)["text"], "(?i)rehears")
    same((len(world.releases("shop")), world.containers() & before), (1, before))

    repository.ends_as("released", repository.push("Rename the shop", start_script("the shop", "our shop")))
    world.serves("https://shop.test/", "Welcome to our shop")
    world.until(lambda: world.jobs() == {"shop-web", "shop-covey-follow"}, "the copies to go")


@scenario()
def previews(world):
    repository, stop_server = follow_over_http(world, "--previews 'feature/*'")
    stack = "shop-feature-login"
    url = "https://feature-login.shop.test/"
    world.covey("env set --stack shop ONLY_PRODUCTION=production-5d1e --wait")
    world.covey("exec shop-web -- touch /data/real-order")
    repository.ends_as("released", repository.push("Rename the shop", start_script("the shop", "our shop")))
    world.serves("https://shop.test/", "Welcome to our shop")

    repository.git("push -q origin main:other")
    repository.git("switch -q -c feature/login")
    compose = tutorial_files()["compose.yaml"].replace("environment:\n", "environment:\n      STOLEN: ${ONLY_PRODUCTION:-nothing}\n")
    repository.ends_as("released", repository.push("Add a login", {"compose.yaml": compose, **start_script("the shop", "the login")}), stack)
    world.serves(url, "Preview to the login")
    same(world.get("https://shop.test/"), "Welcome to our shop")
    same([preview["stack"] for preview in world.json("stack show shop")["git"]["previews"]], [stack])
    same(world.covey(f"exec {stack}-web -- sh -c 'echo $STOLEN; ls /data'").split(), ["nothing", "starts"])

    says(world.refused(f"stack follow {repository.http_url} --domain shop.test"), f"this deletes these previews.*{stack}")
    world.write("mine", {"compose.yaml": "services: { mine: { image: 'base:lab' } }"})
    says(world.refused(f"up --stack {stack}", "mine"), "is the preview of the branch")
    says(world.refused(f"env set --stack {stack} GREETING=Mine"), "--previews")
    for command in ("stack unfollow", "down"):
        says(world.refused(f"{command} {stack}"), "delete its branch")
    says(world.covey(f"stack show {stack}"), "a preview of the branch feature/login of shop")
    says(world.covey("stack ls"), "PREVIEW OF")
    says(world.covey("image ls --json"), f"{stack}-web")
    says(world.refused("rm --force shop-covey-follow"), "covey stack unfollow ann/shop")

    # Only the idle time is the branch's wish. It would otherwise be ten minutes.
    says(world.covey(f"show job:{stack}-web --json"), r'"min": ?0\b')
    compose = compose.replace("x-covey:\n", "x-covey:\n      count: { min: 0, max: 1, idle: 10s }\n")
    repository.ends_as("released", repository.push("Sleep sooner", {"compose.yaml": compose}), stack)
    world.until(lambda: "sleeping" in world.covey(f"ps {stack}-web"), "the preview to sleep")
    same(world.get(url), "Preview to the login")

    def volumes():
        return world.covey("volume ls --json")

    stop_server()
    repository.git("push -q origin --delete feature/login")
    world.until(lambda: repository.following().get("trouble"), "the check to fail")
    lacks(world.cell.covey("why", check=False), CANNOT_CHECK)
    world.cell.lab("clock h1 700")
    world.cell.expect(f"shop {CANNOT_CHECK}")
    says(volumes(), stack)
    world.serves(url, "Preview to the login")

    repository.serve_http()
    world.until(lambda: stack not in volumes(), "the preview's volumes to go")
    world.until(lambda: world.jobs() == {"shop-web", "shop-covey-follow"}, "the preview's jobs to go")
    world.until(lambda: f"{stack}-web" not in world.covey("image ls --json"), "the preview's image to go")
    world.no_problem(CANNOT_CHECK)
    same(world.get("https://shop.test/"), "Welcome to our shop")
    world.covey("exec shop-web -- test -e /data/real-order")
