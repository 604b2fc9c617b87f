"""Chooses the databases that the sweeper and the observer only visit."""

from django.db import connections

from coordination import conf
from coordination.connections import visits
from coordination.connections.django_db.database import is_postgresql
from coordination.connections.django_db.introspection import writable_aliases
from coordination.kernel.settings.values import DATABASE
from coordination.transactions.participants.registry import registered


def of_sweeper() -> visits.VisitPlan:
    """Return a plan that keeps a few sessions, so that recovery works on a full server."""
    return visits.make_plan(_visited(), connections.settings, kept_max=visits.KEPT_PER_SERVER)


def of_observer() -> visits.VisitPlan:
    """Return a plan that keeps no session."""
    return visits.make_plan(_visited(), connections.settings, kept_max=0)


def _visited() -> list[str]:
    """Return the PostgreSQL aliases without the coordinator or a store, those of commits first."""
    settings = conf.current()
    constantly_used = {each.using for each in settings.stores.values() if each.backend == DATABASE}
    constantly_used.add(settings.transactions.using)
    in_commits = {*settings.atomic_databases, *(each.using for each in registered().values())}
    others = [alias for alias in writable_aliases() if alias not in constantly_used]
    return sorted(filter(is_postgresql, others), key=lambda alias: alias not in in_commits)
