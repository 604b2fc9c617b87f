"""CSV and JSON downloads of any table."""

from __future__ import annotations

import csv
import io
import json
import re
import unicodedata
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from django.core.serializers.json import DjangoJSONEncoder
from django.http import HttpResponse
from django.utils.http import content_disposition_header

from ..format.timestamps import now_ms
from .times import iso_utc

EXPORT_FORMATS: Final = ("csv", "json")
EXPORT_ROWS: Final = 50_000
"""The maximum number of rows in the export of a list."""

ExportValue = str | Callable[[Any, int], object]
"""The source of an exported column's values: the name of a row attribute, or a function that takes
the row and the current time.
"""

_BYTE_ORDER_MARK: Final = "\ufeff"  # without it, Excel reads the file in the system's code page
_FORMULA_SIGNS: Final = ("=", "+", "-", "@", "\u2212")
# Excel splits at semicolons in many locales, and then ignores the quotation marks around a cell.
_CELL_START: Final = re.compile(r"(?<=[;\t\r\n])")
_FILE_NAME_CHARS: Final = 80


def time_value(attribute: str) -> ExportValue:
    """Return an export column that formats a row's `attribute` as ISO 8601 in UTC.

    The attribute must hold epoch milliseconds or None.
    """

    def value(row: Any, _now_ms: int) -> str | None:
        ms = getattr(row, attribute)
        return None if ms is None else iso_utc(ms)

    return value


def export_values(row: object, columns: Mapping[str, ExportValue], now: int) -> list[object]:
    """Return a row's value for each column."""
    return [
        getattr(row, value) if isinstance(value, str) else value(row, now)
        for value in columns.values()
    ]


def export_response(
    name: str,
    file_format: str,
    header: Sequence[str],
    rows: Iterable[Sequence[object]],
    *,
    truncated: bool = False,
) -> HttpResponse:
    """Return a table as a download.

    Args:
        name: The start of the file name.
        file_format: One of `EXPORT_FORMATS`.
        truncated: Whether more rows exist. The file name then ends in `-first-<count>-rows`.
    """
    rows = list(rows)
    if file_format == "csv":
        response = HttpResponse(_csv(header, rows), content_type="text/csv; charset=utf-8")
    else:
        objects = [dict(zip(header, row, strict=True)) for row in rows]
        content = _json({"count": len(rows), "truncated": truncated, "rows": objects})
        response = HttpResponse(_encode(content), content_type="application/json")
    stem = re.sub(r"[^\w.-]+", "_", name)[:_FILE_NAME_CHARS]
    stamp = re.sub("[-:]", "", iso_utc(now_ms() // 1000 * 1000))
    suffix = f"-first-{len(rows)}-rows" if truncated else ""
    file_name = f"{stem}-{stamp}{suffix}.{file_format}"
    response["Content-Disposition"] = content_disposition_header(True, file_name) or "attachment"
    return response


def csv_cell(value: object) -> str:
    """Format a CSV cell so that spreadsheets do not run it as a formula. Numbers stay numbers."""
    if value is None:
        return ""
    if isinstance(value, bool | int | float):
        return _json(value)
    text = _json(value) if isinstance(value, Mapping | list | tuple) else str(value)
    safe = "".join(f"'{part}" if _is_formula(part) else part for part in _CELL_START.split(text))
    return f"'{safe}" if safe.startswith(("\t", "\r", "\n")) else safe


def _is_formula(text: str) -> bool:
    for char in text:
        # Spreadsheets skip leading spaces, control characters and quotation marks.
        if char.isprintable() and not char.isspace() and char != '"':
            return unicodedata.normalize("NFKC", char).startswith(_FORMULA_SIGNS)
    return False


def _csv(header: Sequence[str], rows: Iterable[Sequence[object]]) -> bytes:
    out = io.StringIO()
    csv.writer(out).writerows(map(csv_cell, row) for row in (header, *rows))
    return _encode(_BYTE_ORDER_MARK + out.getvalue())


def _json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, cls=DjangoJSONEncoder)


def _encode(text: str) -> bytes:
    return text.encode(errors="backslashreplace")  # a message may contain a lone surrogate
