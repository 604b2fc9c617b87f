"""Reads the arguments of tasks as one line of text, with secrets masked."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, Final

from django.db.models.functions import Left

from coordination.django_tasks.row_encryption import clear_or_placeholder, converted
from coordination.django_tasks.tables import TaskRow, call_text
from coordination.django_tasks.task_secrets import MaskedCall, mask_call
from coordination.security.encryption import key_id_of
from coordination.security.quoted_secrets import Secrets

CHARS_MAX: Final = 20_000
_to_json: Final = json.JSONEncoder(ensure_ascii=False).encode


def read_arguments(ids: Sequence[str], *, using: str) -> dict[str, str | None]:
    """Return a text such as `7, to="ann"` for each task, or None if it is encrypted or too long."""
    calls = read_calls(ids, using=using)
    return {task_id: call and _line(call.args, call.kwargs) for task_id, call in calls.items()}


def read_calls(ids: Sequence[str], *, using: str) -> dict[str, MaskedCall | None]:
    """Return each task's masked call, or None if it is encrypted or too long."""
    columns = (Left(call_text(key), CHARS_MAX + 1) for key in ("task", "args", "kwargs"))
    rows = TaskRow.objects.using(using).filter(pk__in=ids).values_list("pk", *columns)
    return {task_id: _masked(*texts) for task_id, *texts in rows}


def read_secrets(ids: Sequence[str], *, using: str) -> dict[str, Secrets]:
    """Return the secrets that each task's error or note may quote, however long its call is."""
    calls = read_calls(ids, using=using)
    secrets = {task_id: call.secrets for task_id, call in calls.items() if call is not None}
    rows = TaskRow.objects.using(using).only("call")
    for task_id in calls.keys() - secrets.keys():  # one at a time, because each may be large
        for row in rows.filter(pk=task_id):
            secrets[task_id] = mask_call(converted(row, "call", clear_or_placeholder)).secrets
    return secrets


def _masked(path: str | None, args_json: str | None, kwargs_json: str | None) -> MaskedCall | None:
    try:
        args, kwargs = json.loads(args_json or ""), json.loads(kwargs_json or "")
    except ValueError:  # it was cut off, so its secrets cannot be recognized
        return None
    if key_id_of(args) or key_id_of(kwargs):
        return None
    return mask_call({"task": path, "args": args, "kwargs": kwargs})


def _line(args: Any, kwargs: Any) -> str | None:
    if not (isinstance(args, list) and isinstance(kwargs, dict)):
        return None
    parts = [*map(_to_json, args), *(f"{key}={_to_json(value)}" for key, value in kwargs.items())]
    # A lone surrogate cannot be sent in a response.
    return ", ".join(parts).encode(errors="backslashreplace").decode()
