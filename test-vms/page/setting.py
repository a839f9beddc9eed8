"""The lab in which a team lives its week. `setting.py [NAME]` creates it, deploys examples/notes, and keeps it until it is interrupted.
With `--empty` after the name, it deploys nothing.

Needs root, $COVEY, `test-vms/scripts/needs ship`, and the Debian and the Caddy that the test in tests/scenarios/page.rs downloads."""

import base64
import hashlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

TEST_VMS = Path(__file__).resolve().parents[1]
sys.dont_write_bytecode = True
sys.path += [str(TEST_VMS / "advice"), str(TEST_VMS)]
os.environ.setdefault("TIMEOUT_S", "300")

from catalogue import Entry
from cell import Cell, Failure
from harness import COVEY, COVEY_LAB, Lab, launch_chromium
from kinds.traffic import prepare_proxy
from run import on_stop_signals, stop
from ship import servers
from ship.builds import NOTES, load_bases_of_notes
from ship.world import ADDRESS, OUTSIDE, Repository, World

PUBLIC_ADDRESS = "10.77.0.1"
SPARE_HOST = "h4"
PAGE_DOMAIN = "covey.test"
COMPOSE = (NOTES / "compose.yaml").read_text()
VARIABLES = {"DB_PASSWORD": "db-password", "SECRET_KEY": "secret-key"}
# The published port of examples/notes.
NOTES_URL = f"http://{PUBLIC_ADDRESS}:8000/"
# The repository has examples/notes again, with an image that the cell must build, and a domain in place of the published port.
GIT_URL = f"http://{servers.GIT_LOGIN}@{ADDRESS}:{servers.GIT_PORT}/shop.git"
SHOP_DOMAIN = "shop.test"
SHOP_CHANGES = {
    "name: notes": "name: shop",
    "image: notes:1": "image: shop:1",
    'ports:\n      - "8000:8000"': f'expose: ["8000"]\n    x-covey: {{ domain: {SHOP_DOMAIN} }}',
}


class Setting:
    """A running lab. `Setting(NAME)` attaches to one that another process keeps; `created(NAME)` makes a new one.

    h1 to h3 form a cell with a backup store, and with the images for examples/notes, builds, git and the proxy. h1 is public,
    and h4 is bare. h9 is outside the cell: it runs the browser and serves the repository. The only user is the admin ann."""

    def __init__(self, name):
        self.lab = Lab(name)
        directory = Path(tempfile.gettempdir(), f"covey-page-{name}")
        # `cell.covey("ps")` runs as root on h1.
        self.cell = Cell(name, Path(COVEY).resolve(), Path(COVEY_LAB).resolve(), directory)

    @contextmanager
    def chromium(self):
        """The browser. It finds all names that end in .test at the proxy, and trusts the cell's certificates.

        The cell creates its authority with its first domain, so call `first_link` or `deploy_notes` before.
        This moves the process into the network of h9, so call `lab.ui` afterwards."""
        self.lab.enter_network(OUTSIDE)
        names = ["MAP *.test " + PUBLIC_ADDRESS, "EXCLUDE 10.77.0.*"]
        with launch_chromium(names, [f"--ignore-certificate-errors-spki-list={self.authority_pin()}"]) as browser:
            yield browser

    def authority_pin(self):
        """The hash of the public key that signs the cell's certificates for sites."""
        certificate = self.lab.control("exec", "h1", "--", "covey", "cell", "ca")
        key = subprocess.run(["openssl", "x509", "-pubkey", "-noout"], input=certificate, capture_output=True, text=True, check=True)
        der = base64.b64decode("".join(key.stdout.splitlines()[1:-1]))
        return base64.b64encode(hashlib.sha256(der).digest()).decode()

    def first_link(self):
        """Serves the page on its domain, and returns a link that signs ann in."""
        self.cell.covey(f"ui --domain {PAGE_DOMAIN}")
        return self.cell.json("user add ann --admin")["link"]

    def join(self, command):
        """Runs a `covey join` command on the bare host."""
        return self.cell.sh(command, SPARE_HOST)

    def run_outside(self, command):
        """Runs a command on the host that is not in the cell, and returns its output, also if it fails."""
        return self.cell.sh(command, OUTSIDE, check=False)

    @contextmanager
    def browser_cut_off(self):
        """Takes the network of the browser's host down for a while."""
        self.cell.sh("ip link set eth0 down", OUTSIDE)
        try:
            yield
        finally:
            self.cell.sh("ip link set eth0 up", OUTSIDE)

    def deploy_notes(self):
        """Deploys the stack root/notes from the command line, also at https://notes.test. Writes a note, and backs it up."""
        self.cell.write("notes/compose.yaml", COMPOSE)
        self.cell.write("notes/compose.override.yaml", "services:\n  web:\n    x-covey: { domain: notes.test }\n")
        self.cell.write("notes/.env", "".join(f"{name}={value}\n" for name, value in VARIABLES.items()))
        self.cell.sh("cd notes && covey up --wait", timeout=900)
        self.cell.sh(f"curl -fsS --retry 10 --retry-all-errors -d 'text=the first note' {NOTES_URL}")
        self.cell.covey("volume backup notes-db/0")


