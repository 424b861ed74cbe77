"""Draws the gaps of all rows."""

import math
from html import escape

WIDTH, LEFT, RIGHT = 760, 90, 20
TOP, BAND_HEIGHT, BOTTOM = 34, 64, 30
TICKS = (0.1, 0.3, 1, 3, 10, 30, 100)
COLOR_AHEAD, COLOR_BEHIND = "#2166ac", "#b2182b"


def place_gap(gap: float) -> float:
    """The scale is logarithmic. A gap beyond it lies on its edge."""
    share = math.log(max(gap, TICKS[0]) / TICKS[0]) / math.log(TICKS[-1] / TICKS[0])
    return LEFT + min(share, 1) * (WIDTH - LEFT - RIGHT)


def draw_chart(gaps: dict[str, float]) -> str:
    """Returns an SVG with a band per interface, which is the first word of a row, and a dot per row."""
    bands: dict[str, list[tuple[float, str]]] = {}
    for row, gap in gaps.items():
        bands.setdefault(row.split()[0].rstrip(":"), []).append((gap, row))
    bottom = TOP + len(bands) * BAND_HEIGHT
    shapes = ['<text x="10" y="20" font-weight="bold">CPU time per replica, as a multiple of that of Valkey</text>']
    for tick in TICKS:
        x, color = place_gap(tick), "#333" if tick == 1 else "#ddd"
        shapes.append(f'<path d="M{x:.0f} {TOP}V{bottom}" stroke="{color}"/>')
        shapes.append(f'<text x="{x:.0f}" y="{bottom + 18}" text-anchor="middle">{tick}</text>')
    for number, (interface, rows) in enumerate(bands.items()):
        top = TOP + number * BAND_HEIGHT
        shapes.append(f'<path d="M10 {top}H{WIDTH - RIGHT}" stroke="#ddd"/>')
        shapes.append(f'<text x="10" y="{top + BAND_HEIGHT // 2 + 4}">{escape(interface)}</text>')
        for rank, (gap, row) in enumerate(sorted(rows)):
            # Neighbors get different heights, so that they do not hide each other.
            y = top + 8 + rank * 19 % (BAND_HEIGHT - 16)
            dot = f'cx="{place_gap(gap):.0f}" cy="{y}" r="3" fill="{COLOR_BEHIND if gap > 1 else COLOR_AHEAD}"'
            shapes.append(f'<circle {dot} opacity=".7"><title>{escape(row)}: {gap:.1f}</title></circle>')
    size = f'width="{WIDTH}" height="{bottom + BOTTOM}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">'
    return "\n".join([head, f'<rect {size} fill="white"/>', *shapes, "</svg>", ""])
