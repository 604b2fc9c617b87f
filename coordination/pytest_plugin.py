"""The pytest plugin: provides the fixture `concord` and collects `ParticipantContract` tests.

pytest loads the plugin in every run where Concord is installed, so the plugin imports Django only
when a test asks for the fixture.
"""

# pytest before version 7 lacks some of the classes in the annotations.
from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from coordination.testing import Sandbox

pytest.register_assert_rewrite("coordination.testing")

CONTRACT = "is_participant_contract"


@pytest.fixture
def concord(db: None) -> Iterator[Sandbox]:
    """Give the test its own locks, counters, queues and caches. Needs pytest-django."""
    from coordination.testing.queue_sandbox import sandbox

    with sandbox() as isolated:
        yield isolated


def pytest_configure(config: pytest.Config) -> None:
    """Register the `participant_contract` marker."""
    config.addinivalue_line(
        "markers",
        "participant_contract: a test of the rules that every transaction participant must follow",
    )


def pytest_pycollect_makeitem(
    collector: pytest.Module | pytest.Class, name: str, obj: Any
) -> pytest.Class | None:
    """Collect each subclass of `ParticipantContract`, even if `python_classes` does not match
    it.
    """
    if isinstance(obj, type) and vars(obj).get(CONTRACT):
        collected: pytest.Class = pytest.Class.from_parent(collector, name=name, obj=obj)
        return collected
    return None


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark tests whose writes are really committed, so that pytest-django flushes the databases.

    These are the tests of `ParticipantContract` subclasses, and async tests that use the `concord`
    fixture.
    """
    if getattr(getattr(item, "cls", None), CONTRACT, False):
        item.add_marker(pytest.mark.participant_contract)
        _mark_transactional(item, databases="__all__")
    elif "concord" in getattr(item, "fixturenames", ()) and inspect.iscoroutinefunction(
        getattr(item, "obj", None)
    ):
        # An async test's queries run in another thread, outside the transaction that the `db`
        # fixture rolls back.
        _mark_transactional(item)


def _mark_transactional(item: pytest.Item, **options: str) -> None:
    unmarked = item.get_closest_marker("django_db") is None
    # A plugin that is loaded with `-p` or `pytest_plugins` has the name of its module.
    names = ("django", "pytest_django.plugin")
    if unmarked and any(map(item.config.pluginmanager.hasplugin, names)):
        item.add_marker(pytest.mark.django_db(transaction=True, **options))
