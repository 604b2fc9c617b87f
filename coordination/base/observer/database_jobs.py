"""Describes the background work that every database needs, such as relaying its outbox."""

import threading
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from coordination.base.observer.poller import Poller
from coordination.base.observer.polling_loop import DueWork, run_when_due


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseJob:
    """One kind of work, for any database."""

    name: str
    """The start of a label for logs, which the alias completes."""
    step: Callable[[str], int]
    """Does one batch in the given database, and returns how many items it processed."""
    work: DueWork
    due_databases_sql: str | None = None
    """Selects the names of the server's databases with due work, if any session can see that."""

    def run(self, stop: threading.Event, using: str, poller: Poller | None = None) -> None:
        """Do the work of one database in this thread, until `stop` is set."""
        name = f"{self.name} {using!r}"
        step = partial(self.step, using)
        run_when_due(name, step, self.work, poller=poller, stop=stop)


def prepared_branch_job(
    name: str, step: Callable[[str], int], *, prefix: str, age_s: float, poll_s: float
) -> DatabaseJob:
    """Return a job that is due while a branch with this prefix has been prepared for `age_s`."""
    branches = f"FROM pg_prepared_xacts WHERE starts_with(gid, '{prefix}')"
    due_at = f"prepared + interval '{age_s} s'"
    next_due = f"SELECT min({due_at}) {branches} AND database = current_database()"
    return DatabaseJob(
        name=name,
        step=step,
        work=DueWork(sql=next_due, poll_s=poll_s, is_urgent=True),
        due_databases_sql=f"SELECT database {branches} AND {due_at} <= clock_timestamp()",
    )
