"""Builds images that start like the official ones, by installing Debian's packages in the minimal Debian at $DEBIAN_ROOT.

`images/NAME.sh` is the entry point of the recipe NAME, if it has one. `images.py NAME FILE` saves the image of a recipe.
"""

import fcntl
import hashlib
import io
import json
import os
import shlex
import subprocess
import sys
import tarfile
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

HERE = Path(__file__).resolve().parent
EXAMPLES = HERE.parents[1] / "examples"
DEBIAN = Path(os.environ["DEBIAN_ROOT"])
CACHE = DEBIAN.with_name("apps-1")
PATH = "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/usr/lib/postgresql/15/bin"
# Every host receives and unpacks the layers, so they omit large files that no test uses.
OMITTED = [
    "./dev/*",
    "./usr/share/doc",
    "./usr/share/locale",
    "./usr/share/man",
    "./var/cache/apt",
    "./var/lib/apt",
    "*/bitcode",
    "*/libLLVM*",
    "*/libz3*",
    "*/llvmjit*",
    "*/promtool",
]


@dataclass
class Recipe:
    """The contents of a Dockerfile."""

    tag: str
    packages: str
    config: dict
    # Shell commands that run after the installation.
    setup: str = ""
    # Maps a path in the image to its source.
    copy: dict = field(default_factory=dict)


def quoted_example(path):
    """The text of an example's file as a shell word. As a part of `setup`, it rebuilds the cached layer when it changes."""
    return shlex.quote((EXAMPLES / path).read_text())


