"""`@once` does not evaluate a task's annotations."""

from typing import TYPE_CHECKING

from celery import Celery

from coordination.celery_outbox.once.decorator import has_once, once

if TYPE_CHECKING:
    from decimal import Decimal


def test_annotations_may_name_what_only_type_checkers_import():
    @once
    def charge(amount: Decimal) -> None: ...

    assert has_once(Celery(set_as_current=False).task(charge, lazy=False, shared=False))
