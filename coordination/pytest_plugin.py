"""The pytest plugin: provides the fixture `concord` and collects participant contracts.

It is loaded in every run of pytest where Concord is installed, so it imports Django only when a
test asks for the fixture.
"""

import inspect
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from coordination.testing import Sandbox

pytest.register_assert_rewrite("coordination.testing")

CONTRACT = "is_participant_contract"


@pytest.fixture
def concord(db: None) -> Iterator["Sandbox"]:
    """Give the test its own locks, counters, queues and caches. Needs pytest-django."""
    from coordination.testing.sandbox import sandbox

    with sandbox() as isolated:
        yield isolated


def pytest_configure(config: pytest.Config) -> None:
    """Make the mark of contracts known."""
    config.addinivalue_line(
        "markers", "participant_contract: a check of what a participant has to keep"
    )


def pytest_pycollect_makeitem(
    collector: pytest.Module | pytest.Class, name: str, obj: Any
) -> pytest.Class | None:
    """Collect a contract whatever `python_classes` says, but not the class that others build on."""
    if isinstance(obj, type) and vars(obj).get(CONTRACT):
        collected: pytest.Class = pytest.Class.from_parent(collector, name=name, obj=obj)
        return collected
    return None


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark the tests that commit for real, so that pytest-django flushes the databases."""
    if getattr(getattr(item, "cls", None), CONTRACT, False):
        item.add_marker(pytest.mark.participant_contract)
        _mark_transactional(item, databases="__all__")
    elif "concord" in getattr(item, "fixturenames", ()) and inspect.iscoroutinefunction(
        getattr(item, "obj", None)
    ):
        # Its queries run in another thread, outside the transaction that `db` rolls back.
        _mark_transactional(item)


def _mark_transactional(item: pytest.Item, **options: str) -> None:
    unmarked = item.get_closest_marker("django_db") is None
    if unmarked and item.config.pluginmanager.hasplugin("django"):
        item.add_marker(pytest.mark.django_db(transaction=True, **options))
