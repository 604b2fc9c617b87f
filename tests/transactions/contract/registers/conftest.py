"""Fixtures for each kind of register: the row, an external register, or one register per vote."""

from typing import Any

import pytest

from tests.support.consensus.fixtures import (
    _quorum_servers,
    elect,
    mixed_quorum,
    postgresql_registers,
    redis_quorum,
    servers_of_quorum,
    zookeeper_registers,
)

__all__ = [
    "_quorum_servers",
    "elect",
    "mixed_quorum",
    "postgresql_registers",
    "redis_quorum",
    "servers_of_quorum",
    "zookeeper_registers",
]

PLACES = {
    "row": (None, "2pc"),
    "zookeeper": ("zookeeper_registers", "2pc"),
    "quorum": ("redis_quorum", "2pc"),
    "3pc": (None, "3pc"),
    "3pc, quorum": ("redis_quorum", "3pc"),
    "paxos": ("redis_quorum", "paxos"),
    "paxos, mixed": ("mixed_quorum", "paxos"),
}


@pytest.fixture(autouse=True)
def _ledgers(ledgers: None) -> None:
    """Provide ledgers to every test in this folder."""


@pytest.fixture(params=PLACES)
def place(request: pytest.FixtureRequest, transactional_db: None) -> dict[str, Any]:
    """Provide the `distributed_transaction` options that select the register."""
    fixture, protocol = PLACES[request.param]
    if fixture is None:
        return {"protocol": protocol}
    register = request.getfixturevalue(fixture)
    if protocol == "paxos":
        return {"protocol": protocol}
    return {"protocol": protocol, "register": register}
