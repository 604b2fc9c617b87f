"""The transactions of Django's `TestCase`, which this suite's own `db` fixture does not open."""

from contextlib import contextmanager

from django.test import TestCase


@contextmanager
def as_test_case(*aliases):
    """Run the body as a test of a `TestCase` that uses these databases."""

    class Case(TestCase):
        databases = frozenset(aliases)

    atomics = Case._enter_atomics()
    try:
        yield
    finally:
        Case._rollback_atomics(atomics)
