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

# Commands that are not run, and why.
NOT_RUN = {
    r"^tutorial\.md: ": "test-vms/apps/run.py runs them, with real images",
    r": (make|cargo|git|export|UPDATE=1) ": "they build and test covey",
    r"^lab\.md: .* (up|down)\b": "the scenario's own lab does that",
}

# Pages with a lab of their own: the number of hosts, and whether they are bare. A bare host has no agent, and its own /etc, /usr and /var.
OWN_LAB = {
    "README.md": (1, True),
    "images.md": (1, True),
    "install.md": (2, True),
    "between-machines.md": (2, True),
    "api.md": (2, True),
    "recovery.md": (3, False),
    "rotation.md": (1, False),
    "workers.md": (3, False),
}

# The node of a command, if the book names none and it is not n1.
PROMPTS = {
    r"^api\.md: covey (agent|ui --on-node|ui --qr)": "n2",
    r"^recovery\.md: covey (?!recover --new-authority|cell set)": "n3",
    r"^recovery\.md: covey (recover --new-authority|cell set)": "n4",
}

# Commands that do not end by themselves. They must print something, and must not have failed at the end of their page.
RUN_ON = r": covey (agent .*|dev|top|ui|ui --key|(task )?port-forward .*|.* -f)$"

# Placeholders, and answers to questions: pattern, old text, new text.
REPLACE = [
    (r": sudo ", "sudo ", ""),
    (r"^backups\.md: .*/mnt/backups", "/mnt/backups", "$PWD/store"),
    (r"^lab\.md", "target/release/covey-lab", "lab"),
    (r"^users\.md: covey login", "TOKEN", "$(covey token --role user --name ann --socket /run/covey/agent.sock)"),
    (r"^users\.md: covey quota set", "quota set", "quota set --force"),
    (r"^users\.md: .*--until", "2027", "2099"),
    (r": covey exec -t .* -- sh$", "-- sh", "-- sh -c exit"),
    (r"^batch\.md: covey stop", ".17", ".1"),
    # `make test-deb` installs the package.
    (r": apt install \./covey\.deb && ", "apt install ./covey.deb && ", ""),
    (r"^between-machines\.md: covey join", "TOKEN", "$(cat token)"),
    (r"^(api|metrics|networking|service-discovery)\.md: .*curl ", "curl ", "curl --fail "),
    (r"^service-discovery\.md: curl", "curl ", "covey run curl:1 -- curl "),
    (r"^api\.md: covey ui --key$", "--key", "--key --json > >(tee ui.json)"),
    (r"^api\.md: curl -H", "$KEY", "$(jq -r .key ui.json)"),
    (r"^api\.md: curl -H", "http://127.0.0.1:PORT", "$(jq -r .url ui.json)"),
    (r"^api\.md: covey agent", "…", "--data /var/lib/covey"),
    (r"^recovery\.md: covey recover($| --)", "recover", "recover --yes"),
    (r"^rotation\.md: covey cell rotate$", "rotate", "rotate --grace 1s"),
    (r"^rotation\.md: covey recover trust", "TOKEN", "$(covey token)"),
    # Its exit code is 1 while changes are held.
    (r"^recovery\.md: covey doctor", "doctor", "doctor | grep 'root/late was created'"),
]

# Pages that have no job `web` at their start, and variables for their commands.
WITHOUT_WEB = r"^(quick-start|from-.*|jobs|batch|singletons|identity|compose|configurations|secrets|placement|lab|domains|volumes|moving-volumes|full-disk|backups|metrics|alerts|workers)\.md"
VARIABLES = {"quick-start.md": {"COVEY_SOCKET": "/run/dev.sock"}}

