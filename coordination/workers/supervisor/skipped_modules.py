"""Finds the modules whose periodic tasks or consumers this process has not loaded.

Concord reports such a module instead of importing it, because the project may import it only under
a condition, such as in production.
"""

import sys
from typing import Final

from django.apps import apps

from coordination import conf
from coordination.connections.backend_settings import task_entries
from coordination.kernel.decorator_uses import modules_using
from coordination.queues.app_modules import CONSUMER_MODULES, TASK_MODULES
from coordination.security.redaction import redact_text
from coordination.security.tracebacks import error_text
from coordination.workers.heartbeats.types import SkippedModule
from coordination.workers.supervisor.project_sources import read_sources

CHECK_ID: Final = "concord.W076"
_ERROR_CHARS_MAX: Final = 200


def skipped_modules(*, with_tasks: bool = True) -> tuple[SkippedModule, ...]:
    """Import each app's `consumers` and `tasks`, and return what failed or was not reached.

    The supervisor leaves the tasks to the sweeper, because every forked role would share whatever
    their modules create on import.
    """
    if conf.is_silenced(CHECK_ID):
        return ()
    kinds = [CONSUMER_MODULES]
    if with_tasks and task_entries():
        kinds.append(TASK_MODULES)
    sources = read_sources()
    skipped: dict[str, SkippedModule] = {}
    # Consumers come first: the supervisor would not start one that only the tasks import.
    for kind in kinds:
        errors = kind.failures()
        declaring = modules_using(kind.decorator_paths, sources) - set(sys.modules)
        declaring |= dict(kind.load_errors()).keys()
        for module in declaring | (errors.keys() - skipped.keys()):
            skipped[module] = SkippedModule(
                module=module,
                entry=kind.name,
                error=_summary(errors[module]) if module in errors else "",
                is_certain=module in declaring and bool(apps.get_containing_app_config(module)),
            )
    return tuple(skipped[module] for module in sorted(skipped))


def _summary(error: Exception) -> str:
    return redact_text(error_text(error).partition("\n")[0])[:_ERROR_CHARS_MAX]
