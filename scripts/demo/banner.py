"""Draws the result of the demo in letters that are three lines high."""

from terminal import WIDTH

# Five rows of pixels for each character, from top to bottom.
GLYPHS = {
    "0": "### #.# #.# #.# ###",
    "1": ".#. ##. .#. .#. ###",
    "2": "### ..# ### #.. ###",
    "3": "### ..# .## ..# ###",
    "4": "#.# #.# ### ..# ..#",
    "5": "### #.. ### ..# ###",
    "6": "### #.. ### #.# ###",
    "7": "### ..# ..# ..# ..#",
    "8": "### #.# ### #.# ###",
    "9": "### #.# ### ..# ###",
    "e": "### #.. ##. #.. ###",
    "i": "# # # # #",
    "l": "#.. #.. #.. #.. ###",
    "o": ".#. #.# #.# #.# .#.",
    "r": "##. #.# ##. #.# #.#",
    "s": ".## #.. .#. ..# ##.",
    "t": "### .#. .#. .#. .#.",
    "w": "#...# #...# #.#.# #.#.# .#.#.",
    " ": ". . . . .",
    # The sixth row is below the baseline.
    ",": ". . . . # #",
}
# One cell of a terminal shows two pixels: the upper and the lower one.
CELLS = {"..": " ", "#.": "▀", ".#": "▄", "##": "█"}


def glyph(character):
    rows = GLYPHS[character].split()
    rows.append("." * len(rows[0]))
    return ["".join(CELLS[upper + lower] for upper, lower in zip(rows[row], rows[row + 1])) for row in (0, 2, 4)]


def draw(text):
    return [" ".join(row).rstrip() for row in zip(*map(glyph, text))]


def lines(text):
    """Breaks the text at its commas if it is too wide."""
    whole = draw(text)
    return whole if max(map(len, whole)) <= WIDTH else [line for part in text.split(", ") for line in draw(part)]
