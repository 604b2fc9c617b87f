"""The store under test, and a separate ring for each test."""

import secrets
from collections.abc import Callable, Iterator

import pytest

from coordination.membership.api import Membership

STORES = ["redis", "zookeeper"]


@pytest.fixture(params=STORES)
def using(request: pytest.FixtureRequest) -> str:
    if request.param == "zookeeper":
        request.getfixturevalue("zookeeper_store")
    alias: str = request.param
    return alias


@pytest.fixture
def name() -> str:
    return f"test:{secrets.token_hex(6)}"


@pytest.fixture
def made(using: str, name: str) -> Iterator[Callable[[], Membership]]:
    """Create memberships of this test's ring, which leave when the test ends."""
    all_: list[Membership] = []

    def make() -> Membership:
        all_.append(Membership(name, using=using))
        return all_[-1]

    yield make
    for each in all_:
        each.leave()
