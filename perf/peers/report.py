"""The table and the chart of all comparisons."""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from html import escape

CHART_WIDTH = 760
LABEL_WIDTH = 285
BAR_WIDTH = 300
BAR_HEIGHT = 16
ROW_HEIGHT = 48
HEAD_HEIGHT = 34
UNSETTLED = " †"


@dataclass(frozen=True)
class Rates:
    """Requests per CPU second of all processes of a store, in each turn."""

    turns: list[float]
    has_jit_settled: bool = True

    @property
    def median(self) -> float:
        return statistics.median(self.turns)

    def __str__(self) -> str:
        spread = f"{format_rate(min(self.turns))} to {format_rate(max(self.turns))}"
        return f"{format_rate(self.median)} ({spread}){'' if self.has_jit_settled else UNSETTLED}"


@dataclass(frozen=True)
class Comparison:
    request: str
    ours: Rates
    peer: str
    theirs: Rates


@dataclass(frozen=True)
class Part:
    comparisons: list[Comparison]
    # The method, one sentence or paragraph each.
    facts: list[str]


def format_rate(rate: float) -> str:
    return f"{float(f'{rate:.3g}'):,.0f}"


def format_table(heads: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    return "\n".join("| " + " | ".join(row) + " |" for row in [heads, ["---"] * len(heads), *rows])


def format_comparisons(comparisons: list[Comparison]) -> str:
    rows = [
        [it.request, str(it.ours), it.peer, str(it.theirs), f"{it.ours.median / it.theirs.median:.1f}"]
        for it in comparisons
    ]
    return format_table(["requests per CPU second", "Coronet", "peer", "theirs", "ours / theirs"], rows)


def draw_chart(comparisons: list[Comparison]) -> str:
    """Returns an SVG with a pair of bars per comparison. Each pair has its own scale."""
    shapes = ['<text x="10" y="20" font-weight="bold">Requests of 1 KiB per CPU second of all nodes</text>']
    for row, it in enumerate(comparisons):
        top = HEAD_HEIGHT + row * ROW_HEIGHT
        shapes.append(f'<text x="10" y="{top + BAR_HEIGHT + 5}">{escape(it.request)}</text>')
        bars = [("Coronet", it.ours.median, "#2166ac"), (it.peer, it.theirs.median, "#999")]
        for line, (name, rate, color) in enumerate(bars):
            y = top + line * (BAR_HEIGHT + 2)
            width = round(BAR_WIDTH * rate / max(it.ours.median, it.theirs.median))
            shapes.append(f'<rect x="{LABEL_WIDTH}" y="{y}" width="{width}" height="{BAR_HEIGHT}" fill="{color}"/>')
            label = f"{escape(name)}: {format_rate(rate)}"
            shapes.append(f'<text x="{LABEL_WIDTH + width + 6}" y="{y + BAR_HEIGHT - 4}">{label}</text>')
    size = f'width="{CHART_WIDTH}" height="{HEAD_HEIGHT + len(comparisons) * ROW_HEIGHT}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">'
    return "\n".join([head, f'<rect {size} fill="white"/>', *shapes, "</svg>", ""])
