"""Reports the Celery messages of a project that has this NODE, and so these queues, by mistake."""

import logging
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from coordination.security.project_identity import HEADER, ProjectIdentity, configured_identity

logger = logging.getLogger(__name__)


def with_sender(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options of a message, with a header that names this project."""
    headers = {**(options.get("headers") or {}), HEADER: configured_identity().text()}
    return {**options, "headers": headers}


def check_sender(task: Any) -> None:
    """Warn, once per sender and task, if the running task's message has such a sender.

    The task still runs: one project's hosts may reach its database at different addresses.
    """
    if isinstance(headers := task.request.headers, dict) and HEADER in headers:
        sender, own = ProjectIdentity.read(headers[HEADER]), configured_identity()
        if sender.node == own.node and not sender.shares_database(own):
            _warn_once(task.name, sender)


@lru_cache(maxsize=256)
def _warn_once(task: str, sender: ProjectIdentity) -> None:
    logger.warning(
        "Received %s from a process with this NODE (%r) but another database address. If that is "
        "another project, the two take each other's messages: give each its own NODE or broker.",
        task,
        sender.node,
    )
