"""The benchmark's figures for the cost of encryption and signing."""

import pytest

from bench.harness.chunks import Chunk, Series
from bench.security.cost_table import CostTable


def table(**seconds: tuple[float, ...]) -> CostTable:
    """Return a table whose cases, such as get_on, took these times in each cycle."""
    series = [
        Series(name.replace("_", ", "), [Chunk(latencies=(s,), elapsed=s, cpu=s) for s in times])
        for name, times in seconds.items()
    ]
    return CostTable(title="encryption", series={each.name: each for each in series})


def test_cost_is_the_median_extra_time_within_a_cycle() -> None:
    measured = table(get_off=(1, 10, 100), get_on=(1.2, 10.5, 110), set_off=(1, 1), set_on=(2, 2))

    assert [row["cost"] for row in measured.rows()] == pytest.approx([10, 100])
    assert "cost %" in measured.as_text()


def test_operation_with_a_failed_case_has_no_row() -> None:
    assert table(get_on=(1, 1), set_off=(1, 1)).rows() == []