RECIPES = {
    "postgres": Recipe(
        tag="postgres:15",
        packages="postgresql-15 gosu",
        setup="""
            pg_dropcluster 15 main
            install -d -o postgres -g postgres -m 1777 /var/lib/postgresql/data
            mkdir /docker-entrypoint-initdb.d
        """,
        config={
            "Cmd": ["postgres"],
            "Env": [PATH, "PGDATA=/var/lib/postgresql/data", "LANG=C.UTF-8"],
            "ExposedPorts": {"5432/tcp": {}},
            "Volumes": {"/var/lib/postgresql/data": {}},
            "StopSignal": "SIGINT",
        },
    ),
    "redis": Recipe(
        tag="redis:7",
        packages="redis-server gosu",
        setup="install -d -o redis -g redis /data",
        config={"Cmd": ["redis-server"], "WorkingDir": "/data", "ExposedPorts": {"6379/tcp": {}}, "Volumes": {"/data": {}}},
    ),
    "notes": Recipe(
        tag="notes:1",
        packages="python3-django gunicorn celery python3-psycopg2 python3-redis python3-django-redis python-is-python3",
        copy={"app": EXAMPLES / "notes/app"},
        config={
            "Cmd": ["gunicorn", "--bind", ":8000", "--access-logfile", "-", "notes.wsgi"],
            "Env": [PATH, "DJANGO_SETTINGS_MODULE=notes.settings", "PYTHONUNBUFFERED=1"],
            "WorkingDir": "/app",
            "User": "nobody",
        },
    ),
    "etcd": Recipe(tag="etcd:3", packages="etcd-server etcd-client", config={"Cmd": ["etcd"]}),
    "dask": Recipe(
        tag="dask:1",
        packages="python3-pip",
        setup=f"""
            printf %s {quoted_example("dask/requirements.txt")} > /requirements.txt
            pip install --quiet --no-cache-dir --break-system-packages --requirement /requirements.txt
        """,
        config={"User": "nobody"},
    ),
    "mpi": Recipe(
        tag="mpi:1",
        packages="openmpi-bin netcat-openbsd gcc libc6-dev libopenmpi-dev",
        setup=f"""
            printf %s {quoted_example("mpi/pi.c")} > /pi.c
            mpicc -O2 -o /usr/local/bin/pi /pi.c -lm
            apt-get autopurge -qq -o APT::AutoRemove::RecommendsImportant=0 -o APT::AutoRemove::SuggestsImportant=0 gcc libc6-dev libopenmpi-dev > /dev/null
        """,
        config={"User": "nobody"},
    ),
    "mariadb": Recipe(
        tag="mariadb:10.11",
        packages="mariadb-server gosu",
        setup="""
            rm -r /var/lib/mysql
            install -d -o mysql -g mysql /var/lib/mysql /run/mysqld
            sed -i 's/^bind-address.*/skip-name-resolve/' /etc/mysql/mariadb.conf.d/50-server.cnf
            mkdir /docker-entrypoint-initdb.d
        """,
        copy={"usr/local/bin/healthcheck.sh": HERE / "images/mariadb-healthcheck.sh"},
        config={"Cmd": ["mariadbd"], "ExposedPorts": {"3306/tcp": {}}, "Volumes": {"/var/lib/mysql": {}}},
    ),
    "rabbitmq": Recipe(
        tag="rabbitmq:3",
        packages="rabbitmq-server gosu",
        # The official image has no cookie, so the first Erlang program to start creates it in HOME.
        setup=r"""
            rm -r /var/lib/rabbitmq
            install -d -o rabbitmq -g rabbitmq -m 1777 /var/lib/rabbitmq
            printf '%s\n' 'loopback_users.guest = false' 'log.console = true' > /etc/rabbitmq/rabbitmq.conf
        """,
        config={
            "Cmd": ["rabbitmq-server"],
            # Debian's wrappers in /usr/sbin switch to the user rabbitmq. In the official image, a health check stays root.
            "Env": ["PATH=/usr/lib/rabbitmq/bin:/usr/local/bin:/usr/sbin:/usr/bin", "HOME=/var/lib/rabbitmq", "LANG=C.UTF-8"],
            "ExposedPorts": {"4369/tcp": {}, "5672/tcp": {}, "25672/tcp": {}},
            "Volumes": {"/var/lib/rabbitmq": {}},
        },
    ),
    "wordpress": Recipe(
        tag="wordpress:6-fpm",
        packages="php-fpm php-mysql libjs-cropper libjs-underscore php-getid3 ca-certificates",
        # WordPress is only unpacked, because its package depends on a web server.
        setup=r"""
            cd /tmp
            apt-get download wordpress wordpress-theme-twentytwentythree
            for package in *.deb; do dpkg -x $package /; rm $package; done
            cp -rL /usr/share/wordpress /usr/src/wordpress
            rm -r /usr/share/wordpress /usr/src/wordpress/wp-config.php
            install -d -o www-data -g www-data /var/www/html /run/php
            ln -s /usr/sbin/php-fpm8.2 /usr/local/bin/php-fpm
            printf '%s\n' '[global]' daemonize=no error_log=/proc/self/fd/2 \
                '[www]' listen=9000 clear_env=no catch_workers_output=yes access.log=/proc/self/fd/2 > /etc/php/8.2/fpm/pool.d/zz.conf
        """,
        config={
            "Cmd": ["php-fpm"],
            "WorkingDir": "/var/www/html",
            "ExposedPorts": {"9000/tcp": {}},
            "Volumes": {"/var/www/html": {}},
            "StopSignal": "SIGQUIT",
        },
    ),
    "nginx": Recipe(
        tag="nginx:1",
        packages="nginx curl",
        setup="""
            rm /etc/nginx/sites-enabled/default
            ln -sf /dev/stdout /var/log/nginx/access.log
            ln -sf /dev/stderr /var/log/nginx/error.log
        """,
        copy={"etc/nginx/conf.d/default.conf": HERE / "images/nginx.conf"},
        config={"Cmd": ["nginx", "-g", "daemon off;"], "ExposedPorts": {"80/tcp": {}}, "StopSignal": "SIGQUIT"},
    ),
    "prometheus": Recipe(
        tag="prom/prometheus:latest",
        packages="prometheus",
        setup="install -d -o nobody -g nogroup /prometheus",
        config={"Entrypoint": ["prometheus"], "User": "nobody", "ExposedPorts": {"9090/tcp": {}}, "Volumes": {"/prometheus": {}}},
    ),
    "alertmanager": Recipe(
        tag="prom/alertmanager:latest",
        packages="prometheus-alertmanager",
        setup="install -d -o nobody -g nogroup /alertmanager",
        config={
            "Entrypoint": ["prometheus-alertmanager"],
            "Cmd": ["--config.file=/etc/alertmanager/alertmanager.yml", "--storage.path=/alertmanager"],
            "User": "nobody",
            "ExposedPorts": {"9093/tcp": {}},
            "Volumes": {"/alertmanager": {}},
        },
    ),
    "node-exporter": Recipe(
        tag="prom/node-exporter:latest",
        packages="prometheus-node-exporter",
        config={"Entrypoint": ["prometheus-node-exporter"], "User": "nobody", "ExposedPorts": {"9100/tcp": {}}},
    ),
}