# Shell commands that run on n1 before a command, until they succeed; with the prompt `lab` on this machine.
BEFORE = {
    r"^quick-start\.md: covey run web.toml --wait": [("", "covey nodes")],
    r"^upgrades\.md: covey upgrade ./covey --dry-run": [("", "ln -sf $(command -v covey) covey")],
    r"^batch\.md: covey job": [("", "covey run backup.toml && covey trigger backup --wait")],
    r"^sql\.md: covey export trace": [("", "covey sql --json 'select 1 from usage limit 1' | jq -e '.items[0]'")],
    r"^sql\.md: covey export cell": [("", "covey export cell --at 15s -o then --json | jq -e '.tasks > 0'")],
    r"^singletons\.md: covey stop --here": [("", "covey run web.toml --set count=3 --set 'require=[\"node=n1\"]' --wait")],
    r"^volumes\.md: covey volume ls": [("", "covey run db.toml --set 'require=[\"node=n2\"]' --wait")],
    r"^volumes\.md: covey stop db/0": [
        ("", "covey stop db/0 && covey volume start-empty db/0 && covey restart db/0"),
        ("", "covey run db.toml --set 'require=[\"node=n1\"]' --wait && covey volume ls | grep '^db/0'"),
    ],
    r"^volumes\.md: covey restart db/0": [("", "covey volume rm db-old-2/0 --yes")],
    r"^backups\.md: covey run db": [("", "covey volume rm db/0 --yes || true")],
    r"^backups\.md: covey volume store set": [("", "mkdir -p store && echo correct horse > password")],
    r"^backups\.md: covey volume restore db/0 --on": [("", "covey stop db && (covey volume rm db/0 --yes || covey volume ls | grep 'no volumes')")],
    r"^configurations\.md: covey render web.star": [("", "covey label n1 zone=a")],
    r"^users\.md: covey grant robot": [("me", "covey login --node n1 --token $(covey token --role user --name robot --socket /run/covey/agent.sock) --context robot")],
    r"^tenants\.md: covey quota bounds": [("me", "covey login --node n1 --token $(covey token --role user --name ann --socket /run/covey/agent.sock) --context tenant")],
    r"^images\.md: covey image pull": [
        ("", "for name in registry private; do setsid -f docker-registry serve $name.yml > $name.log 2>&1; done"),
        ("", "echo 127.0.0.1 localhost registry.example.org > /etc/hosts && mkdir -p /etc/covey"),
        ("", """echo "registry = { ca = ['$PWD/root.pem'], mirror = { 'docker.io' = ['http://127.0.0.1:5000'] } }" > /etc/covey/agent.toml"""),
        ("", "curl --fail http://127.0.0.1:5000/v2/ && covey init"),
    ],
    r"^service-discovery\.md: curl": [("", "covey image load curl.tar")],
    r"^install\.md: covey agent .* --cell": [("", "covey package remove && rm -rf /var/lib/covey/* /etc/covey")],
    r"^install\.md: covey agent .* --join": [("n2", "echo 10.77.0.1 n1 > /etc/hosts")],
    r"^between-machines\.md: covey init": [(f"n{number}", f"ip address replace 10.8.0.{number}/24 dev eth0") for number in (1, 2)],
    r"^between-machines\.md: covey join": [("", "covey token > token")],
    r"^api\.md: sudo curl": [("", "covey init")],
    # n3 misses a job and a label. n4 stays cut off: it never votes, and so has no key of the authority.
    r"^recovery\.md: covey recover$": [
        ("lab", "lab add n4"),
        ("", "covey doctor --json | jq -e '[.nodes[] | select(.applied > 0 and .behind == 0)] | length == 4'"),
        ("lab", "lab cut n4 n1,n2,n3 && lab cut n3 n1,n2"),
        ("", "covey run web.toml --set name=late --set task.image=hello:1 && covey label n2 zone=a"),
        ("lab", "lab crash n1 && lab crash n2 && lab heal && lab cut n4 n1,n2,n3"),
    ],
    r"^recovery\.md: covey doctor": [("lab", "lab boot n1")],
    r"^recovery\.md: covey recover --off": [("lab", "lab crash n1")],
    r"^recovery\.md: covey recover --new-authority": [("lab", "lab crash n3")],
    r"^replace-machine\.md: covey whatif": [("lab", "lab add n4")],
    r"^replace-machine\.md: covey nodes": [
        ("", "test $(covey cell --json | jq .tolerance.now) = 1"),
        ("lab", "lab crash n2"),
    ],
}

# The same after a page: to check its result, or so that the next one finds the cell as it was.
AFTER = {
    "install.md": ["test $(covey nodes --json | jq '[.items[] | select(.state == \"alive\")] | length') = 2"],
    "backups.md": ["restic --no-cache -r store/cell -p password dump latest --tag covey /cell/snapshot.json > cell.json && covey snapshot show cell.json", "covey snapshot schedule never && covey volume store rm"],
    "moving-volumes.md": ["covey stop notes"],
    "users.md": ["covey quota rm shop production", "covey quota rm ann production || true"],
    "metrics.md": ["covey secret rm metrics-token"],
    "nodes.md": ["covey undrain n2", "covey cell set lost-after=1s"],
}

# This page removes nodes.
LAST = "replace-machine.md"
