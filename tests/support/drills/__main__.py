"""Runs the drills that are named as `module.function` at the same time, and then awaits OK."""

import sys
from concurrent.futures import ThreadPoolExecutor, wait
from importlib import import_module

import django

from tests.support.waiting import until

django.setup()

from coordination.health.api import read_health  # noqa: E402
from tests.support.drills import watching  # noqa: E402


def is_healthy():
    health = read_health()
    return health.status == "ok" and all(health.roles.values()) and not health.unknown


def run(name):
    module, _, function = name.partition(".")
    getattr(import_module(f"{__package__}.{module}_drills"), function)()


until(is_healthy, within_s=watching.WAIT_S)
seen = {}
with ThreadPoolExecutor(len(sys.argv)) as pool:
    drills = {name: pool.submit(run, name) for name in sys.argv[1:]}
    while wait(drills.values(), timeout=1).not_done:
        seen |= {problem.key: problem for problem in read_health().problems}
failed = {name: repr(error) for name, drill in drills.items() if (error := drill.exception())}
false_alarms = [str(each.title) for each in seen.values() if not watching.is_expected(each)]
assert not failed and not false_alarms, (failed, false_alarms, read_health().problems)  # noqa: PT018
until(lambda: read_health().status == "ok", within_s=watching.WAIT_S)
