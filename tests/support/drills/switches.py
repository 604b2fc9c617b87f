"""Turns a fault on and off for every process of the site, which share a working directory."""

from contextlib import contextmanager
from functools import partial
from pathlib import Path

from tests.support.waiting import until


def is_on(fault):
    return Path(f"{fault}.fault").exists()


@contextmanager
def switched_on(fault):
    """Turn the fault on during the block, and yield a function that turns it off sooner."""
    path = Path(f"{fault}.fault")
    path.touch()
    switch_off = partial(path.unlink, missing_ok=True)
    try:
        yield switch_off
    finally:
        switch_off()


def hang_while(fault):
    until(lambda: not is_on(fault), within_s=3600)
