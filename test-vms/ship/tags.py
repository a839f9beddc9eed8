"""Stacks that follow the tags of their images (docs/following.md)."""

from ship.world import REGISTRY, Repository, check, same, says, scenario

SERVICE = """  {name}:
    image: {registry}/{name}:1
    pull_policy: every_1s
    init: true
    command: sh /start
    ports: ["{port}:80"]
    healthcheck: {{ test: wget -qO- 127.0.0.1, interval: 1s }}
"""
COMPOSE = f"""services:
{SERVICE.format(name="web", registry=REGISTRY, port=8080)}    x-covey: {{ update: {{ watch: 2s }} }}
{SERVICE.format(name="db", registry=REGISTRY, port=8081)}    volumes: ["data:/data"]
    x-covey: {{ update: {{ watch: 2s }}, backup: {{ schedule: "@yearly" }} }}
volumes:
  data:
"""
WEB = "http://shop:8080/"
DB = "http://shop:8081/"


def move(world, name, text):
    script = f"mkdir -p /data; echo {text} > /data/index.html; exec httpd -f -h /data\n"
    world.publish(name, {"start": script.encode()})


def deploy(world):
    """Returns the function that stops the registry."""
    world.on_failure("stack show shop", "stack history shop")
    stop_registry = world.start_registry()
    world.write(".", {"password": "correct horse"})
    world.cell.sh("mkdir store && covey volume store $PWD/store --password-file password")
    move(world, "web", "one")
    move(world, "db", "one")
    world.write("shop", {"compose.yaml": COMPOSE})
    world.covey("up --wait", "shop")
    world.serves(WEB, "one")
    return stop_registry


def after_checks(world, count=4):
    def checked():
        return min(tag["checked"] or "" for tag in world.json("stack show shop")["tags"])

    for _ in range(count):
        before = checked()
        world.until(lambda: checked() > before, "another check")


def latest_is(world, number, state):
    world.until(lambda: [(it["release"], it["state"]) for it in world.releases("shop")][0] == (number, state), f"release {number} to be {state}")


@scenario(hosts=3)
def moved_tag(world):
    stop_registry = deploy(world)
    after_checks(world)
    latest_is(world, 1, "done")
    move(world, "web", "two")
    world.serves(WEB, "two")
    latest_is(world, 2, "done")

    world.publish("web", {"start": b"exit 1\n"})
    latest_is(world, 3, "rolled_back")
    after_checks(world)
    same((len(world.releases("shop")), world.get(WEB)), (3, "two"))

    before = world.containers()
    stop_registry()
    move(world, "web", "three")
    world.cell.expect(r"cannot follow the tag \S+/web:1")
    check(all(tag["trouble"] for tag in world.json("stack show shop")["tags"]), "`stack show` to tell the trouble")
    same((len(world.releases("shop")), world.containers()), (3, before))
    world.start_registry()
    world.serves(WEB, "three")
    world.no_problem("cannot follow the tag")


@scenario(hosts=3)
def backup_before_moved_tag(world):
    deploy(world)
    world.cell.sh("mv store away && touch store")
    move(world, "db", "two")
    world.cell.expect(r"cannot follow the tag \S+/db:1.*backup")
    same((len(world.releases("shop")), world.get(DB)), (1, "one"))

    world.cell.sh("rm store && mv away store")
    world.serves(DB, "two")
    latest_is(world, 2, "done")
    world.no_problem("cannot follow the tag")
    # The new image overwrites this file, so the backup came first.
    restic = "restic --no-cache --no-lock --repo $(dirname $(find store/volumes -name config)) --password-file password"
    says(world.sh(f"{restic} restore latest --target restored > /dev/null && find restored -name index.html -exec cat {{}} +"), "^one$")


@scenario()
def tag_of_a_followed_stack(world):
    world.on_failure("stack show shop", "logs shop-covey-follow")
    world.enable_git()
    world.start_registry()
    move(world, "web", "one")
    repository = Repository(world)
    repository.serve_http()
    repository.push("Open the shop", {"compose.yaml": "services:\n" + SERVICE.format(name="web", registry=REGISTRY, port=8080)})
    follow = f"stack follow {repository.http_url} --grant ports:8080 --every 1s --wait"
    world.covey(follow)
    # This replaces the follower, with whose rights the tag is checked.
    world.covey(follow)
    move(world, "web", "two")
    latest_is(world, 2, "done")
    world.serves(WEB, "two")
