"""Makes a stand-in for the image alpine/git from Debian's git and ssh: `git_image.py TARGET`."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from ship import images

NAME = "git:lab"
HELPERS = "usr/lib/git-core"


def saved():
    """As `docker save` writes it."""
    files = images.busybox()
    for program in ("/usr/bin/git", "/usr/bin/ssh", f"/{HELPERS}/git-remote-http"):
        files |= images.with_libraries(program)
    links = {f"{HELPERS}/git": "/bin/git", **{f"{HELPERS}/git-remote-{scheme}": "/bin/git-remote-http" for scheme in ("http", "https")}}
    return images.saved(NAME, files | links)


if __name__ == "__main__":
    Path(sys.argv[1]).write_bytes(saved())
