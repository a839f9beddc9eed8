"""Finds the warnings in the agent's source, so that each must have an entry."""

import re
from pathlib import Path

AGENT = Path(__file__).resolve().parents[2] / "agent"
# Calls of the journal and of its wrappers. `NAME.warn(` with a static only writes to the log.
CALL = re.compile(r"""(?<![A-Z]\.)(?<!fn )\b(?:(?:warn|warn_while|report_stuck)\(|node\(\s*(?:"warning"|(?:\w+::)*WARNING),)\s*&?(?:format!\(\s*)?""")
TEXT = r'"((?:[^"\\]|\\.)*)"'


def product_code():
    for path in sorted(AGENT.glob("**/src/**/*.rs")):
        if "tests" not in path.with_suffix("").parts[len(AGENT.parts):] and path != AGENT / "member/src/journal.rs":
            yield path, re.split(r"#\[cfg\(test\)\]\s*mod \w+ \{", path.read_text())[0]


def warnings():
    """The text of each warning as in the source. Where a call passes on a text from elsewhere, it is `FILE: VARIABLE`."""
    files = dict(product_code())
    for path, code in files.items():
        for call in CALL.finditer(code):
            argument = code[call.end():]
            name = re.match(r"(?:\w+::)*(\w*)", argument)[1]
            definitions = (re.search(rf"const {name}: &str =\s*{TEXT}", it, re.DOTALL) for it in (code, *files.values()))
            text = re.match(TEXT, argument, re.DOTALL) or next(filter(None, definitions), None)
            yield text[1] if text else f"{path.relative_to(AGENT)}: {name}"


def mismatches(entries):
    raised = set(warnings())
    listed = {beginning for entry in entries for beginning in entry.warnings}
    yield from (f"no entry lists the warning: {text}" for text in sorted(raised) if not text.startswith(tuple(listed)))
    yield from (f"no warning begins with: {it}" for it in sorted(listed) if not any(text.startswith(it) for text in raised))
