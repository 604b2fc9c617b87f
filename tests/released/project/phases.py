"""Run phases of the scenarios: `python phases.py released|current`.

Each phase is reported in `<phase>.json`.
"""

import json
import os
import sys
import traceback
from importlib import import_module
from pathlib import Path

import crashes
import django
from django.db import connections

import coordination

# A module is imported only if it is needed, because a release cannot import the later ones.
MODULES = (
    "scenarios",
    "security",
    "monitoring",
    "failures",
    "open_transactions",
    "queued_work",
    "packed_history",
    "interrupted_work",
    "shared_commits",
    "deferred_work",
    "controlled_tasks",
    "store_upkeep",
    "celery_outbox",
    "follow_ups",
    "safe_defaults",
)
FENCE_TRIGGER = """
from django.db import migrations

from coordination.fencing.operations import FenceTrigger


class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [FenceTrigger("account")]
"""


def run(phase, instances):
    saved = {} if phase == "write" else json.loads(Path("write.json").read_text())["results"]
    results, errors = {}, {}
    for name, scenario in instances.items():
        if hasattr(scenario, phase) and (phase == "write" or name in saved):
            try:
                results[name] = getattr(scenario, phase)(*([saved[name]] if saved else []))
            except BaseException:  # noqa: BLE001  pytest.raises fails with a BaseException
                errors[name] = traceback.format_exc()
    Path("report").write_text(json.dumps({"results": results, "errors": errors}))
    Path("report").rename(f"{phase}.json")


def copy_database(source, target):
    connections.close_all()
    template, name = (connections[alias].settings_dict["NAME"] for alias in (source, target))
    with connections["default"].cursor() as cursor:
        cursor.execute(f"DROP DATABASE {name}")
        cursor.execute(f"CREATE DATABASE {name} TEMPLATE {template}")


def main(version):
    tree = os.environ["PYTHONPATH"].split(os.pathsep)[0]
    assert Path(coordination.__file__).parents[1] == Path(tree)
    django.setup()
    scenarios = import_module("scenarios")
    instances = {}
    for name in scenarios.settings.SERVERS["scenarios"]:
        kind, _, variant = name.partition("-")
        module = next(it for it in map(import_module, MODULES) if hasattr(it, kind))
        instances[name] = getattr(module, kind)(variant)
    if version == "released":
        crashes.server()
        scenarios.manage("makemigrations", "shop")
        Path("shop/migrations/0002_trigger.py").write_text(FENCE_TRIGGER)
    for alias in scenarios.settings.DATABASES:
        if alias == "archive" and version == "released":
            copy_database("shop", alias)  # This is much faster than migrating.
        else:
            scenarios.manage("migrate", "--database", alias)
    run("write" if version == "released" else "read", instances)
    if version == "released":
        os._exit(0)  # without releasing its locks
    node = scenarios.settings.COORDINATION["NODE"]
    queues = ",".join(
        ["celery", *(f"{node}.{it}" for it in ("prepare", "finish", "decide", "call"))]
    )
    quiet = ("--without-gossip", "--without-mingle", "--without-heartbeat")
    worker = ("celery", "--app=shop:app", "worker", "--pool=solo", f"--queues={queues}", *quiet)
    with scenarios.running(*worker, CELERY_SKIP_CHECKS="1"):
        with scenarios.task_worker("default"), scenarios.task_worker("redis"):
            run("consume", instances)
        with scenarios.concord("sweep"):
            run("recover", instances)


if __name__ == "__main__":
    main(sys.argv[1])
