"""Applies a `FenceTrigger` migration for the duration of a test."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.db import connections
from django.db.migrations import Migration
from django.db.migrations.state import ModelState, ProjectState

from coordination.fencing.operations import FenceTrigger
from tests.support.guarded.models import Account, Owner, Savings, Vault


def state() -> ProjectState:
    found = ProjectState()
    for model in (Owner, Account, Savings, Vault):
        found.add_model(ModelState.from_model(model))
    return found


@contextmanager
def fenced(using: str, model: str) -> Iterator[None]:
    """Apply the `FenceTrigger` migration for the duration of the block, then reverse it."""
    migration = Migration("0002_fence", "guarded")
    migration.operations = [FenceTrigger(model)]
    connection = connections[using]
    with connection.schema_editor() as editor:
        migration.apply(state(), editor)
    try:
        yield
    finally:
        with connection.schema_editor() as editor:
            migration.unapply(state(), editor)
