"""Draws counts against the number of nodes as SVG: one small bar chart for each thing that was measured."""

from collections.abc import Iterator, Mapping, Sequence
from html import escape
from typing import NamedTuple

COLUMNS = 3
WIDTH = 250  # of a panel
HEIGHT = 180
HEAD = 30  # the height of the title
MARGIN = 15  # at each side of a panel
BASE = 150  # from the top of a panel to its zero line
BAR = 100  # the height of the tallest bar


class Panel(NamedTuple):
    """``seen`` and ``optimum`` are by the number of nodes."""

    title: str
    seen: Mapping[int, float]
    optimum: Mapping[int, float]


def plot(title: str, panels: Sequence[Panel]) -> str:
    """Each panel has its own scale, from zero."""
    rows = (len(panels) + COLUMNS - 1) // COLUMNS
    width = COLUMNS * WIDTH
    height = HEAD + rows * HEIGHT
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" role="img"'
        ' font-family="sans-serif" font-size="12" text-anchor="middle" fill="#222">',
        f'<title>{escape(title)}</title><rect width="{width}" height="{height}" fill="#fff"/>',
        f'<text x="{width // 2}" y="22" font-size="15">{escape(title)}</text>',
    ]
    for number, panel in enumerate(panels):
        row, column = divmod(number, COLUMNS)
        lines += [f'<g transform="translate({column * WIDTH} {HEAD + row * HEIGHT})">', *_bars(panel), "</g>"]
    return "\n".join([*lines, "</svg>", ""])


def _bars(panel: Panel) -> Iterator[str]:
    scale = BAR / max(1, *panel.seen.values(), *panel.optimum.values())
    step = (WIDTH - 2 * MARGIN) // len(panel.seen)
    yield f'<text x="{WIDTH // 2}" y="22" font-weight="bold">{escape(panel.title)}</text>'
    for number, (nodes, value) in enumerate(panel.seen.items()):
        x = MARGIN + number * step + step // 2
        least = panel.optimum.get(nodes, 0)
        yield f'<path d="M{x} {BASE}v{-value * scale:.1f}" stroke="#7fb0dc" stroke-width="{step // 2}"/>'
        if least:
            line = f"M{x - step // 3} {BASE - least * scale:.1f}h{step // 3 * 2}"
            yield f'<path d="{line}" stroke="#222" stroke-dasharray="4 2"/>'
        yield f'<text x="{x}" y="{BASE - max(value, least) * scale - 5:.1f}">{value:,.0f}</text>'
        yield f'<text x="{x}" y="{BASE + 16}" font-size="11">{nodes:,} nodes</text>'
    yield f'<path d="M{MARGIN} {BASE}H{WIDTH - MARGIN}" stroke="#888"/>'
