"""Runs the contract tests of guarded rows in a process whose default database is MySQL.

Django accepts PyMySQL only after a change to `sys.modules`, which must not reach other tests.
"""

import inspect
import itertools
from importlib import import_module

import django
import pytest

MODULES = ("fencing.test_lost_updates", "versions.test_rollbacks", "versions.test_saving")
NOT_ON_MYSQL = (
    "failed_commit",  # MySQL checks foreign keys at once, not at the commit
    "is_one_statement",  # text is compared under a row lock
    "'ratio': nan",  # MySQL cannot store NaN
    "too_deep",  # MariaDB stores JSON up to a depth of 32
    "tmp_path",
    "on_postgresql",
)


def cases(test):
    """Yield the test's keyword arguments, one dict for each combination of its parameters."""
    if "using" not in inspect.signature(test).parameters:
        return  # it needs no database, or a particular one
    axes = []
    for mark in getattr(test, "pytestmark", ()):
        if mark.name != "parametrize" or mark.args[0] == "using":
            return
        names, values = mark.args
        if isinstance(names, str):
            names, values = (names,), [(value,) for value in values]
        axes.append([dict(zip(names, value, strict=True)) for value in values])
    for parts in itertools.product(*axes):
        arguments = {name: value for part in parts for name, value in part.items()}
        described = f"{test.__name__}{inspect.signature(test)} {arguments}"
        if not any(word in described for word in NOT_ON_MYSQL):
            yield arguments


def case_only_change_is_a_conflict(using):
    from coordination.exceptions import ConflictError
    from tests.support.guarded.models import Account

    row = Account.objects.fenced(5).create(name="a")
    Account.objects.fenced(5).update(name="A")
    with pytest.raises(ConflictError, match="name changed"):
        row.save(token=6, using=using)


def optimistic_names_are_refused(using):
    from coordination import optimistic
    from coordination.exceptions import NotSupportedByStore

    with pytest.raises(NotSupportedByStore, match="mysql"):
        optimistic("name", using="database")


def main():
    django.setup()
    from django.db import connection

    from tests.support.guarded.installing import tables
    from tests.support.guarded.models import TABLES

    tests = [case_only_change_is_a_conflict, optimistic_names_are_refused]
    for name in MODULES:
        module = import_module("tests.{}.contract.{}".format(*name.split(".")))
        tests += [test for name, test in vars(module).items() if name.startswith("test_")]
    passed = 0
    with tables("default"):
        for test in tests:
            for arguments in cases(test):
                print(test.__name__, arguments)
                test(using="default", **arguments)
                passed += 1
                with connection.cursor() as cursor:
                    for model in reversed(TABLES):
                        cursor.execute(f"DELETE FROM {model._meta.db_table}")
    print(passed)


if __name__ == "__main__":
    main()
