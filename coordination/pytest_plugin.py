"""The pytest plugin: provides the fixture `concord` and collects participant contracts.

It is loaded in every run of pytest where Concord is installed, so it imports Django only when a
test asks for the fixture.
"""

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
    """A contract commits for real, in every database: tell pytest-django, if it is there."""
    if not getattr(getattr(item, "cls", None), CONTRACT, False):
        return
    item.add_marker(pytest.mark.participant_contract)
    unmarked = item.get_closest_marker("django_db") is None
    if unmarked and item.config.pluginmanager.hasplugin("django"):
        item.add_marker(pytest.mark.django_db(transaction=True, databases="__all__"))
