"""Keeps the garbage collector out of a call that a test interrupts."""

import gc
from contextlib import contextmanager


@contextmanager
def without_collection():
    """Otherwise the exception may hit the finalizer of an unrelated object, which cannot raise."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()
