"""Makes `migrate` work on a database whose tables differ from its recorded migrations."""

import sys
from collections.abc import Sequence
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db import connections, router
from django.db.migrations import Migration
from django.db.migrations.loader import MigrationLoader

from coordination import conf
from coordination.routers import LABEL

_NAMES_MAX: Final = 3


def repair_before_migrate(
    *, using: str, plan: Sequence[tuple[Migration, bool]] = (), verbosity: int = 1, **kwargs: Any
) -> None:
    """Receive `pre_migrate`, because the planned migrations build on the recorded ones."""
    from coordination.migrations._repair import repair
    from coordination.migrations._reversal import fit_reversal

    try:
        conf.current()
    except ImproperlyConfigured:
        return  # `migrate --skip-checks` works with invalid settings
    if not router.allow_migrate(using, LABEL):
        return
    history = _load_history()
    if not history:  # MIGRATION_MODULES disables them
        return
    reversals = [step for step, is_backwards in plan if is_backwards and step.app_label == LABEL]
    if reversals:
        fit_reversal(connections[using], planned=reversals, history=history)
        return
    created = repair(connections[using], history)
    if created and verbosity:
        names = ", ".join(created[:_NAMES_MAX])
        if len(created) > _NAMES_MAX:
            names += f" and {len(created) - _NAMES_MAX} more"
        output = kwargs.get("stdout") or sys.stdout
        output.write(f"  Repaired Concord's schema in {using!r}, which lacked {names}.\n")


def _load_history() -> list[Migration]:
    loader = MigrationLoader(None, load=False, ignore_no_migrations=True)
    loader.load_disk()
    return [step for (app, _), step in sorted(loader.disk_migrations.items()) if app == LABEL]
