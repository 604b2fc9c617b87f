"""The pytest plugin under its former name, for `-p` and `pytest_plugins`."""

from concord_pytest import (
    concord,
    pytest_configure,
    pytest_itemcollected,
    pytest_pycollect_makeitem,
    pytest_runtest_teardown,
)

__all__ = [
    "concord",
    "pytest_configure",
    "pytest_itemcollected",
    "pytest_pycollect_makeitem",
    "pytest_runtest_teardown",
]
