"""Detect undefined variables in the dashboard's templates, which Django would render as empty."""

import logging
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from django.template import Context, VariableDoesNotExist

OPTIONAL_VARIABLES = frozenset(
    {
        "after",
        "chips",
        "confirm",
        "error",
        "flag",
        "layout",
        "lookup",
        "newer",
        "nodes_error",
        "older",
        "preferred",
        "ring",
        "rows",
        "text",
        "total",
        "with_owners",
    }
)
"""Context variables that views pass only in some cases."""
OPTIONAL_KEYS = frozenset(
    {
        "actor",
        "attempt",
        "error",
        "lapsed",
        "node",
        "op",
        "reason",
        "source",
        "to",
        "max_attempts",
        "visibility_ms",
    }
)
"""Keys that the stored events and options of a queue have only in some cases."""


class _UndefinedVariableHandler(logging.Handler):
    """Collects the failed lookups that Django logs, including those in `if` and `for` tags."""

    def __init__(self) -> None:
        super().__init__()
        self.undefined: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        if not isinstance(error, VariableDoesNotExist) or not isinstance(record.args, tuple):
            return
        name, template = record.args
        is_ours = str(template).startswith(("dashboard/", "concord_dashboard/"))
        if is_ours and not _is_optional(name, error.params[1]):
            self.undefined.append(f"{template}: {name} of {type(error.params[1]).__name__}")


def _is_optional(name: object, container: object) -> bool:
    if isinstance(container, Context):
        return name in OPTIONAL_VARIABLES
    if isinstance(container, Mapping):
        return name in OPTIONAL_KEYS
    return container is None


@contextmanager
def undefined_variables() -> Iterator[list[str]]:
    """Yield a list that receives each undefined variable that a dashboard page uses."""
    logger, handler = logging.getLogger("django.template"), _UndefinedVariableHandler()
    level, propagate = logger.level, logger.propagate
    logger.addHandler(handler)
    logger.setLevel(logging.DEBUG)
    logger.propagate = False
    try:
        yield handler.undefined
    finally:
        logger.removeHandler(handler)
        logger.setLevel(level)
        logger.propagate = propagate