# Runs the script $2 in an overlay of the root $1. The changes end up in `upper`. The layer `host` lends this machine's network settings to apt and pip.
IN_OVERLAY = r"""
mkdir -p upper work root host/etc/apt/apt.conf.d host/usr/sbin
cp -L /etc/hosts /etc/resolv.conf host/etc
cp -L /etc/ssl/certs/ca-certificates.crt host/etc/host-ca.crt
apt-config dump Acquire::http > host/etc/apt/apt.conf.d/proxy
printf '#!/bin/sh\nexit 101\n' > host/usr/sbin/policy-rc.d
chmod +x host/usr/sbin/policy-rc.d
mount -t overlay -o "lowerdir=host:$1,upperdir=upper,workdir=work" overlay root
mount -t proc proc root/proc
export PIP_CERT=/etc/host-ca.crt REQUESTS_CA_BUNDLE=/etc/host-ca.crt
DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8 TMPDIR=/tmp chroot root sh -ec "$2"
find upper -type c -delete
"""


def layer(name, script=None):
    """Returns the cached archive of the files that `script` adds to Debian. Without a script, returns Debian itself."""
    key = hashlib.sha256(repr([script, OMITTED]).encode()).hexdigest()[:12]
    archive = CACHE / f"{name}-{key}.tar"
    CACHE.mkdir(exist_ok=True)
    with open(CACHE / f"{name}.lock", "w") as lock, tempfile.TemporaryDirectory(dir=CACHE) as scratch:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if archive.exists():
            return archive
        if script:
            isolated = ["unshare", "--mount", "--pid", "--ipc", "--kill-child"]
            subprocess.run([*isolated, "sh", "-ec", IN_OVERLAY, "sh", DEBIAN, script], cwd=scratch, stdin=subprocess.DEVNULL, check=True)
        excludes = [f"--exclude={pattern}" for pattern in OMITTED]
        root = "upper" if script else DEBIAN
        subprocess.run(["tar", "--numeric-owner", *excludes, "-cf", "layer.tar", "-C", root, "."], cwd=scratch, check=True)
        Path(scratch, "layer.tar").rename(archive)
    return archive


def package_layer(name):
    recipe = RECIPES[name]
    install = "apt-get install -qq --no-install-recommends -o Dpkg::Use-Pty=0 -o Dpkg::Options::=--force-unsafe-io"
    return layer(name, f"apt-get update -qq -o Acquire::Languages=none\n{install} {recipe.packages} > /dev/null\n{recipe.setup}")


def digest(path):
    with open(path, "rb") as file:
        return "sha256:" + hashlib.file_digest(file, "sha256").hexdigest()


def add_json(archive, name, document):
    content = json.dumps(document).encode()
    member = tarfile.TarInfo(name)
    member.size = len(content)
    archive.addfile(member, io.BytesIO(content))


def readable_by_all(member):
    """Makes a copied file independent of the owner and the umask of the checkout."""
    member.uid = 0
    member.gid = 0
    member.mode = 0o755
    return member


def save(name, target):
    """Writes the image of a recipe to `target`, in the format of `docker save`."""
    recipe = RECIPES[name]
    config = {"Env": [PATH]} | recipe.config
    files = dict(recipe.copy)
    entry_point = HERE / "images" / f"{name}.sh"
    if entry_point.exists():
        files["usr/local/bin/docker-entrypoint.sh"] = entry_point
        config["Entrypoint"] = ["docker-entrypoint.sh"]

    with tempfile.NamedTemporaryFile() as copied, tarfile.open(target, "w") as image:
        with tarfile.open(copied.name, "w") as archive:
            for path, source in files.items():
                archive.add(source, path, filter=readable_by_all)
        layers = [layer("debian"), package_layer(name), Path(copied.name)]
        for path in layers:
            image.add(path, path.name)
        rootfs = {"type": "layers", "diff_ids": [digest(path) for path in layers]}
        architecture = {"aarch64": "arm64"}.get(os.uname().machine, "amd64")
        add_json(image, "config.json", {"architecture": architecture, "os": "linux", "config": config, "rootfs": rootfs})
        add_json(image, "manifest.json", [{"Config": "config.json", "RepoTags": [recipe.tag], "Layers": [path.name for path in layers]}])


if __name__ == "__main__":
    save(*sys.argv[1:])
