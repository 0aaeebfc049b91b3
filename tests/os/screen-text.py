#!/usr/bin/env python3
"""Prints the text in a screendump of QEMU (PPM) of the kernel's console. A cell that is no ASCII character becomes `#`."""

import gzip
import sys
from pathlib import Path

WIDTH, HEIGHT = 8, 16

# It has the glyphs of the kernel's font, after a header of four bytes.
FONT = Path(__file__).parents[2] / "target/console-fonts/usr/share/consolefonts/Lat15-VGA16.psf.gz"
font = gzip.decompress(FONT.read_bytes())[4:]
glyphs = {int.from_bytes(font[HEIGHT * code :][:HEIGHT], "big"): chr(code) for code in range(32, 127)}
# The kernel draws these two differently.
glyphs |= {0x00001C36323078303030307800000000: "f", 0x0000000000C6C6C6C6C66C3800000000: "v"}

_, size, _, pixels = Path(sys.argv[1]).read_bytes().split(b"\n", 3)
width, height = map(int, size.split())


def character(left, top):
    rows = [pixels[3 * (y * width + left) : 3 * (y * width + left + WIDTH)] for y in range(top, top + HEIGHT)]
    background = rows[0][:3]
    bits = int("".join("01"[row[x : x + 3] != background] for row in rows for x in range(0, 3 * WIDTH, 3)), 2)
    if bits in glyphs:
        return glyphs[bits]
    # Some glyphs differ by a few pixels.
    nearest = min(glyphs, key=lambda glyph: (glyph ^ bits).bit_count())
    return glyphs[nearest] if (nearest ^ bits).bit_count() <= 6 else "#"


for top in range(0, height - HEIGHT + 1, HEIGHT):
    print("".join(character(left, top) for left in range(0, width - WIDTH + 1, WIDTH)).rstrip())
