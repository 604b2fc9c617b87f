"""Encodes and parses the ZooKeeper nodes that store the result of a finished lock request.

A retry or a delayed duplicate of the request then gets the same result.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

from coordination.connections.zookeeper.requests import Create


class RequestOutcome(StrEnum):
    """How a lock request finished. ZooKeeper stores this so that a retry gets the same result."""

    RELEASED = "released"
    LEFT = "left"
    """The request was never granted, or there was nothing to release."""
    EXPIRED = "expired"
    FORCED = "forced"
    FORCE = "force"
    """The request was an operator's forced release, not an acquire."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredLockResult:
    """The result of a finished lock request, kept in a ZooKeeper node for retries of the
    request.
    """

    outcome: RequestOutcome
    result_ttl_ms: int
    """How long ZooKeeper must keep this result, so that a retry of the request gets it."""
    tokens: Sequence[int] = ()
    """For an operator's forced release, the fencing tokens of the holders that it removed."""


def create_result(
    path: str, outcome: RequestOutcome, *, result_ttl_ms: int, tokens: Sequence[int] = ()
) -> Create:
    """Return the multi() step that stores a finished request's result for its retries."""
    return Create(path=path, data=json.dumps([outcome, result_ttl_ms, list(tokens)]).encode())


def parse_result(data: bytes) -> StoredLockResult:
    """Parse the data of the node that stores a finished request's result for its retries."""
    outcome, result_ttl_ms, tokens = json.loads(data)
    return StoredLockResult(
        outcome=RequestOutcome(outcome), result_ttl_ms=result_ttl_ms, tokens=tokens
    )
