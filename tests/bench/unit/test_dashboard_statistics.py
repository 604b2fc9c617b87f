"""The dashboard benchmark's statistics, and its counts of requests on the wire."""

from io import BytesIO

from bench.dashboard.counting_proxy import postgresql_messages, redis_messages
from bench.dashboard.figures import Totals, paint_delays, percentile, ratios


def test_percentiles_use_the_nearest_rank():
    values = list(range(200, 0, -1))
    assert [percentile(values, each) for each in (50, 95, 99, 100)] == [100, 190, 198, 200]
    assert percentile([3, 1, 2], 95) == 3
    assert percentile([], 50) is None


def test_a_skipped_value_counts_until_the_next_frame_and_an_unpainted_one_is_left_out():
    changes = {1: 100, 2: 110, 3: 120, 4: 130}
    paints = [(0, 105), (1, 140), (1, 150), (3, 200)]
    assert paint_delays(changes, paints) == [40, 90, 80]


def test_rates_are_increases_per_second():
    earlier, later = Totals(at=10, counts={"queries": 50}), Totals(at=14, counts={"queries": 250})
    assert later.rates_since(earlier) == {"queries": 50}


def test_growth_from_zero_has_no_ratio():
    many, one = {"a": 30, "b": 0, "c": 5, "d": None}, {"a": 20, "b": 0, "c": 0, "d": 1}
    assert ratios(many, one) == {"a": 1.5, "b": 1, "c": None, "d": None}


def test_simple_and_prepared_statements_count_once_each():
    def message(kind, body):
        return kind + (len(body) + 4).to_bytes(4) + body

    kinds = (b"", b"p", b"Q", b"P", b"B", b"E", b"S", b"X")
    sent = [message(kind, b"QE\0") for kind in kinds]
    parsed = list(postgresql_messages(BytesIO(b"".join(sent))))
    assert [data for data, _ in parsed] == sent
    assert [data[:1] for data, is_request in parsed if is_request] == [b"Q", b"E"]


def test_pipelined_redis_commands_count_once_each():
    sent = [b"*2\r\n$4\r\nECHO\r\n$6\r\n\r\n*1\r\n\r\n", b"*1\r\n$4\r\nPING\r\n"]
    assert list(redis_messages(BytesIO(b"".join(sent)))) == [(each, True) for each in sent]
