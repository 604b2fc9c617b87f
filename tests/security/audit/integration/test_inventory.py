"""Every public function of an operations module is either audited or listed here as read-only."""

import inspect
from importlib import import_module
from pathlib import Path

import pytest

import coordination
from coordination.counters.operations import DisplayedCounter
from coordination.exceptions import NotPermitted
from coordination.locks.operations import ExpectedLockState
from coordination.queues.bulk.tables import BulkAction
from coordination.queues.operations import BulkRequest, QueueRef
from coordination.queues.selection import Selection
from tests.support.audit_log import outcomes

MODULES = [
    *(
        f"{path.parent.name}.operations"
        for path in Path(coordination.__file__).parent.glob("*/operations.py")
    ),
    "queues.selection",
]
READERS = {
    "caches.operations": {"get_cache", "nodes", "find"},
    "consensus.operations": {"new_incarnation", "acceptor_statuses"},
    "locks.operations": {"read_lock"},
    "queues.operations": {"stats", "capabilities", "find_message", "source_queues", "get_bulk"},
    "queues.selection": {"preview", "export", "encode_previewed"},
}
REF = QueueRef(store="redis", name="mail")
ARGUMENTS = {
    "displayed": DisplayedCounter(name="stock", store="redis", value=1),
    "expected": ExpectedLockState(kind="lock", name="a", store="redis", tokens=frozenset()),
    "ref": REF,
    "request": BulkRequest(op="a" * 8, verb=BulkAction.PURGE, place=REF, at_most=1),
    "selection": Selection(queue=REF),
    "verb": BulkAction.PURGE,
}


def operations():
    for module_name in MODULES:
        module = import_module(f"coordination.{module_name}")
        for name, function in inspect.getmembers(module, inspect.isfunction):
            is_public = function.__module__ == module.__name__ and not name.startswith("_")
            if is_public and name not in READERS.get(module_name, ()):
                yield function


def test_read_only_refuses_and_records_every_operation(transactional_db, settings):
    settings.COORDINATION = settings.COORDINATION | {"READ_ONLY": True}
    stock = coordination.counter("stock")
    functions = [*operations(), coordination.lock.force_release, coordination.lock.request_revoke]
    methods = [stock.adjust, stock.reset_from, stock.delete_if]
    for count, function in enumerate([*functions, *methods], start=1):
        parameters = inspect.signature(function).parameters.values()
        required = [each.name for each in parameters if each.default is each.empty]
        required += ["actor"] if function == coordination.lock.request_revoke else []

        with pytest.raises(NotPermitted):
            function(**{name: ARGUMENTS.get(name, "x") for name in required})

        assert len(outcomes()) == count, function
    assert len(functions) > 25
