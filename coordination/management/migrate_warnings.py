"""Makes `migrate` record the layout of the stores, and warn of abandoned data."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from django.core.exceptions import ImproperlyConfigured

from coordination import conf
from coordination.connections.django_db import database, tenants
from coordination.kernel.settings.values import RABBITMQ, ZOOKEEPER
from coordination.runtime import clock, deadlines

if TYPE_CHECKING:
    from coordination.health.abandoned.history import AbandonedData

DEADLINE_S: Final = 10.0


def warn_after_migrate(*, using: str, **kwargs: Any) -> None:
    """Receive `post_migrate`. Like a system check's warning, the text ignores the verbosity."""
    # `flush` sends the signal too, without a plan.
    if "plan" not in kwargs or database.in_transaction(using) or using in tenants.current():
        return
    warn("check for abandoned data", partial(_abandoned_data, using))


def warn(action: str, find: Callable[[], list[str]]) -> None:
    """Print the warnings that `find` returns, or that `action` has failed."""
    try:
        warnings = deadlines.run(find, until=clock.monotonic() + DEADLINE_S)
    except ImproperlyConfigured:
        return  # `migrate --skip-checks` works with invalid settings
    except Exception as error:  # noqa: BLE001 - the migrations are applied, so the deploy must go on
        warnings = [f"Concord could not {action}; run `concord doctor`. {error}"]
    sys.stderr.writelines(f"{warning}\n" for warning in warnings)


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
