"""Reads the arguments of tasks as one line of text, with secrets masked."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, Final

from django.db.models.functions import Left

from coordination.django_tasks import value_encoding
from coordination.django_tasks.tables import TaskRow, call_text
from coordination.security.encryption import key_id_of
from coordination.security.redaction import redact

CHARS_MAX: Final = 20_000
_to_json: Final = json.JSONEncoder(ensure_ascii=False).encode


def read_arguments(ids: Sequence[str], *, using: str) -> dict[str, str | None]:
    """Return a text such as `7, to="ann"` for each task, or None if it is encrypted or too long."""
    columns = (Left(call_text(key), CHARS_MAX + 1) for key in ("args", "kwargs"))
    rows = TaskRow.objects.using(using).filter(pk__in=ids).values_list("pk", *columns)
    return {task_id: _masked_line(args, kwargs) for task_id, args, kwargs in rows}


def _masked_line(args_json: str, kwargs_json: str) -> str | None:
    args = _masked(args_json)
    kwargs = _masked(kwargs_json)
    if not (isinstance(args, list) and isinstance(kwargs, dict)):
        return None
    parts = [*map(_to_json, args), *(f"{key}={_to_json(value)}" for key, value in kwargs.items())]
    # A lone surrogate cannot be sent in a response.
    return ", ".join(parts).encode(errors="backslashreplace").decode()


def _masked(text: str | None) -> Any:
    try:
        stored = json.loads(text or "")
    except ValueError:  # it was cut off, so its secrets cannot be recognized
        return None
    return None if key_id_of(stored) else redact(value_encoding.decode(stored))
