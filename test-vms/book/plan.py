"""What the commands of the book need. Patterns are regular expressions for `PAGE: COMMAND`; one that matches nothing is an error."""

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
}
IMAGES = ["app:1", "app:2", "alpine:3", "web:1"]

# Commands that are not run, and why.
NOT_RUN = {
    r": (make|cargo|git|export|UPDATE=1) ": "they build and test covey",
    r"^(install|architectures)\.md|: apt |: covey (init|join) ": "they need a bare machine: `make test-deb`, `make test-arm`",
    r"^recovery\.md: covey (recover|doctor)": "each needs another failure: the scenarios `recovery`",
    r"^lab\.md: .* (up|down)\b": "the scenario's own lab does that",
    r": covey image (pull|login)": "they need a registry: agent/tests/images",
    r"^api\.md: (curl -H|covey agent|covey ui --(on-node|qr))": "they need a certificate or a key: cli/tests/it/http.rs",
    r"^domains\.md: .*acme=https": "they name servers on the internet: the scenario `domains`",
    r"^service-discovery\.md: curl": "it runs in a task: the scenario `names`",
}

# Commands that do not end by themselves. They must print something, and must not have failed at the end of their page.
RUN_ON = r": covey (dev|top|ui|ui --key|port-forward .*|.* -f)$"

# Placeholders, and answers to questions: pattern, old text, new text.
REPLACE = [
    (r": sudo ", "sudo ", ""),
    (r"^lab\.md", "target/release/covey-lab", "lab"),
    (r"^users\.md: covey login", "TOKEN", "$(covey token --role user --name ann --socket /run/covey/agent.sock)"),
    (r"^users\.md: covey quota set", "quota set", "quota set --force"),
    (r"^users\.md: .*--until", "2027", "2099"),
    (r": covey exec -t .* -- sh$", "-- sh", "-- sh -c exit"),
    (r"^batch\.md: covey stop", ".17", ".1"),
]

# Pages that have no job `web` at their start, and variables for their commands.
WITHOUT_WEB = r"^(README|quick-start|from-.*|jobs|batch|singletons|compose|configurations|images|secrets|placement|lab|recovery|domains|volumes)\.md"
VARIABLES = {"quick-start.md": {"COVEY_SOCKET": "/run/dev.sock"}}

# Shell commands that run on n1 before a command, until they succeed; with the prompt `lab` on this machine.
BEFORE = {
    r"^quick-start\.md: covey run web.toml --wait": [("", "covey nodes")],
    r"^batch\.md: covey job": [("", "covey run backup.toml && covey trigger backup --wait")],
    r"^singletons\.md: covey stop --here": [("", "covey run web.toml --set count=3 --set 'require=[\"node=n1\"]' --wait")],
    r"^volumes\.md: covey volume ls": [("", "covey run db.toml --set 'require=[\"node=n2\"]' --wait")],
    r"^volumes\.md: covey volume rm db/0/data": [("", "covey stop db/0")],
    r"^volumes\.md: covey stop db/0": [("", "covey restart db/0 && covey run db.toml --set 'require=[\"node=n2\"]' --wait")],
    r"^configurations\.md: covey render web.star": [("", "covey label n1 zone=a")],
    r"^users\.md: covey grant robot": [("me", "covey login --node n1 --token $(covey token --role user --name robot --socket /run/covey/agent.sock) --context robot")],
    r"^replace-machine\.md: covey whatif": [("lab", "lab add n4")],
    r"^replace-machine\.md: covey nodes": [
        ("", "test $(covey nodes --json | jq '[.items[] | select(.voter and .state == \"alive\")] | length') = 3"),
        ("lab", "lab crash n2"),
    ],
}

# The same after a page, so that the next one finds the cell as it was.
AFTER = {
    "images.md": [f"covey image load app.tar --name {image}" for image in IMAGES],
    "users.md": ["covey quota rm shop production", "covey quota rm ann production || true"],
    "nodes.md": ["covey undrain n2", "covey cell set host-network=all lost-after=1s"],
    "recovery.md": ["covey cell set recover-after=never"],
}

# This page removes nodes.
LAST = "replace-machine.md"
