"""The README repeats only figures that the benchmarks page has."""

import re

from tests.support.adoption.tutorial_reader import README

BENCHMARKS = (README.parent / "docs/benchmarks.md").read_text()
(COSTS,) = re.findall(r"(?ms)^## Costs\n.*?(?=^## )", README.read_text())


def rows(text):
    lines = [line for line in text.splitlines() if line.startswith("| ")]
    return [line.strip("| ").split(" | ") for line in lines]


def test_each_cost_stands_with_its_ratio_in_a_row_of_the_benchmarks():
    _header, _rule, *costs = rows(COSTS)
    # A ratio follows Concord's figure, or the name of the alternative.
    measured = {(row[1], ratio) for row in rows(BENCHMARKS) for ratio in row[2:4]}

    assert costs
    assert [row for row in costs if (row[1], row[2]) not in measured] == []


def test_memory_figures_are_those_of_the_benchmarks():
    sizes = re.findall(r"\d+ MB", COSTS)

    assert sizes
    assert [size for size in sizes if size not in BENCHMARKS] == []
