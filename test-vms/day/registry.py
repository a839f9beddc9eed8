"""The releases of the shop, in a registry on localhost:5000."""

import contextlib
import hashlib
import shutil
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "book"))
import images

REPOSITORY = "localhost:5000/shop"
CONFIG = "version: 0.1\nstorage: { filesystem: { rootdirectory: registry/ } }\nhttp: { addr: '127.0.0.1:5000' }\n"
SERVE = 'trap exit TERM\necho "serving on port $1"\nhttpd -f -p "$1" -h /www &\nwait\n'
FILL_CACHE = "echo filling a cache of 40 MiB\nexec 2> /dev/null\nbusybox dd if=/dev/zero of=/dev/null bs=40M count=1 || exit\n"
WORK = """if [ "$1" != orders ]; then
    echo "fatal: there is no queue named $1" >&2
    exit 3
fi
echo "waiting for $1"
: > /dev/shm/ready
exec busybox sleep 86400
"""


def publish(release, serve):
    """Returns the file in which the registry stores the release's layer."""
    layer = images.tar(
        {
            "bin/busybox": Path(shutil.which("busybox")).read_bytes(),
            **{f"bin/{name}": "busybox" for name in ("sh", "cat", "httpd")},
            "bin/serve": f"#!/bin/sh\n{serve}".encode(),
            "bin/work": f"#!/bin/sh\n{WORK}".encode(),
            "www/index.html": f"shop, release {release}\n".encode(),
        }
    )
    images.publish(Path("registry"), "shop", release, layer)
    digest = hashlib.sha256(layer).hexdigest()
    return Path(f"registry/docker/registry/v2/blobs/sha256/{digest[:2]}/{digest}/data")


@contextlib.contextmanager
def running():
    """Release 2 needs more memory than release 1. The registry has lost the layer of release 3. Release 4 is fine."""
    publish("1", SERVE)
    publish("2", FILL_CACHE + SERVE)
    publish("3", SERVE).unlink()
    publish("4", SERVE)
    Path("registry.yml").write_text(CONFIG)
    server = subprocess.Popen(["docker-registry", "serve", "registry.yml"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        probe = "curl -sf --noproxy * --retry 120 --retry-delay 1 --retry-connrefused http://127.0.0.1:5000/v2/"
        subprocess.run(probe.split(), check=True, stdout=subprocess.DEVNULL)
        yield
    finally:
        server.kill()
        server.wait()
