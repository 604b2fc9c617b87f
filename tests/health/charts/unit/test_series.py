"""Buckets add up to longer ones within their bounds, and become the points of a chart."""

import pytest

from coordination.health.charts.buckets import (
    OBJECTS_MAX,
    RETENTION_S,
    TOTAL,
    BucketId,
    Primitive,
    roll_up,
)
from coordination.health.charts.series import (
    POINTS_MAX,
    SPAN_MAX_S,
    ChartGrid,
    choose_grid,
    compute_series,
)

NOW = 1_800_000_000
HOUR, DAY = 3_600, 86_400


def series_of(primitive, buckets, *, step_s=10, points=3, until_s=NOW + DAY):
    grid = ChartGrid(start_s=NOW, end_s=NOW + points * step_s, step_s=step_s, bucket_s=10)
    stored = [(NOW + offset_s, values) for offset_s, values in buckets.items()]
    return compute_series(Primitive(primitive), stored, grid, complete_until_s=until_s)


def test_counts_are_added_and_levels_keep_their_peak():
    first = BucketId(Primitive.TRANSACTIONS, TOTAL, NOW)
    second = first._replace(start_s=NOW + 10)
    rolled = roll_up(
        {first: {"committed": 3, "in_doubt": 4}, second: {"committed": 2, "in_doubt": 1}}, NOW
    )

    assert rolled[second] == {"committed": 2, "in_doubt": 1}
    for length_s in (60, 600, 3_600):
        assert rolled[first._replace(length_s=length_s)] == {"committed": 5, "in_doubt": 4}


def test_an_old_measurement_goes_only_to_the_buckets_that_are_still_kept():
    rolled = roll_up({BucketId(Primitive.LOCKS, TOTAL, NOW - 2 * DAY): {"grants": 1}}, NOW)
    assert {bucket.length_s for bucket in rolled} == {600, 3_600}


def test_the_documented_number_of_buckets_is_kept():
    assert sum(kept_s // length_s for length_s, kept_s in RETENTION_S.items()) == 4_536


def test_only_the_total_and_the_most_active_objects_are_kept():
    queues = {BucketId(Primitive.QUEUES, f"q{n}", NOW): {"activity": n} for n in range(1, 81)}
    others = {BucketId(Primitive.QUEUES, TOTAL, NOW): {}, BucketId(Primitive.CACHES, "c", NOW): {}}

    kept = {bucket.key for bucket in roll_up(queues | others, NOW)}

    assert kept == {TOTAL, "c", *(f"q{n}" for n in range(81 - OBJECTS_MAX, 81))}


@pytest.mark.parametrize(
    ("ago_s", "span_s", "step_s", "bucket_s"),
    [
        (300, 300, 10, 10),
        (HOUR, HOUR, 10, 10),
        (DAY, DAY, 300, 60),
        (7 * DAY, 7 * DAY, 1_800, 600),
        (30 * DAY, 30 * DAY, 7_200, 3_600),
        (SPAN_MAX_S, SPAN_MAX_S, 10_800, 3_600),
        (5 * HOUR, 600, 60, 60),
        (3 * DAY, HOUR, 600, 600),
        (90 * DAY, HOUR, 3_600, 3_600),
    ],
)
def test_a_range_uses_the_finest_buckets_that_are_still_kept(ago_s, span_s, step_s, bucket_s):
    grid = choose_grid(NOW - ago_s, NOW - ago_s + span_s, NOW)
    assert (grid.step_s, grid.bucket_s) == (step_s, bucket_s)
    assert span_s / grid.step_s <= POINTS_MAX


def test_a_period_without_a_bucket_is_a_gap_and_an_idle_one_is_zero():
    busy = {"committed": 15, "aborted": 5, "decide_ms": 400, "decide_ms_max": 90}
    series = series_of("transactions", {0: busy, 20: dict.fromkeys(busy, 0) | {"in_doubt": 2}})

    assert series == {
        "committed": [1.5, None, 0],
        "aborted": [0.5, None, 0],
        "decide_ms": [20, None, None],
        "decide_ms_max": [90, None, None],
        "in_doubt": [None, None, 2],
    }


def test_an_unfinished_point_is_a_rate_over_its_elapsed_time_and_later_ones_are_unknown():
    buckets = {0: {"changes": 300}, 300: {"changes": 120}, 600: {"changes": 7}}
    assert series_of("counters", buckets, step_s=300, until_s=NOW + 420)["changes"] == [1, 1, None]
    assert series_of("counters", buckets, step_s=300, until_s=NOW + 310)["changes"][1] is None


def test_a_queue_rate_covers_only_the_sampled_time():
    series = series_of("queues", {0: {"published": 50, "sampled_s": 10}}, step_s=60, points=1)
    assert series["published"] == [5]


def test_a_rare_event_is_not_rounded_to_zero():
    assert series_of("counters", {0: {"changes": 1}}, step_s=7_200)["changes"][0] > 0


def test_the_hit_rate_is_weighted_by_reads():
    buckets = {0: {"hits": 90, "fetched": 0}, 10: {"hits": 0, "fetched": 10}}
    assert series_of("caches", buckets, step_s=20, points=1)["hit_rate"] == [90]
