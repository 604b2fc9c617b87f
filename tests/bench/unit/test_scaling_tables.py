"""The scaling benchmark compares each broker's cases with that broker's single worker."""

from bench.harness.chunks import Chunk, Series
from bench.scaling.tables import aim_of, case_name, table_of


def measured(operations_by_case):
    series = {}
    for (broker, workers), operations in operations_by_case.items():
        chunk = Chunk(latencies=(0.1,) * operations, elapsed=1, cpu=0)
        series[case_name(broker, workers)] = Series(case_name(broker, workers), [chunk] * 3)
    return series


def test_aim_is_four_workers_against_one_of_the_same_broker():
    series = measured({("redis", 1): 16, ("redis", 4): 64, ("rabbitmq", 1): 8, ("rabbitmq", 4): 16})

    aims = [aim_of(broker, table_of(broker, series)) for broker in ("redis", "rabbitmq")]

    assert [(aim.got, aim.reached) for aim in aims] == [(4, True), (2, False)]


def test_broker_that_was_not_measured_misses_its_aim():
    table = table_of("rabbitmq", measured({("redis", 1): 16}))

    assert table.rows() == []
    assert aim_of("rabbitmq", table).got is None
