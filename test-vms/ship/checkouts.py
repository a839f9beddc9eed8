"""The Git LFS files and submodules of a followed commit (docs/following.md)."""

import hashlib

from ship import git_image, servers
from ship.world import ADDRESS, SERVERS, Repository, World, lacks, same, says, scenario

COMPOSE = """services:
  web:
    image: base:lab
    init: true
    command: sleep 9999
    volumes: ["./site:/site:ro"]
    x-covey: { update: { watch: 1s } }
"""
ATTRIBUTES = {".gitattributes": "*.png filter=lfs -text\n"}
STRANGER = f"http://{ADDRESS}:{servers.STRANGER_PORT}"


def pointer(content: str) -> str:
    return f"version https://git-lfs.github.com/spec/v1\noid sha256:{hashlib.sha256(content.encode()).hexdigest()}\nsize {len(content)}\n"


def upload(repository: Repository, content: str) -> str:
    """Stores an LFS object on the git host, and returns its pointer."""
    repository.world.write(f"git/{repository.name}.git/large", {hashlib.sha256(content.encode()).hexdigest(): content})
    return pointer(content)


def submodule(repository: Repository, path: str, url: str, commit: str) -> dict[str, str]:
    """Stages the repository's only submodule, and returns the file that describes it."""
    (repository.world.cell.directory / repository.name / path).mkdir(parents=True, exist_ok=True)
    repository.git(f"update-index --add --cacheinfo 160000,{commit},{path}")
    return {".gitmodules": f'[submodule "it"]\npath = {path}\nurl = {url}\nupdate = none\n'}


class Site:
    """`shop` has the submodule `theme`, which has the submodule `icons`. Each of them has an LFS file."""

    def __init__(self, world: World) -> None:
        world.enable_git()
        world.on_failure("stack show shop", "logs shop-covey-follow")
        self.world = world
        icons = Repository(world, "icons")
        pinned = icons.push("Icons", {**ATTRIBUTES, "icon.png": upload(icons, "icon\n")})
        icons.push("Not pinned", {"icon.png": upload(icons, "newer icon\n")})
        theme = Repository(world, "theme")
        files = {**ATTRIBUTES, "banner.png": upload(theme, "banner\n"), **submodule(theme, "icons", "../icons.git", pinned)}
        self.theme_commit = theme.push("Theme", files)
        self.shop = Repository(world)
        self.stop_http = self.shop.serve_http()
        self.first = self.push("logo")

    def push(self, logo: str, url: str = "../theme.git", commit: str = "", files: dict[str, str] | None = None) -> str:
        """Pushes a commit that is complete, unless the arguments spoil it."""
        complete = {
            **ATTRIBUTES,
            **submodule(self.shop, "site/theme", url, commit or self.theme_commit),
            ".lfsconfig": "[lfs]\nfetchexclude = *\nfetchinclude = nothing\nskipdownloaderrors = true\n",
            "compose.yaml": COMPOSE,
            "site/logo.png": upload(self.shop, f"{logo}\n"),
        }
        return self.shop.push(logo, complete | (files or {}))

    def is_released(self, commit: str, logo: str) -> None:
        self.shop.ends_as("released", commit)
        same(self.inside("cat logo.png theme/banner.png theme/icons/icon.png"), [logo, "banner", "icon"])
        same(self.inside("find . -name .git"), [])

    def fails(self, commit: str, pattern: str) -> None:
        text = self.shop.ends_as("failed", commit)["text"]
        says(text, f"submodules and Git LFS files: .*{pattern}")
        lacks(text, servers.GIT_LOGIN.split(":")[1], "PRIVATE KEY")

    def inside(self, script: str) -> list[str]:
        return self.world.covey(f"exec shop-web -- sh -c 'cd /site; {script}'").split()


@scenario()
def lfs_and_submodules_over_http(world: World) -> None:
    site = Site(world)
    world.covey(f"stack follow {site.shop.http_url} --every 1s")
    site.is_released(site.first, "logo")

    site.fails(site.push("no-object", files={"site/logo.png": pointer("lost")}), r"site/logo.png.*does not exist")
    site.fails(site.push("no-commit", commit="7" * 40), "site/theme")
    site.fails(site.push("no-repository", url="../lost.git"), "site/theme")
    site.fails(site.push("no-url", files={".gitmodules": ""}), "site/theme")
    site.fails(site.push("local-path", url="/run/secrets"), "site/theme")

    world.serve(f"{SERVERS} stranger logins", servers.STRANGER_PORT)
    site.fails(site.push("other-host", url=f"{STRANGER}/theme.git"), "site/theme")
    same(set(world.sh("cat logins && rm logins").split()), {"anonymous"})
    site.fails(site.push("other-lfs-host", files={".lfsconfig": f"[lfs]\nurl = {STRANGER}/lfs\n"}), "site/logo.png")
    same(set(world.sh("cat logins").split()), {"anonymous"})
    same(site.inside("cat logo.png"), ["logo"])

    site.is_released(site.push("ssh-url", url=f"git@{ADDRESS}:theme.git"), "ssh-url")


@scenario()
def lfs_and_submodules_over_ssh(world: World) -> None:
    site = Site(world)
    site.shop.serve_ssh()
    site.shop.admit(world.covey(f"stack follow {site.shop.ssh_url} --every 1s"))
    site.is_released(site.first, "logo")

    # This host would accept the deploy key.
    site.shop.serve_ssh("other-key", 2223)
    theme_url = site.shop.ssh_url.replace("shop.git", "theme.git")
    site.fails(site.push("other-host", url=theme_url.replace(":2222", ":2223")), "another ssh host")
    site.is_released(site.push("absolute", url=theme_url), "absolute")

    site.stop_http()
    site.fails(site.push("no-lfs-server"), "site/logo.png")


@scenario()
def git_image_without_lfs(world: World) -> None:
    site = Site(world)
    world.load(git_image.saved(has_lfs=False))
    world.covey(f"stack follow {site.shop.http_url} --every 1s")
    site.fails(site.first, "git-lfs.* not found")
    site.shop.git("rm -q -r -f --cached site")
    world.sh("rm -r shop/site")
    site.shop.ends_as("released", site.shop.push("Plain", {"site/text": "plain"}))


@scenario()
def submodule_on_a_plain_web_server(world: World) -> None:
    """Such a server has no shallow fetches."""
    site = Site(world)
    plain = Repository(world, "plain")
    pinned = plain.push("Plain", {"text": "pinned"})
    plain.push("Not pinned", {"text": "newer"})
    plain.git(f"-C {plain.root}/plain.git update-server-info")
    world.serve(f"busybox httpd -f -p {servers.STRANGER_PORT} -h {plain.root}", servers.STRANGER_PORT)
    commit = site.push("plain", url=f"{STRANGER}/plain.git", commit=pinned)
    world.covey(f"stack follow {site.shop.http_url} --every 1s")
    site.shop.ends_as("released", commit)
    same(site.inside("cat logo.png theme/text"), ["plain", "pinned"])