def load_images(world):
    world.enable_builds()
    world.enable_git()
    load_bases_of_notes(world)
    # A pasted Compose file comes without its build context, so covey uses this image.
    archive = world.cell.directory / "image.tar"
    subprocess.run([sys.executable, "-B", TEST_VMS / "apps/images.py", "notes", archive], check=True)
    world.cell.covey(f"image load {archive}")


def set_backup_store(cell):
    store = cell.directory / "backups"
    store.mkdir()
    cell.covey(f"volume store {store} --password-file {cell.write('backup-password', 'only for tests')}")


def serve_repository(world):
    repository = Repository(world)
    shutil.copytree(NOTES / "app", world.cell.directory / "shop/app")
    compose = COMPOSE
    for old, new in SHOP_CHANGES.items():
        if old not in compose:
            raise Failure(f"examples/notes/compose.yaml no longer has `{old}`: update SHOP_CHANGES")
        compose = compose.replace(old, new)
    repository.push("Open the shop", {"compose.yaml": compose})
    repository.serve_http()
    return repository


@contextmanager
def created(name):
    """Yields a new `Setting`, and removes its lab afterwards. Its `repository` can push further commits."""
    setting = Setting(name)
    cell = setting.cell
    if cell.directory.exists():
        raise Failure(f"the lab {name} exists: end its process, or run `covey-lab --name {name} down; rm -r {cell.directory}`")
    cell.directory.mkdir()
    try:
        # The disks are sparse, and have room for a build cache.
        cell.up(Entry("", "", "", hosts=3, lab_options=["--disk", "64GiB"]))
        cell.lab("add", SPARE_HOST, "--bare")
        world = World(cell)
        load_images(world)
        prepare_proxy(cell)
        set_backup_store(cell)
        setting.repository = serve_repository(world)
        yield setting
    finally:
        cell.down()
        shutil.rmtree(cell.directory)


def main(name="page", *options):
    on_stop_signals(stop)
    with created(name) as setting:
        if "--empty" not in options:
            setting.deploy_notes()
        print(f"""The lab {name} is ready. Ctrl-C or `kill {os.getpid()}` removes it.

A command:  {COVEY_LAB} --name {name} exec h1 -- covey ps
A script, with PYTHONPATH={Path(__file__).resolve().parent} and COVEY={COVEY}:

    from setting import Setting
    setting = Setting("{name}")
    with setting.chromium() as browser, setting.lab.ui("h1") as link:
        browser.new_page().goto(link)

Its browser also reaches https://notes.test and {NOTES_URL}. A stack can follow {GIT_URL}.""", flush=True)
        signal.pause()


if __name__ == "__main__":
    main(*sys.argv[1:])
