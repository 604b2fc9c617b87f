"""The process that sends one run's workload, watches health, and writes the file `report`."""

import json
import threading
from collections import Counter
from importlib import import_module
from pathlib import Path

import django
from django.db import connection, transaction

from tests.support.celery_outbox.comparison import workload
from tests.support.celery_outbox.comparison.journal import Journal
from tests.support.celery_outbox.comparison.steps import STEPS, Expected, Phase
from tests.support.celery_outbox.comparison.tasks import HAS_CONCORD, SITE, app
from tests.support.waiting import pass_time, until

START_S = 120


class HealthWatch:
    """Collects every problem that health reports, from when it is first ok."""

    def __init__(self):
        from coordination.health.api import read_health

        self._read_health = read_health
        self._problems = set()
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._watch, daemon=True)

    def start(self):
        try:
            until(self._is_ready, within_s=START_S)
        except AssertionError as error:
            error.add_note(repr(self._read_health()))
            raise
        self._thread.start()

    def finish(self):
        assert self._thread.is_alive(), "Reading health has failed."
        self._is_over.set()
        self._thread.join()
        self._collect(self._read_health(fresh=True))
        return sorted(self._problems)

    def _is_ready(self):
        health = self._read_health()
        return not health.problems and health.roles.get("sweep")

    def _watch(self):
        while not self._is_over.wait(1):
            self._collect(self._read_health())

    def _collect(self, health):
        if Path("has been cut").exists():
            return
        self._problems |= {f"{each.cause}: {each.title}" for each in health.problems_and_symptoms}


def run_phase(phase):
    """Take the steps of a phase, and return what they expect."""
    expected = {}
    for name, step in STEPS.items():
        is_supported = step.pools is None or SITE.pool in step.pools
        if step.phase is not phase or not is_supported or name in SITE.left_out:
            continue
        if phase is Phase.SHORT:
            expected |= step.function(name)
            with transaction.atomic():
                expected |= step.function(f"{name} in a transaction")
        else:
            expected |= step.function()
    return expected


def read_outcomes(keys=None):
    """Return what has become of these tasks, or of all, in the form of `Expected`."""
    journal = Journal()
    ids = journal.ids()
    starts = Counter(journal.keys_of("start"))
    errbacks = Counter(journal.keys_of("errback"))
    with connection.cursor() as cursor:
        cursor.execute("SELECT key FROM effect")
        effects = Counter(key for (key,) in cursor)
    outcomes = {}
    for key in ids.keys() if keys is None else ids.keys() & keys:
        stored = app.backend.get_task_meta(ids[key][0], cache=False)
        result = stored["result"]
        outcomes[key] = Expected(
            state=stored["status"],
            result=type(result).__name__ if isinstance(result, BaseException) else result,
            starts=starts[key],
            inline_errbacks=errbacks[key],
            effects=effects[key],
        )
    return outcomes


def wait_for_endings(expected):
    """Wait until each task has its state and its starts. The test compares the rest."""
    waiting = dict(expected)

    def have_ended():
        pass_time(0.1)
        for key, outcome in read_outcomes(waiting.keys()).items():
            if outcome.state == waiting[key].state and outcome.starts >= waiting[key].starts:
                del waiting[key]
        return not waiting

    try:
        until(have_ended)
    except AssertionError as error:
        error.add_note(f"expected: {waiting}\nfound: {read_outcomes(waiting.keys())}")
        raise


def describe(outcomes):
    return {key: outcome._asdict() for key, outcome in outcomes.items()}


def main():
    django.setup()
    if not SITE.has_workload:
        STEPS.clear()
    for addon in SITE.addons:
        import_module(addon.path)
    assert SITE.left_out.keys() <= STEPS.keys(), "`left_out` names a step that does not exist."
    health = HealthWatch() if HAS_CONCORD else None
    if health:
        health.start()
    until(lambda: app.control.ping([workload.WORKER], timeout=0.5), within_s=START_S)

    expected = {}
    for phase in Phase:
        of_phase = run_phase(phase)
        wait_for_endings(of_phase)
        expected |= of_phase
    Path("sent").touch()

    # The test first lets the outbox settle, and stops the worker.
    until(Path("stopped").exists, within_s=600)
    report = {
        "expected": describe(expected),
        "outcomes": describe(read_outcomes()),
        "events": Journal().events(),
        "messages": sum(
            not key.startswith("awaited") for key in Journal().keys_of("after_task_publish")
        ),
        "problems": health.finish() if health else [],
    }
    Path("report").write_text(json.dumps(report))


if __name__ == "__main__":
    main()
