"""Each row of a ratio table is compared with its own peer and floor."""

from bench.harness.chunks import Series
from bench.harness.ratio_table import Pairing, RatioTable
from bench.locks.contention_stats import summarize

DURATIONS = {
    "Concord on SQL": [0.001, 0.002, 0.008],
    "F()": [0.002, 0.004, 0.002],
    "upsert": [0.0005, 0.001, 0.004],
    "Concord on Redis": [0.0002] * 3,
    "INCR": [0.0001] * 3,
}
ON_SQL = Pairing(label="SQL", case="Concord on SQL", peer="F()", floor="upsert")
ON_REDIS = Pairing(label="Redis", case="Concord on Redis", peer="INCR", is_rate=True)


def lines(durations, *pairings):
    table = RatioTable("counters")
    for pairing in pairings:
        table.add(pairing, durations)
    return table.as_text().splitlines()


def test_ratio_is_the_median_over_the_cycles_to_the_rows_own_peer_and_floor():
    assert lines(DURATIONS, ON_SQL, ON_REDIS) == [
        "counters",
        "| case | Concord | alternative | ratio | floor | ratio |",
        "| --- | --- | --- | --- | --- | --- |",
        "| SQL | 2.0 ms | F() | 2.00 | upsert | 0.50 |",
        "| Redis | 5,000 a second | INCR | 0.50 | - | - |",
    ]


def test_table_without_floors_has_no_columns_for_them():
    assert lines(DURATIONS, ON_REDIS)[-1] == "| Redis | 5,000 a second | INCR | 0.50 |"


def test_case_that_could_not_run_leaves_only_its_own_cells_empty():
    without_peer = {name: DURATIONS[name] for name in ("Concord on SQL", "upsert")}
    assert lines(without_peer, ON_SQL, ON_REDIS)[-2:] == [
        "| SQL | 2.0 ms | F() | - | upsert | 0.50 |",
        "| Redis | - | INCR | - | - | - |",
    ]


def test_ratio_of_contended_locks_leaves_out_late_grants():
    def series(name, *records):
        return Series(name, [summarize([records], due=5, seconds=5, cpu=0, met=0)])

    contests = {
        "slow": series("slow", (0, 1, 2), (2, 9, 10)),
        "fast": series("fast", (0, 1, 2), (2, 3, 4)),
    }
    table = RatioTable("locks")
    table.add_series([Pairing(label="contended", case="slow", peer="fast")], contests)
    assert table.rows() == [{"case": "contended", "ms": 5000, "to_peer": 0.5, "to_floor": None}]
