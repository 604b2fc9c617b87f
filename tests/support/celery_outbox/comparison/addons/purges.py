"""Celery's two ways to purge a queue."""

import subprocess
import sys
import tomllib
from importlib.metadata import distributions
from pathlib import Path

from tests.released import ROOT
from tests.support.celery_outbox.comparison import tasks
from tests.support.celery_outbox.comparison.steps import Phase, step, succeeds
from tests.support.celery_outbox.comparison.tasks import HAS_CONCORD, add, app
from tests.support.celery_outbox.comparison.workload import (
    NEVER_RUNS,
    not_consuming,
    wait_for_depth,
    wait_for_end,
)

QUEUE = "purged"


def register_plugins():
    """Give processes in this folder the Celery plugins that installing a checkout would."""
    if any(distributions(name="django-concord")):
        return
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    plugins = project["entry-points"].get("celery.commands", {})
    lines = ["[celery.commands]", *(f"{name} = {path}" for name, path in plugins.items())]
    (folder := Path("plugins-0.dist-info")).mkdir()
    (folder / "METADATA").write_text("Name: plugins\nVersion: 0\n")
    (folder / "entry_points.txt").write_text("\n".join(lines))


def purge_by_command():
    if HAS_CONCORD:
        register_plugins()
    command = "-m", "celery", "--app", tasks.__name__, "purge", "--force", f"--queues={QUEUE}"
    subprocess.run([sys.executable, *command], check=True)


def purged_by(name, purge):
    keys = [f"purged by {name} {number}" for number in range(3)]
    with not_consuming(QUEUE):
        for key in keys:
            add.s(key=key).apply_async(queue=QUEUE)
        wait_for_depth(QUEUE, len(keys))
        purge()
        wait_for_depth(QUEUE, 0)
    add.s(key=f"after {name}").apply_async(queue=QUEUE)
    wait_for_end(f"after {name}")
    return dict.fromkeys(keys, NEVER_RUNS) | {f"after {name}": succeeds(0)}


@step(Phase.ALONE)
def purges():
    return purged_by("the command", purge_by_command) | purged_by("control", app.control.purge)
