"""The importer's op ids expire by the time of their own shard, and their number is limited."""

from coordination.counters.observe.merged_op_ids import MergedOpIds


def test_a_lagging_shard_keeps_its_op_ids():
    op_ids = MergedOpIds(capacity=10)
    for shard in (0, 1):
        op_ids.add(shard, 0, {("a", "early"): 5, ("a", "late"): 9})
    op_ids.expire(0, now_us=5)

    assert op_ids.known(0, 0) == {("a", "late"): 9}
    assert len(op_ids.known(1, 0)) == 2


def test_a_reused_op_id_does_not_delay_the_expiry_of_others():
    op_ids = MergedOpIds(capacity=10)
    op_ids.add(0, 0, {("a", "reused"): 1, ("a", "other"): 2})
    op_ids.add(0, 0, {("a", "reused"): 9})
    op_ids.expire(0, now_us=5)

    assert op_ids.known(0, 0) == {("a", "reused"): 9}


def test_the_oldest_op_ids_of_the_largest_shard_make_room():
    op_ids = MergedOpIds(capacity=4)
    op_ids.add(0, 0, {("busy", str(number)): number for number in range(4)})
    op_ids.add(1, 0, {("quiet", "0"): 0})

    assert list(op_ids.known(0, 0).values()) == [1, 2, 3]
    assert op_ids.known(1, 0) == {("quiet", "0"): 0}
