"""The scaling benchmark compares each broker's cases with that broker's single worker."""

from bench.harness.chunks import Chunk, Series
from bench.scaling.tables import case_name, table_of


def measured(operations_by_case):
    series = {}
    for (broker, workers), operations in operations_by_case.items():
        chunk = Chunk(latencies=(0.1,) * operations, elapsed=1, cpu=0)
        series[case_name(broker, workers)] = Series(case_name(broker, workers), [chunk] * 3)
    return series


def test_four_workers_are_compared_with_one_of_the_same_broker():
    series = measured({("redis", 1): 16, ("redis", 4): 64, ("rabbitmq", 1): 8, ("rabbitmq", 4): 16})

    assert table_of("redis", series).speed(case_name("redis", 4)) == 4
    assert table_of("rabbitmq", series).speed(case_name("rabbitmq", 4)) == 2


def test_broker_that_was_not_measured_has_no_rows():
    table = table_of("rabbitmq", measured({("redis", 1): 16}))

    assert table.rows() == []
