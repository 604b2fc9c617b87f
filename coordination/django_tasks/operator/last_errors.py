"""Reads the latest error of tasks as one line of text, with secrets masked."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from django.db.models import JSONField
from django.db.models.expressions import RawSQL

from coordination.connections.django_db.database import is_postgresql
from coordination.django_tasks.operator.arguments import read_secrets
from coordination.django_tasks.operator.states import listed_tasks
from coordination.security.encryption import key_id_of
from coordination.security.quoted_secrets import Secrets
from coordination.security.tracebacks import redacted_message

LINE_CHARS_MAX: Final = 200


def read_last_errors(ids: Sequence[str], *, using: str) -> dict[str, str]:
    """Return a text such as `KeyError: 'to'` for each of these tasks that has an error."""
    if not ids:
        return {}
    if is_postgresql(using):
        last_error = RawSQL("errors -> -1", (), output_field=JSONField())
    else:
        last_error = RawSQL("json_extract(errors, '$[#-1]')", (), output_field=JSONField())
    rows = listed_tasks(using).filter(pk__in=ids).values_list("pk", "status", "state", last_error)
    readable = [row[0] for row in rows if row[-1] and not key_id_of(row[-1]["traceback"])]
    secrets = read_secrets(readable, using=using)
    lines = {}
    for task_id, status, state, error in rows:
        if status == "RUNNING" and state != "running":
            lines[task_id] = "WorkerVanished"  # only the next attempt saves this error
        elif error:
            if task_id in readable and task_id not in secrets:
                continue  # it was pruned meanwhile
            masked = without_secrets(error, secrets.get(task_id, Secrets()))
            lines[task_id] = error_line(masked)[:LINE_CHARS_MAX]
    return lines


def without_secrets(error: Mapping[str, Any], secrets: Secrets) -> dict[str, Any]:
    """Return an entry of a row's `errors` without the task's secrets."""
    return {**error, "traceback": secrets.mask(error["traceback"])}


def error_line(error: Mapping[str, Any], *, with_module: bool = False) -> str:
    """Return the error's class, and the first line of its message unless that is encrypted."""
    class_path: str = error["exception_class_path"]
    name = class_path.rpartition(".")[2]
    shown_name = class_path if with_module else name
    if key_id_of(error["traceback"]):
        return shown_name
    line = redacted_message(error["traceback"]).strip().partition("\n")[0]
    path, _, rest = line.partition(": ")
    message = rest if path.rpartition(".")[2] == name else line
    return f"{shown_name}: {message}" if message else shown_name
