"""Makes images of programs of this machine."""

import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path


def tar(members):
    """`members`: by name, the content of a file or the target of a link."""
    whole = io.BytesIO()
    with tarfile.open(fileobj=whole, mode="w") as archive:
        for name, content in members.items():
            info = tarfile.TarInfo(name)
            info.mode = 0o755
            if isinstance(content, str):
                info.type, info.linkname, content = tarfile.SYMTYPE, content, b""
            info.size = len(content)
            archive.addfile(info, io.BytesIO(content))
    return whole.getvalue()


def busybox_layer():
    programs = {f"bin/{name}": "busybox" for name in ("sh", "echo", "date", "httpd")}
    return tar({"bin/busybox": Path(shutil.which("busybox")).read_bytes(), "var/log/app.log": b"", "index.html": b"up\n", **programs})


def curl_layer():
    curl = shutil.which("curl")
    libraries = re.findall(r"(/\S+) \(0x", subprocess.run(["ldd", curl], capture_output=True, text=True).stdout)
    return tar({"bin/curl": Path(curl).read_bytes(), **{path[1:]: Path(path).read_bytes() for path in libraries}})


def config(layer, program="echo"):
    document = {
        "architecture": {"aarch64": "arm64"}.get(os.uname().machine, "amd64"),
        "os": "linux",
        "config": {"Env": ["PATH=/bin"], "Cmd": [program]},
        "rootfs": {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(layer).hexdigest()]},
    }
    return json.dumps(document).encode()


def saved(name, layer, program="echo"):
    """As `docker save` writes it."""
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    return tar({"manifest.json": json.dumps(manifest).encode(), "config.json": config(layer, program), "layer.tar": layer})


def nginx_stand_in():
    """A small image that serves the title of nginx's welcome page on port 80."""
    files = {
        "bin/busybox": Path(shutil.which("busybox")).read_bytes(),
        "bin/sh": "busybox",
        "bin/nginx": b"#!/bin/sh\ntrap 'exit 0' TERM\nbusybox httpd -f -vv &\nwait\n",
        "index.html": b"<title>Welcome to nginx!</title>\n",
    }
    return saved("nginx:1.27", tar(files), "nginx")


def save_real(name, target):
    """Needs $CADDY_IMAGE and $DEBIAN_ROOT, which the scenario for the whole book sets."""
    if name == "caddy":
        target.symlink_to(os.environ["CADDY_IMAGE"])
    else:
        subprocess.run([sys.executable, "-B", Path(__file__).resolve().parents[1] / "apps/images.py", name, target], check=True)


def publish(storage, repository, tag, layer):
    """Writes an image into the storage of docker-registry."""

    def write(path, content):
        path = storage / "docker/registry/v2" / path
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)

    def blob(kind, content, *links):
        digest = hashlib.sha256(content).hexdigest()
        write(f"blobs/sha256/{digest[:2]}/{digest}/data", content)
        for link in links or ["_layers/sha256/{}"]:
            write(f"repositories/{repository}/{link.format(digest)}/link", f"sha256:{digest}".encode())
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(content)}

    manifest = {"schemaVersion": 2, "config": blob("config.v1+json", config(layer)), "layers": [blob("layer.v1.tar", layer)]}
    blob("manifest.v1+json", json.dumps(manifest).encode(), "_manifests/revisions/sha256/{}", f"_manifests/tags/{tag}/current")
