"""Exports selected queue messages, with their bodies and headers, as a JSON download."""

from __future__ import annotations

import gzip
import io
import json
from collections.abc import Iterator
from dataclasses import fields
from datetime import UTC, date, datetime, time
from typing import Any, Final

from django.http import HttpRequest, HttpResponse
from django.utils.http import content_disposition_header
from django.utils.text import slugify
from django.utils.translation import gettext as _

from coordination import conf
from coordination.base.admin.reveal import audited_reveal
from coordination.exceptions import InvalidArgument
from coordination.queues.core.types import MessageState, PeekedMessage
from coordination.queues.selection import Selection, export

from .message_content import masked_message

EXPORT_MIB_MAX: Final = 64
"""A larger export is sent as a gzip file, which may have this size too."""
_FIELDS: Final = tuple(each.name for each in fields(PeekedMessage))


def export_response(selection: Selection, request: HttpRequest) -> HttpResponse:
    """Return the selected messages as a download, in order of arrival.

    Secrets are masked, unless the `request` asks for them and its user may reveal them.

    The file is built before it is sent, so that a failure cannot leave an incomplete export. Raises
    InvalidArgument if the file would be too large. Errors from reading the queue propagate.
    """
    if not request.POST.get("unmasked"):
        return _download(selection, masks=conf.current().redact is not None)
    name = f"{selection.queue.store} {selection.queue.name}"
    reason = "exported messages from the dashboard"
    with audited_reveal(request, "dashboard", kind="queue", name=name, default_reason=reason):
        return _download(selection, masks=False)


def _download(selection: Selection, *, masks: bool) -> HttpResponse:
    now, size_max = datetime.now(UTC), EXPORT_MIB_MAX * 2**20
    packed, size = io.BytesIO(), 0
    with gzip.open(packed, "wb", compresslevel=1) as file:
        for part in _parts(selection, now, masks=masks):
            size += file.write(part)
            if packed.tell() > size_max:
                raise InvalidArgument(
                    _(
                        "The messages are larger than {size} MiB, which is too much to export. "
                        "Move them to another queue to keep them."
                    ).format(size=EXPORT_MIB_MAX)
                )
    stem = slugify(selection.queue.name.replace(".", "-"))[:80] or "messages"
    name = f"{stem}-{now:%Y%m%dT%H%M%SZ}.json"
    if size > size_max:
        response = HttpResponse(packed.getvalue(), content_type="application/gzip")
        name += ".gz"
    else:
        response = HttpResponse(gzip.decompress(packed.getvalue()), content_type="application/json")
    response["Content-Disposition"] = content_disposition_header(True, name) or "attachment"
    return response


def _parts(selection: Selection, now: datetime, *, masks: bool) -> Iterator[bytes]:
    about = tuple(map(_encode, (selection.queue.store, selection.queue.name, now)))
    yield b'{"store": %s, "queue": %s, "exported_at": %s,\n"messages": [' % about
    in_flight, separator = [], b"\n"
    for stored in export(selection):
        message = masked_message(stored) if masks else stored
        line = _encode({name: getattr(message, name) for name in _FIELDS})
        if message.state is MessageState.IN_FLIGHT:
            in_flight.append(line)
        else:
            yield separator + line
            separator = b",\n"
    yield b'\n],\n"in_flight": [%s]}\n' % b",\n".join(in_flight)


def _encode(value: Any) -> bytes:
    # A lone surrogate becomes its JSON escape.
    return json.dumps(value, ensure_ascii=False, default=_as_text).encode(errors="backslashreplace")


def _as_text(value: Any) -> str:
    return value.isoformat() if isinstance(value, date | time) else str(value)
