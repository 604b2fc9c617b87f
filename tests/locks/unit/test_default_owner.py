"""A lock's default owner names the task, command or script that holds it."""

import sys

import pytest

from coordination.locks.client.request_builder import _default_owner
from coordination.runtime.process_identity import identity
from coordination.runtime.task_names import running_task


@pytest.mark.parametrize(
    ("argv", "prefix"),
    [
        (["/srv/import prices.py", "secret"], "import_prices.py@"),
        (["./manage.py", "close_books", "secret"], "close_books@"),
        (["/lib/django/__main__.py", "shell"], "shell@"),
        (["manage.py", "--password=secret"], "manage.py@"),
        (["/srv/reports/__main__.py"], "reports@"),
        (["-c"], ""),
        ([], ""),
    ],
)
def test_the_owner_begins_with_the_task_or_else_the_program(monkeypatch, argv, prefix):
    monkeypatch.setattr(sys, "argv", argv)
    assert _default_owner("0" * 24).startswith(prefix + identity())
    with running_task("shop.ship"):
        assert _default_owner("0" * 24).startswith(f"shop.ship@{identity()}")
