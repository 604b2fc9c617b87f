"""Runs the workload on a site twice at the same time: with plain Celery, and with the outbox."""

import json
from contextlib import ExitStack
from importlib.util import find_spec
from typing import NamedTuple

from tests.support.celery_outbox.database_route import DatabaseRoute
from tests.support.celery_outbox.site import CelerySite, create_site
from tests.support.environment import missing
from tests.support.scratch_databases import migrated_template
from tests.support.waiting import until

PACKAGE = "tests.support.celery_outbox.comparison"
#: The caller's own waits end sooner, and say what is missing.
WORKLOAD_S = 480
_WORKER = (
    "-m",
    "celery",
    "--app",
    f"{PACKAGE}.tasks",
    "worker",
    "--loglevel=INFO",
    "--without-mingle",
    "--without-gossip",
)
# A task that its own transaction waits for has no row.
_ROWS = "SELECT state FROM concord_celery_message WHERE task <> 'awaited'"
_UNFINISHED = """
SELECT task, state, sends FROM concord_celery_message WHERE state IN ('saved', 'sent', 'running')"""


class Report(NamedTuple):
    """What one run has done. The first three fields are dictionaries by the task's key."""

    expected: dict
    outcomes: dict
    events: dict
    messages: int
    problems: list


class Run(CelerySite):
    """One half of a comparison, with its own database, broker and result backend."""

    def start_processes(self, site, stack, *, has_concord):
        settings = _settings(site, has_concord=has_concord)
        self._route = stack.enter_context(DatabaseRoute(self)) if site.has_outage else None
        self._is_cut = False
        database = {"DATABASES": self._route.databases} if site.has_outage else {}
        queues = ["celery", *(name for addon in site.addons for name in addon.consumed)]
        if has_concord:
            command = "run" if site.has_observer else "sweep"
            self.start("concord", "-m", "django", "concord", "--skip-checks", command, **settings)
        self._worker = self.start(
            "worker",
            *_WORKER,
            "--hostname=worker@compared",
            f"--pool={site.pool}",
            *([f"--queues={','.join(queues)}"] if site.has_workload else []),
            f"--concurrency={1 if site.pool == 'solo' else 3}",
            "--prefetch-multiplier=2",
            *site.worker_options,
            **settings | database | site.worker_settings,
        )
        for queue in filter(None, (addon.foreign_queue for addon in site.addons)):
            options = f"--hostname={queue}@foreign", f"--queues={queue}", "--pool=solo"
            self.start("foreign", *_WORKER, *options, **_settings(site, has_concord=False))
        self._caller = self.start("caller", "-m", f"{PACKAGE}.caller", **settings)

    def has_sent_workload(self):
        for process in (self._caller, self._worker):
            assert process.popen.poll() is None, f"{self.folder}:\n{process.log()[-6000:]}"
        self._follow_outage()
        return (self.folder / "sent").exists()

    def _follow_outage(self):
        if (is_cut := (self.folder / "cut").exists()) and not self._is_cut:
            self._route.cut()
            (self.folder / "has been cut").touch()
        elif self._is_cut and not is_cut:
            self._route.heal()
        self._is_cut = is_cut

    def wait_for_rows(self):
        """Wait until the sweeper has nothing left that it could send again."""
        try:
            self.wait(lambda: not self.sql(_UNFINISHED))
        except AssertionError as error:
            error.add_note(str(self.sql(_UNFINISHED)))
            raise

    def stop_worker(self):
        """Begin a warm shutdown, after which the worker has sent its last signals."""
        self._worker.popen.terminate()

    def report(self):
        self.wait(lambda: self._worker.popen.poll() is not None)
        self.open_gate("stopped")
        self.wait(lambda: self._caller.popen.poll() is not None)
        assert self._caller.popen.returncode == 0, self._caller.log()
        return Report(**json.loads((self.folder / "report").read_text()))


class Comparison(NamedTuple):
    plain: Report
    outbox: Report
    states: list
    """The state of each message that the outbox has saved."""


def run_both(request, site):
    """Run the workload on a `ComparedSite`."""
    for library in (library for addon in site.addons for library in addon.libraries):
        if find_spec(library) is None:
            missing(library)
    with ExitStack() as stack:
        outbox = _create_run(request, stack, site, has_concord=True)
        plain = _create_run(request, stack, site, has_concord=False)
        runs = (plain, outbox)
        # Unlike `all`, `min` checks both runs, so that a failure of either shows at once.
        until(lambda: min(run.has_sent_workload() for run in runs), within_s=WORKLOAD_S)
        outbox.wait_for_rows()
        assert not (moves := outbox.illegal_moves()), moves
        for run in runs:
            run.stop_worker()
        states = [state for (state,) in outbox.sql(_ROWS)]
        return Comparison(plain=plain.report(), outbox=outbox.report(), states=states)


def _settings(site, *, has_concord):
    apps = [app for addon in site.addons for app in addon.apps]
    return {
        "outbox": has_concord,
        "COMPARED_SITE": site.name,
        "INSTALLED_APPS": [*(["coordination"] * has_concord), *apps, f"{PACKAGE}.tasks"],
        "SILENCED_SYSTEM_CHECKS": [] if site.has_observer else ["concord.W145"],
        **site.settings,
    }


def _create_run(request, stack, site, *, has_concord):
    kind = "outbox" if has_concord else "plain"
    template = migrated_template() if has_concord else "template0"
    run = create_site(request, stack, site.broker, prefix=kind, template=template, site_class=Run)
    run.start_processes(site, stack, has_concord=has_concord)
    return run
