"""Makes a stand-in for the image alpine/git from Debian's git and ssh, and git-lfs: `git_image.py TARGET`."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from ship import images

NAME = "git:lab"
HELPERS = "usr/lib/git-core"
# As in the real image, each repository uses git-lfs.
SYSTEM_CONFIG = b"""[filter "lfs"]
clean = git-lfs clean -- %f
smudge = git-lfs smudge -- %f
process = git-lfs filter-process
required = true
"""


def saved(has_lfs: bool = True) -> bytes:
    """As `docker save` writes it."""
    files = images.busybox()
    for program in ("/usr/bin/git", "/usr/bin/ssh", f"/{HELPERS}/git-remote-http", f"/{HELPERS}/git-sh-i18n--envsubst"):
        files |= images.with_libraries(program)
    for script in ("git-submodule", "git-sh-setup", "git-sh-i18n"):
        files[f"{HELPERS}/{script}"] = Path("/", HELPERS, script).read_bytes()
    if has_lfs:
        files |= images.with_libraries(images.tool("git-lfs"))
        files["etc/gitconfig"] = SYSTEM_CONFIG
    files["usr/share/git-core/templates"] = None
    links = {f"{HELPERS}/git": "/bin/git", **{f"{HELPERS}/git-remote-{scheme}": "/bin/git-remote-http" for scheme in ("http", "https")}}
    return images.saved(NAME, files | links)


if __name__ == "__main__":
    Path(sys.argv[1]).write_bytes(saved())
