"""Exports selected queue messages, with their bodies and headers, as a JSON download."""

from __future__ import annotations

import json
from dataclasses import fields
from datetime import UTC, date, datetime, time
from typing import Any, Final

from django.http import HttpRequest, HttpResponse
from django.utils.http import content_disposition_header
from django.utils.text import slugify
from django.utils.translation import gettext as _

from coordination import conf
from coordination.admin_base.reveal import audited_reveal
from coordination.exceptions import InvalidArgument
from coordination.queues.core.types import MessageState, PeekedMessage
from coordination.queues.selection import Selection, export

from .message_content import masked_message

EXPORT_MIB_MAX: Final = 64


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
    waiting: dict[int, bytes] = {}
    in_flight: dict[int, bytes] = {}
    size = 0
    for seq, stored in export(selection):
        message = masked_message(stored) if masks else stored
        line = _encode({each.name: getattr(message, each.name) for each in fields(PeekedMessage)})
        (in_flight if message.state is MessageState.IN_FLIGHT else waiting)[seq] = line
        size += len(line)
        if size > EXPORT_MIB_MAX * 2**20:
            raise InvalidArgument(
                _(
                    "The messages are larger than {size} MiB, which is too much to export. Move "
                    "them to another queue to keep them."
                ).format(size=EXPORT_MIB_MAX)
            )
    queue, now = selection.queue, datetime.now(UTC)
    content = b'{"store": %s, "queue": %s, "exported_at": %s,\n"messages": %s,\n"in_flight": %s}\n'
    parts = (*map(_encode, (queue.store, queue.name, now)), _array(waiting), _array(in_flight))
    response = HttpResponse(content % parts, content_type="application/json")
    name = slugify(queue.name.replace(".", "-"))[:80] or "messages"
    disposition = content_disposition_header(True, f"{name}-{now:%Y%m%dT%H%M%SZ}.json")
    response["Content-Disposition"] = disposition or "attachment"
    return response


def _array(lines: dict[int, bytes]) -> bytes:
    return b"[\n%s\n]" % b",\n".join(lines[seq] for seq in sorted(lines)) if lines else b"[]"


def _encode(value: Any) -> bytes:
    # A lone surrogate becomes its JSON escape.
    return json.dumps(value, ensure_ascii=False, default=_as_text).encode(errors="backslashreplace")


def _as_text(value: Any) -> str:
    return value.isoformat() if isinstance(value, date | time) else str(value)
