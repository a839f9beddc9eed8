"""Reads the pages of the book, and checks what needs no cell: links, citations, and blocks of TOML."""

import json
import os
import re
import subprocess
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
FENCE = re.compile(r"^```(\w*)\n(.*?)^```$", re.M | re.S)
PROMPT = re.compile(r"(\w*)\$ (.*)")
CITATION = re.compile(r"\bPROTOCOL ([a-z\d][\w-]*(?:, [a-z\d][\w-]*)*)")
PROGRAM = re.compile(r"(covey|covey-lab|sudo|curl|make|cargo|apt|systemctl) ")


def in_order():
    """The README, then the pages as SUMMARY.md lists them."""
    return [ROOT / "README.md"] + [DOCS / name for name in re.findall(r"\]\((.*?)\)", (DOCS / "SUMMARY.md").read_text())]


def commands(page):
    """Each command as (prompt, text). In a block with prompts, the other lines are output."""
    for language, block in FENCE.findall(page.read_text()):
        if language not in ("", "console", "sh") or block.startswith("#!"):
            continue
        lines = block.splitlines()
        prompted = [match.groups() for match in map(PROMPT.match, lines) if match]
        for prompt, text in prompted or [("", line) for line in lines if PROGRAM.match(line)]:
            yield prompt, re.sub(r"\s+# .*", "", text)


def files(page):
    """The blocks whose first line is a comment with a file name."""
    blocks = (re.match(r"# (\w+\.\w+)\n.*", block, re.S) for _, block in FENCE.findall(page.read_text()))
    return {match[1]: match[0] for match in blocks if match}


def broken_links():
    def anchors(page):
        titles = re.findall(r"^#+ (.*)", FENCE.sub("", page.read_text()), re.M)
        return {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in titles}

    for page in sorted(set(DOCS.glob("*.md")) - set(in_order()) - {DOCS / "SUMMARY.md"}):
        yield f"{page.name} is not in SUMMARY.md"
    for page in [*ROOT.glob("*.md"), *DOCS.glob("*.md")]:
        for link in re.findall(r"\]\((?!https?:)([^)\s]+)\)", FENCE.sub("", page.read_text())):
            name, _, anchor = link.partition("#")
            target = (page.parent / name).resolve() if name else page
            if not target.exists() or anchor and anchor not in anchors(target):
                yield f"{page.name}: {link} leads nowhere"
            elif page.parent == DOCS and DOCS not in target.parents and (ROOT / "examples" not in target.parents or target.suffix in ("", ".md")):
                yield f"{page.name}: {link} is not part of the built book"
    yield from broken_citations()


def sources():
    """The files that may cite a rule, relative to the repository."""
    for directory, children, names in os.walk(ROOT):
        children[:] = [child for child in children if child not in ("target", "node_modules") and not child.startswith(".")]
        yield from (Path(directory, name).relative_to(ROOT) for name in names if name.endswith((".rs", ".txt", ".md")))


def broken_citations():
    """Checks that each citation names rules of protocol.md. A list of names may continue on the next line."""
    rules = set(re.findall(r"^\*\*`([a-z-]+)`\*\*", (DOCS / "protocol.md").read_text(), re.M))
    for path in sources():
        text = re.sub(r"\n\s*(//[/!]?|#)? *", " ", (ROOT / path).read_text(errors="replace"))
        for citation in CITATION.findall(text):
            for name in citation.split(", "):
                if name.isdigit():
                    yield f"{path}: cite rule {name} of protocol.md by its name"
                elif name not in rules:
                    yield f"{path}: protocol.md has no rule named {name}"


def bad_toml(scratch):
    """A block is a part of the agent's file if that has all its keys, else a part of a job file or of its table `task`."""

    def covey(*args):
        return subprocess.run([os.environ["COVEY"], *args], cwd=scratch, capture_output=True, text=True)

    agent_keys = set(re.findall(r"^\| `(\w+)`", (DOCS / "agent-file.md").read_text().split("## `")[0], re.M))
    job_keys = set(json.loads(covey("schema").stdout)["properties"])
    for page in in_order():
        for name, text in files(page).items():
            (scratch / name).write_text(text)
        for block in (block for language, block in FENCE.findall(page.read_text()) if language == "toml"):
            document = tomllib.loads(block)
            if document.keys() <= agent_keys:
                (scratch / "agent.toml").write_text(re.sub(r"^token\b.*", "", block, flags=re.M))
                # It has read all of the file when it misses the token.
                said = covey("agent", "--config", "agent.toml", "--data", "empty", "--join", "127.0.0.1:1")
                is_valid = "joining a cell needs a token" in said.stderr
            elif document.keys() <= {"alert", "receiver"}:
                (scratch / "alerts.toml").write_text(block)
                said = covey("alert", "set", "alerts.toml", "--socket", "none")
                is_valid = "no agent" in said.stderr
            else:
                job = {"name": "part"} | (document if document.keys() & job_keys else {"band": "production", "task": document})
                job["task"] = ({} if job.get("kind") == "alloc" else {"image": "app:1", "ports": ["http"]}) | job.get("task", {})
                (scratch / "part.json").write_text(json.dumps(job))
                said = covey("run", "part.json", "--socket", "none")
                is_valid = "no agent" in said.stderr
            if not is_valid:
                yield f"{page.name}: {said.stderr}\n{block}"
