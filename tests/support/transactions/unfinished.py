"""A process that exits while one of its generators still holds a lock."""

import subprocess
import sys

PROGRAM = """
import django
from django.conf import settings
settings.configure(COORDINATION=dict(NODE="test", STORES=dict(only={store!r}), DEFAULT="only"))
django.setup()
from coordination import lock
def rows():
    with lock({name!r}):
        yield
unfinished = rows()
next(unfinished)
"""


def end_holding(name: str, store: dict[str, str]) -> None:
    """Run the process, and fail if it does not exit."""
    program = PROGRAM.format(name=name, store=store)
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
