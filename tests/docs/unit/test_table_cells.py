"""A table cell holds one figure, so that a reader need not match figures to labels by position."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
FIGURE = r"\d[\d,.]* ?[^\s\d;]*"  # with an optional unit
SEVERAL_FIGURES = re.compile(rf"{FIGURE}(?:(?:;| /) {FIGURE})+")


def crowded_cells(text):
    rows = [line for line in text.splitlines() if line.startswith("|")]
    cells = [cell.strip(" *") for row in rows for cell in row.split("|")]
    return [cell for cell in cells if SEVERAL_FIGURES.match(cell)]


@pytest.mark.parametrize("cell", ["0.12; 0.11; 0.10", "42 ms; 29 ms", "1,200 / 900", "5%; 7%"])
def test_several_figures_are_found(cell):
    assert crowded_cells(f"| 1,200 ms | 3.11 to 3.14 | {cell} |") == [cell]


def test_no_cell_of_the_manual_holds_several_figures():
    pages = [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]

    assert [(page.name, cell) for page in pages for cell in crowded_cells(page.read_text())] == []
