"""chart.py TABLES SVG: draws covey's costs as shares of its peers', from the result tables in a Markdown file. `make chart` runs this."""

import re
import sys
from dataclasses import dataclass
from html import escape
from pathlib import Path

# For each peer: the heading, and the benchmark and a pattern for the text of each row. Lower must be better in all of them.
GROUPS = {
    "Nomad": (
        "on five hosts",
        [
            ("nomad-5", r"from submission to one running task"),
            ("nomad-5", r"from submission to [\d,]+ running tasks"),
            ("nomad-5", r"from submission to [\d,]+ finished batch tasks"),
            ("nomad-5", r"idle CPU of the system with [\d,]+ tasks"),
            ("nomad-idle", r"idle CPU of the system without tasks"),
            ("nomad-faults", r"from the loss of a node until its tasks run elsewhere"),
            ("nomad-faults", r"from the loss of the leader to the next accepted job"),
            # These get a heading of their own, because their peer's name includes Nomad's driver.
            ("nomad-5", r"memory of the system with [\d,]+ tasks"),
            ("nomad-idle", r"memory of the system without tasks"),
        ],
    ),
    "Kubernetes": (
        "with simulated nodes",
        [
            ("kubernetes", r".*: from submission to [\d,]+ assigned tasks"),
            ("kubernetes", r".*: CPU time to assign [\d,]+ tasks"),
            ("kubernetes", r".*: memory of the control plane"),
            ("kubernetes", r".*: idle CPU of the control plane"),
        ],
    ),
    "crun": ("on one host", [("submit", r"a container's start and end, with the host's network")]),
}

COLUMNS = 8
WIDTH_PX = 900
MARGIN_PX = 20
LINE_PX = 25
BARS_LEFT_PX = 430
BARS_WIDTH_PX = 220
SHARE_RIGHT_PX = 712
COVEY_RIGHT_PX = 795
PEER_RIGHT_PX = WIDTH_PX - MARGIN_PX
# The chart has its own background, because the theme of a page may differ from the theme of the browser.
STYLE = """<style>
text { fill: #1f2933 } .bold { font-weight: bold } .small { font-size: 12px }
.page { fill: #fff } .peer { fill: #d9dee4 } .covey { fill: #1d5fa8 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .page { fill: #161b22 } .peer { fill: #3d444d } .covey { fill: #6cb0f5 }
}
</style>"""


@dataclass
class Row:
    benchmark: str
    what: str
    ours: str
    peer: str
    theirs: str
    ratio: float


def compared_rows(markdown):
    """The rows that have a ratio, in the format of `test-vms/src/bench/report.rs`."""
    for line in markdown.splitlines():
        cells = [cell.strip() for cell in line.split("|")[1:-1]]
        if len(cells) != COLUMNS:
            continue
        benchmark, what, ours, peer, theirs, ratio, _goal, _met = cells
        if ratio.endswith(" ×"):
            yield Row(benchmark.strip("`"), what.split("<br>")[0], ours, peer, theirs, float(ratio[:-2].replace(",", "")))


def select(rows, peer, benchmark, pattern):
    """Finds a row, or warns and returns None. If the peer ran in several configurations, its best result counts."""
    found = [row for row in rows if row.benchmark == benchmark and row.peer.startswith(peer) and re.fullmatch(pattern, row.what)]
    if not found:
        print(f'no row compares "{pattern}" with {peer}: add the results of `make bench NAME={benchmark}`', file=sys.stderr)
    return max(found, key=lambda row: row.ratio, default=None)


def label(x_px, y_px, text, anchor="start", style=""):
    return f'<text x="{x_px}" y="{y_px}" text-anchor="{anchor}" class="{style}">{escape(text)}</text>'


def heading(y_px, peer, text):
    yield label(MARGIN_PX, y_px, text, style="bold")
    yield label(COVEY_RIGHT_PX, y_px, "covey", "end", "small")
    yield label(PEER_RIGHT_PX, y_px, peer, "end", "small")


def bar(y_px, row, peer_px):
    yield label(MARGIN_PX, y_px, row.what)
    yield f'<rect x="{BARS_LEFT_PX}" y="{y_px - 14}" width="{peer_px:.1f}" height="18" class="peer"/>'
    yield f'<rect x="{BARS_LEFT_PX}" y="{y_px - 11}" width="{max(row.ratio * peer_px, 1):.1f}" height="12" class="covey"/>'
    decimals = 1 if row.ratio < 0.1 else 0
    yield label(SHARE_RIGHT_PX, y_px, f"{row.ratio * 100:.{decimals}f} %", "end", "bold")
    yield label(COVEY_RIGHT_PX, y_px, row.ours, "end")
    yield label(PEER_RIGHT_PX, y_px, row.theirs, "end")


def draw(rows):
    bars = [(peer, setting, row) for peer, (setting, keys) in GROUPS.items() for key in keys if (row := select(rows, peer, *key))]
    if not bars:
        sys.exit("there are no results to draw")
    peer_px = BARS_WIDTH_PX / max(1, *(row.ratio for _, _, row in bars))
    y_px = 32
    parts = [label(MARGIN_PX, y_px, "covey's cost (blue) as a share of the other system's (grey). Lower is better.", style="bold")]
    previous = None
    for peer, setting, row in bars:
        if row.peer != previous:
            y_px += LINE_PX * 3 // 2
            parts += heading(y_px, peer, f"{row.peer}, {setting}")
            previous = row.peer
        y_px += LINE_PX
        parts += bar(y_px, row, peer_px)
    y_px += LINE_PX * 3 // 2
    parts.append(label(MARGIN_PX, y_px, "The systems do not do identical work. The tables on the page “Performance” note the differences.", style="small"))
    height_px = y_px + MARGIN_PX
    size = f'width="{WIDTH_PX}" height="{height_px}"'
    yield f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH_PX} {height_px}" font-family="sans-serif" font-size="14">'
    yield STYLE
    yield f'<rect {size} rx="8" class="page"/>'
    yield from parts
    yield "</svg>\n"


if __name__ == "__main__":
    results = list(compared_rows(Path(sys.argv[1]).read_text(encoding="utf-8")))
    Path(sys.argv[2]).write_text("\n".join(draw(results)), encoding="utf-8")
