"""The encoding of ZooKeeper paths and claims."""

from dataclasses import replace

import pytest

from coordination.connections.zookeeper.paths import unquote_node_name
from coordination.connections.zookeeper.requests import Stat
from coordination.locks.core.types import ClaimState, LockMode, LockRequest, Resource, ResourceKind
from coordination.locks.stores.zookeeper.claim_nodes import (
    ClaimNode,
    counter_of,
    decode_record,
    epoch_of,
    token_of,
    waiter_record,
)
from coordination.locks.stores.zookeeper.paths import (
    SEQUENCE_MAX,
    LockPaths,
    claim_prefix,
    sequence_exhausted,
    sorted_claim_names,
)

REQUEST = LockRequest(
    resource=Resource(ResourceKind.LOCK, "order:42"),
    id="1f",
    mode=LockMode.EXCLUSIVE,
    ttl_ms=30_000,
    owner="me",
    context="test",
    metadata='{"why": "test"}',
    result_ttl_ms=1_000,
)
BORN = Stat(5, 5, 1_000, 1_000, 0, 0, 0, 7, 0, 0, 5)


@pytest.mark.parametrize("name", ["a/b", "a.b", ".", "..", "/", "ä:b", "%2F", "zookeeper", "a@b,c"])
def test_any_lock_name_encodes_to_a_single_path_segment(name: str) -> None:
    path = LockPaths("/shop").name(Resource(ResourceKind.LOCK, name))

    parent, _, node = path.rpartition("/")
    assert parent == "/shop/concord/lock"
    assert node not in ("", ".", "..")
    assert unquote_node_name(node) == name


def test_persistent_paths_are_listed_parents_first() -> None:
    assert LockPaths("").persistent[0] == "/concord"
    assert LockPaths("/a/b").persistent[:3] == ("/a", "/a/b", "/a/b/concord")


def test_claim_names_sort_by_sequence_and_carry_mode_and_id() -> None:
    nodes = [
        claim_prefix("late-one", LockMode.PERMIT, 5) + "0000000010",
        claim_prefix("first/one", LockMode.SHARED, 1) + "0000000009",
        "not-a-claim",
    ]

    first, late = sorted_claim_names(nodes)

    assert (first.id, first.mode, first.limit) == ("first/one", LockMode.SHARED, 1)
    assert (late.id, late.mode, late.limit) == ("late-one", LockMode.PERMIT, 5)


def test_sequence_exhaustion_is_detected_early() -> None:
    """After the last number, ZooKeeper repeats it forever and the order is lost."""
    prefix = claim_prefix("a", LockMode.EXCLUSIVE, 1)
    assert not sequence_exhausted(sorted_claim_names([f"{prefix}{SEQUENCE_MAX - 1}"]))
    assert sequence_exhausted(sorted_claim_names([f"{prefix}{SEQUENCE_MAX}"]))
    assert not sequence_exhausted([])


def test_a_record_is_read_as_it_was_written() -> None:
    record = replace(
        waiter_record(REQUEST, waiter_ttl_ms=5_000), state=ClaimState.HELD, epoch=3, base=100
    )
    assert decode_record(record.packed()) == record


def test_lease_starts_at_the_last_write_to_its_node() -> None:
    record = waiter_record(REQUEST, waiter_ttl_ms=5_000)
    assert ClaimNode("/a", record, BORN).until_ms == 6_000
    assert ClaimNode("/a", record, BORN._replace(mtime_ms=3_000)).until_ms == 8_000


def test_revoking_does_not_extend_the_lease() -> None:
    held = replace(
        waiter_record(REQUEST, waiter_ttl_ms=0),
        state=ClaimState.HELD,
        lasts_ms=30_000,
        epoch=0,
        base=9,
    )
    claim = ClaimNode("/a", held, BORN)
    asked_back = replace(claim.completed_record(), until_ms=claim.until_ms, revoked_at_ms=2_000)

    later = ClaimNode("/a", asked_back, BORN._replace(mtime_ms=9_000, mzxid=77))

    assert (later.until_ms, later.token, later.since_ms) == (31_000, claim.token, 1_000)


def test_token_base_applies_only_to_its_own_leader_epoch() -> None:
    zxid = (4 << 32) + 17
    assert (epoch_of(zxid), counter_of(zxid)) == (4, 17)
    assert token_of(zxid, epoch=4, base=1_000) == 1_017
    assert token_of(zxid, epoch=3, base=1_000) is None
