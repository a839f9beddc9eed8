"""What the commands of the book need. The needs of `docs/NAME.md` are in `plans/NAME.toml`, whose keys are the fields of `Plan`."""

import tomllib
from dataclasses import dataclass, field
from pathlib import Path

PLANS = Path(__file__).resolve().parent / "plans"

# The files in the directory of each page, beside its own. The image of the name app:1 is busybox.
WEB = """name = "web"
count = 2
[task]
image = "app:1"
command = ["sh", "-c", "trap exit TERM; echo up; httpd -f -p ${PORT_http} & wait"]
cpu = "50m"
memory = "16MiB"
ports = ["http"]
health = { tcp = "http" }
"""
BATCH = 'name = "{}"\nkind = "batch"\n{}\n[task]\nimage = "app:1"\ncommand = ["echo", "done"]\n'
FILES = {
    "web.toml": WEB,
    "db.toml": WEB.replace('"web"', '"db"').replace("count = 2", "") + 'volumes = [{ name = "data", path = "/data" }]\n',
    "etl.toml": BATCH.format("etl", ""),
    "backup.toml": BATCH.format("backup", 'schedule = "@yearly"'),
    "compose.yaml": "name: shop\nservices:\n  web: { image: 'hello:1', command: [--listen, ':80'], ports: ['8080:80'] }\n",
    "nodes.csv": "name,cpu_milli,memory_mib\na,4000,4096\nb,4000,4096\n",
    "tasks.csv": "name,cpu_milli,memory_mib,band,priority\nt,1000,1024,batch,150\n",
    "password.txt": "secret",
    "password": "secret",
    "app.conf": "",
    "conf.d/site.conf": "",
    "registry.yml": "version: 0.1\nstorage: { filesystem: { rootdirectory: registry/ } }\nhttp: { addr: ':5000' }\n",
    "private.yml": """version: 0.1
storage: { inmemory: {} }
http: { addr: ':443', tls: { certificate: chain.pem, key: key.pem } }
auth: { htpasswd: { realm: book, path: htpasswd } }
""",
    # The password is that of the file `password`.
    "htpasswd": "ci:$2b$04$coveycoveycoveycoveycedAI2TXOZDSWks00hxwRIPC7t.ztRTIm\n",
}
# For registry.example.org, the API on n2, and as the root of an ACME server.
CERTIFICATE = """openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out chain.pem -subj /CN=book \\
-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:registry.example.org,IP:10.77.0.2 && cp chain.pem root.pem"""
IMAGES = ["app:1", "app:2", "alpine:3", "web:1"]

# Commands that build and test covey are never run.
BUILD_COMMAND = r"(make|cargo|git|export|UPDATE=1) "
# Commands that do not end by themselves. They must print something, and must not have failed at the end of their page.
ENDLESS_COMMAND = r"covey ((node )?agent .*|dev|top|ui|ui --key|(task )?port-forward .*|.* -f)$"


@dataclass
class Rule:
    """Special treatment for the commands that contain the regular expression `match`. A rule that matches nothing is an error."""

    match: str
    # If set, the command is not run, for this reason.
    skip: str = ""
    # The node that runs the command, if the book names none and it is not n1.
    on: str = ""
    # Commands that run first. Each may have a prompt, such as `n2$ `. `lab …` runs covey-lab on this machine.
    before: list[str] = field(default_factory=list)
    # Placeholders, and their values.
    replace: dict[str, str] = field(default_factory=dict)
    # The exit code, for a command that shows a failure.
    exit_code: int = 0
    # A regular expression that the output must contain.
    prints: str = ""


@dataclass
class Plan:
    # If set, the page gets a lab of its own with this many hosts, and with these further options of `covey-lab up`.
    hosts: int = 0
    lab_options: list[str] = field(default_factory=list)
    # Whether those hosts are bare: they have no agent, and their own /etc, /usr and /var.
    bare: bool = False
    # Whether the job `web` runs at the start of the page.
    web: bool = False
    variables: dict[str, str] = field(default_factory=dict)
    # Commands that run after the page: to check its result, or so that the next page finds the shared cell as it was.
    after: list[str] = field(default_factory=list)
    rule: list[Rule] = field(default_factory=list)


def of(page):
    file = PLANS / f"{page.stem}.toml"
    keys = tomllib.loads(file.read_text()) if file.exists() else {}
    return Plan(**keys | {"rule": [Rule(**rule) for rule in keys.get("rule", [])]})
