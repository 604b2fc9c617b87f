"""Makes `migrate` record the layout of the stores, and warn of abandoned data and old processes."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from django.core.exceptions import ImproperlyConfigured

from coordination import conf
from coordination.connections.django_db import database, tenants
from coordination.kernel.settings.values import RABBITMQ, ZOOKEEPER
from coordination.routers import LABEL
from coordination.runtime import clock, deadlines

if TYPE_CHECKING:
    from coordination.health.abandoned.history import AbandonedData

DEADLINE_S: Final = 10.0
_FIRST_MIGRATION: Final = "0001_initial"
_LAST_MIGRATION_OF_0_7: Final = "0087_unused_functions"


def warn_after_migrate(*, using: str, **kwargs: Any) -> None:
    """Receive `post_migrate`. Like a system check's warning, the text ignores the verbosity."""
    # `flush` sends the signal too, without a plan.
    if "plan" not in kwargs or database.in_transaction(using) or using in tenants.current():
        return
    _warn("abandoned data", partial(_abandoned_data, using))
    applied = {
        step.name
        for step, is_backwards in kwargs["plan"]
        if step.app_label == LABEL and not is_backwards
    }
    if _LAST_MIGRATION_OF_0_7 in applied and _FIRST_MIGRATION not in applied:
        _warn("outdated processes", partial(_outdated_processes, using))


def _warn(subject: str, find: Callable[[], list[str]]) -> None:
    try:
        warnings = deadlines.run(find, until=clock.monotonic() + DEADLINE_S)
    except ImproperlyConfigured:
        return  # `migrate --skip-checks` works with invalid settings
    except Exception as error:  # noqa: BLE001 - the migrations are applied, so the deploy must go on
        warnings = [f"Concord could not check for {subject}; run `concord doctor`. {error}"]
    sys.stderr.writelines(f"{warning}\n" for warning in warnings)


def _outdated_processes(using: str) -> list[str]:
    from coordination.connections.postgresql.pool import drop_all
    from coordination.doctor import outdated_processes

    if using != conf.current().transactions.using:
        return []
    try:
        found = outdated_processes.check()
    finally:
        drop_all()
    return [f"WARNING: ({warning.id}) {warning.msg}\n\tHINT: {warning.hint}" for warning in found]


def _abandoned_data(using: str) -> list[str]:
    from coordination.connections.postgresql.pool import drop_all
    from coordination.health.abandoned import review

    settings = conf.current()
    stores = settings.stores.values()
    databases = {settings.transactions.using, *(store.using for store in stores)}
    if using not in databases or not review.is_enabled():
        return []
    # `migrate` does not otherwise contact ZooKeeper and RabbitMQ. The health check marks those.
    aliases = [store.alias for store in stores if store.backend not in (ZOOKEEPER, RABBITMQ)]
    try:
        found = review.find_abandoned(fresh=True, mark=aliases)
    finally:
        drop_all()  # the caller may go on to copy or drop a database
    return [_as_text(data) for data in found]


def _as_text(data: AbandonedData) -> str:
    from coordination.health.rules.abandoned_problems import CHECK_ID, abandoned_problem
    from coordination.health.types import Problem

    problem = Problem.from_raw(abandoned_problem(data))
    return (
        f"WARNING: ({CHECK_ID}) {problem.title}. {problem.effect}\n"
        f"\tHINT: {problem.fix} Run: {problem.command}"
    )
