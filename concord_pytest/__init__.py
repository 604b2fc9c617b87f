"""The pytest plugin: provides the fixture `concord` and collects `ParticipantContract` tests.

pytest loads the plugin in every run where Concord is installed, also for projects that do not use
it. So the plugin lives outside `coordination`, and imports that package and Django only when a test
asks for the fixture.
"""

# pytest before version 7 lacks some of the classes in the annotations.
from __future__ import annotations

import inspect
import sys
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
    """Register the `participant_contract` marker, and isolate an app that is loaded already."""
    if (isolation := sys.modules.get("coordination.connections.run_isolation")) is not None:
        isolation.detect()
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
    if _is_contract(obj):
        collected: pytest.Class = pytest.Class.from_parent(collector, name=name, obj=obj)
        return collected
    return None


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark tests whose writes are really committed, so that pytest-django flushes the databases.

    These are the tests of `ParticipantContract` subclasses, and async tests that use the `concord`
    fixture.
    """
    if _is_contract(getattr(item, "cls", None)):
        item.add_marker(pytest.mark.participant_contract)
        _mark_transactional(item, databases="__all__")
    elif _uses_fixture(item) and inspect.iscoroutinefunction(getattr(item, "obj", None)):
        # An async test's queries run in another thread, outside the transaction that the `db`
        # fixture rolls back.
        _mark_transactional(item)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown() -> None:
    """Keep a grant that the test has not released from guarding later tests' writes."""
    if (scopes := sys.modules.get("coordination.connections.django_db.guard_scopes")) is not None:
        scopes.leave_acquired()


def _is_contract(obj: Any) -> bool:
    # `isinstance()` would evaluate a lazy object, such as Django's settings.
    return issubclass(type(obj), type) and bool(vars(obj).get(CONTRACT))


def _uses_fixture(item: pytest.Item) -> bool:
    # A project that does not list the app may have a fixture of its own with this name.
    return "coordination.apps" in sys.modules and "concord" in getattr(item, "fixturenames", ())


def _mark_transactional(item: pytest.Item, **options: str) -> None:
    unmarked = item.get_closest_marker("django_db") is None
    # A plugin that is loaded with `-p` or `pytest_plugins` has the name of its module.
    names = ("django", "pytest_django.plugin")
    if unmarked and any(map(item.config.pluginmanager.hasplugin, names)):
        item.add_marker(pytest.mark.django_db(transaction=True, **options))
