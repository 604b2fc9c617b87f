"""The immutable row that describes one event, from the event log or from a feed message."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from coordination.queues.core.encrypted_formats import ERROR_TAG
from coordination.queues.stores.message_encryption import readable_error
from coordination.queues.stores.result_codes import decode_error, encode_error
from coordination.security.redaction import redact_record
from coordination.transactions.stores.encrypted_values import display_arguments, display_result


@dataclass(frozen=True, slots=True, kw_only=True)
class EventRow:
    """One event about one object. `at_ms` is from the clock of the store that recorded it."""

    seq: int
    kind: str
    object: str
    name: str
    version: int
    at_ms: int
    node: str
    actor: str
    data: Mapping[str, Any]

    def to_json(self) -> dict[str, Any]:
        """Return the event, including its data with secrets masked, as JSON-serializable data."""
        return {
            "seq": self.seq,
            "kind": self.kind,
            "object": self.object,
            "gid": self.name,
            "v": self.version,
            "at": self.at_ms,
            "node": self.node,
            "actor": self.actor,
            "data": redact_record(self.decrypted_data()),
        }

    def decrypted_data(self) -> Mapping[str, Any]:
        """Return the event's data, with arguments, results and messages' errors decrypted.

        Secrets are not masked.
        """
        if self.object == "queue":
            errors = self.data.keys() & {"error", "errors"}
            return {**self.data, **{key: _readable(self.data[key]) for key in errors}}
        if self.object == "transaction" and "result" in self.data:
            result = display_result(self.name, self.data["seq"], self.data["result"])
            return {**self.data, "result": result}
        if self.object != "transaction" or "branches" not in self.data:
            return self.data
        branches = [
            each | {"args": display_arguments(self.name, each["participant"], each["args"])}
            if "args" in each
            else each
            for each in self.data["branches"]
        ]
        return {**self.data, "branches": branches}

    @property
    def abridged(self) -> bool:
        """Whether the live feed left out the event's data as too large. The event log has the
        data.
        """
        return "omitted_bytes" in self.data

    def brief(self) -> EventRow:
        """Return a smaller copy of the event, for lists of recent events.

        A transaction's branches and their arguments are replaced by the number of branches, under
        the key `of`.
        """
        data = dict(self.data)
        if self.object == "transaction":
            data.pop("result", None)
        branches = data.pop("branches", None)
        if branches is not None:
            data["of"] = len(branches)
        return EventRow(
            seq=self.seq,
            kind=self.kind,
            object=self.object,
            name=self.name,
            version=self.version,
            at_ms=self.at_ms,
            node=self.node,
            actor=self.actor,
            data=data,
        )


def _readable(encoded: Any) -> Any:
    if isinstance(encoded, list):
        return [_readable(each) for each in encoded]
    is_encrypted = isinstance(encoded, str) and ERROR_TAG in encoded
    return encode_error(readable_error(decode_error(encoded))) if is_encrypted else encoded
