"""The ways in which a program undoes its work."""

from contextlib import contextmanager

from django.db import transaction


class PlannedRollback(Exception):
    pass


@contextmanager
def _rolled_back_atomic():
    with transaction.atomic():
        yield
        transaction.set_rollback(True)


@contextmanager
def _rolled_back_savepoint():
    savepoint = transaction.get_connection().savepoint()
    yield
    transaction.savepoint_rollback(savepoint)


SAVEPOINTS = {"atomic": _rolled_back_atomic, "savepoint_rollback": _rolled_back_savepoint}
