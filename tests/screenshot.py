#!/usr/bin/env python3
"""Converts a screen of `tmux capture-pane -p -e -N` to SVG: tests/screenshot.py <SCREEN >FILE.svg

docs/charts/dashboard.svg is the screen `paused-wide` of tests/e2e/operating/dashboard.rs.
"""

import html
import re
import sys

WIDTH, HEIGHT, MARGIN = 8.4, 18, 12
BACKGROUND, FOREGROUND = "#161b22", "#d0d7de"
COLORS = {1: "#ff7b72", 2: "#56d364", 3: "#e3b341", 6: "#56c8d8"}
FLAGS = {1: "bold", 2: "dim", 7: "reverse"}


def apply(style, codes):
    """Changes a style by the parameters of one SGR sequence."""
    codes = iter(int(code or 0) for code in codes.split(";"))
    for code in codes:
        if code == 0:
            style.clear()
        elif code in FLAGS:
            style[FLAGS[code]] = True
        elif code == 38:
            next(codes)
            style["color"] = next(codes)
        elif 30 <= code <= 39:
            style["color"] = code - 30


def draw(text, column, row, style):
    """Yields the elements of a text. Each word has its own place, so that columns align in any font."""
    top = MARGIN + row * HEIGHT
    color = COLORS.get(style.get("color"), FOREGROUND)
    if style.get("reverse"):
        yield (f'<rect x="{MARGIN + column * WIDTH:.1f}" y="{top}" width="{len(text) * WIDTH + 0.5:.1f}" '
               f'height="{HEIGHT}" fill="{color}"/>')
        color = BACKGROUND
    more = ' font-weight="bold"' * bool(style.get("bold")) + ' opacity=".55"' * bool(style.get("dim"))
    for word in re.finditer(r"\S+", text):
        yield (f'<text x="{MARGIN + (column + word.start()) * WIDTH:.1f}" y="{top + 13}" '
               f'textLength="{len(word[0]) * WIDTH:.1f}" fill="{color}"{more}>{html.escape(word[0])}</text>')


def main():
    lines, style, elements, columns = sys.stdin.read().splitlines(), {}, [], 0
    for row, line in enumerate(lines):
        column = 0
        for at, part in enumerate(re.split(r"\x1b\[([0-9;]*)m", line)):
            if at % 2:
                apply(style, part)
            elif part:
                elements += draw(part, column, row, style)
                column += len(part)
        columns = max(columns, column)
    width, height = round(columns * WIDTH + 2 * MARGIN), len(lines) * HEIGHT + 2 * MARGIN
    print(f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" '
          'font-family="DejaVu Sans Mono,Menlo,Consolas,monospace" font-size="14">',
          f'<rect width="{width}" height="{height}" rx="6" fill="{BACKGROUND}"/>', *elements, "</svg>", sep="\n")


main()
