"""Makes stand-ins for the images that builds need: `images.py buildah PROGRAM TARGET` and `images.py base TARGET`.

PROGRAM is conda-forge's buildah: `micromamba create -p DIR -c conda-forge buildah` installs it as DIR/bin/buildah.
"""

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

CACHE = Path(os.environ.get("COVEY_CACHE", Path.home() / ".cache/covey"))


def tool(name: str) -> str:
    """Finds a program that `test-vms/scripts/needs ship` takes from conda-forge."""
    program = shutil.which(name, path=f"{CACHE}/tools/{name}/bin:{os.environ['PATH']}")
    if not program:
        raise FileNotFoundError(f"{name} is missing; run `test-vms/scripts/needs ship`")
    return program


def tar(members):
    """`members`: by name, the content of a file, the target of a link, or `None` for a folder that anyone may write."""
    whole = io.BytesIO()
    with tarfile.open(fileobj=whole, mode="w") as archive:
        for name, content in members.items():
            info = tarfile.TarInfo(name)
            info.mode = 0o755
            if content is None:
                info.type, info.mode, content = tarfile.DIRTYPE, 0o1777, b""
            elif isinstance(content, str):
                info.type, info.linkname, content = tarfile.SYMTYPE, content, b""
            info.size = len(content)
            archive.addfile(info, io.BytesIO(content))
    return whole.getvalue()


def output(*command):
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def busybox():
    """The files of a small system."""
    programs = {f"bin/{name}": "busybox" for name in output("busybox", "--list").split()}
    return {
        **programs,
        "bin/busybox": Path(shutil.which("busybox")).read_bytes(),
        "etc/passwd": b"root:x:0:0::/root:/bin/sh\n",
        "etc/group": b"root:x:0:\n",
        "tmp": None,
    }


def with_libraries(program):
    """The program in /bin, and its libraries where the loader looks."""
    # ldd fails for a static program.
    listed = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
    libraries = {f"lib/{name}": Path(path).read_bytes() for name, path in re.findall(r"(\S+) => (/\S+)", listed)}
    loader = {path[1:]: Path(path).read_bytes() for path in re.findall(r"^\s*(/\S+)", listed, re.MULTILINE)}
    return {f"bin/{Path(program).name}": Path(program).read_bytes(), **libraries, **loader}


def saved(name, files):
    """As `docker save` writes it."""
    layer = tar(files)
    config = {
        "architecture": {"aarch64": "arm64"}.get(os.uname().machine, "amd64"),
        "os": "linux",
        "config": {"Env": ["PATH=/bin"], "Cmd": ["sh"]},
        # Buildah caches no steps on top of an image without a history.
        "history": [{"created": "2026-01-01T00:00:00Z", "created_by": "images.py"}],
        "rootfs": {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(layer).hexdigest()]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    return tar({"manifest.json": json.dumps(manifest).encode(), "config.json": json.dumps(config).encode(), "layer.tar": layer})


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["buildah", program, target]:
            Path(target).write_bytes(saved("buildah:lab", {**busybox(), **with_libraries(program)}))
        case ["base", target]:
            Path(target).write_bytes(saved("base:lab", busybox()))
        case _:
            sys.exit(__doc__)
