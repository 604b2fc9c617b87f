"""`fenced_value`: a value in Redis that rejects writes from a former holder of a lock."""

import json
import secrets
from functools import partial
from typing import Any

from coordination import conf, registry
from coordination.exceptions import ConflictError, InvalidArgument, StaleToken
from coordination.fencing.client.read_tracker import ReadTracker, digest_of
from coordination.fencing.client.stale_write_reports import report_stale_writes
from coordination.fencing.core.types import (
    FencedReading,
    FencedWriteId,
    FencedWriteResult,
    fenced_context,
)
from coordination.fencing.stores.backends import value_store
from coordination.fencing.tokens import UNFENCED, Token, validate_token
from coordination.kernel import names
from coordination.kernel.json_values import json_value
from coordination.security.encryption import encrypt_json_text
from coordination.security.value_visits import clear_json_text

VALUE_BYTES_MAX = 256 * 1024
RETRY_TTL_MS = 20_000
"""How long the store keeps the result of a write for which the caller passed no `op_id`.

A retry after a lost reply gets that result instead of writing again. Retries stop long before this
time is up.
"""


class FencedValue:
    """A named JSON value, stored with the newest fencing token that wrote it."""

    def __init__(self, name: str, *, store: str) -> None:
        self.name = name
        self.store = store
        self._values = value_store(store)
        self._reads = ReadTracker(store, name)

    def get(self) -> Any:
        """Return the value, or None if there is none. Raises the same errors as `read`."""
        return self.read().value

    def read(self) -> FencedReading:
        """Return the value and the newest fencing token that wrote it.

        Raises StoreUnavailable, OutcomeUnknown or DecryptionFailed.
        """
        stored, token = self._values.read(self.name)
        text = stored and clear_json_text(stored, fenced_context(self.name))
        self._reads.record_read(digest_of(stored, text))
        return FencedReading(value=None if text is None else json.loads(text), token=token)

    def claim(self, token: Token) -> Any:
        """Block writes by earlier lock holders, then return the current value.

        Raises the errors of `set`, except ConflictError.
        """
        fence = validate_token(token, what=f"claim() of fenced value {self.name!r}")
        if fence is not UNFENCED:
            claimed = self._values.claim(self.name, fence=fence, call=_call(None))
            self._raise_if_refused(claimed, token, fence)
        return self.get()

    def set(
        self, value: Any, *, token: Token | None = None, op_id: names.Name | None = None
    ) -> None:
        """Write a JSON value. `token` is a grant, its token number, or UNFENCED.

        `op_id` makes the call idempotent.

        Raises StaleToken if a newer token has written, ConflictError if the value has changed since
        the caller read it, LockLost if the grant is already lost, and InvalidArgument. Nothing is
        written in these cases. The store may raise StoreUnavailable or OutcomeUnknown.
        """
        if value is None:
            raise InvalidArgument(
                f"{self!r} cannot hold None: call delete() to remove the value.", name=self.name
            )
        text = json_value(value, what=f"fenced value {self.name!r}", bytes_max=VALUE_BYTES_MAX)
        self._write(text, token, op_id, "set()")

    def delete(self, *, token: Token | None = None, op_id: names.Name | None = None) -> None:
        """Delete the value.

        Its fencing token is kept for a week. Raises the same errors as `set`.
        """
        self._write(None, token, op_id, "delete()")

    def _write(
        self, text: str | None, token: Token | None, op_id: names.Name | None, method: str
    ) -> None:
        op = None if op_id is None else names.validate_name_keeping_type(op_id, what="op_id")
        fence = validate_token(token, what=f"{method} of fenced value {self.name!r}")
        number = None if fence is UNFENCED else fence
        stored = text and encrypt_json_text(text, fenced_context(self.name))
        result = self._write_if_unchanged(stored, number, _call(op))
        self._raise_if_refused(result, token, number)
        self._reads.record_write(digest_of(stored, text), number)

    def _write_if_unchanged(
        self, stored: str | None, fence: int | None, call: FencedWriteId
    ) -> FencedWriteResult:
        """Write the value, unless the stored value has changed since the caller read it.

        Redis detects a change by comparing the stored text, but encrypting the same value twice
        gives different ciphertexts. So after a mismatch, this method decrypts the stored value, and
        retries the write if that value equals the one that the caller read.
        """
        write = partial(self._values.write, self.name, stored, fence=fence, call=call)
        if fence is None or (read := self._reads.expected(fence)) is None:
            return write()
        may_be_equal = bool(conf.current().encryption.keys)
        result = write(expected=read.stored, return_differing=may_be_equal)
        while (other := result.differing) is not None:
            found = digest_of(other, clear_json_text(other, fenced_context(self.name)))
            is_equal = found.clear == read.clear
            result = write(expected=(found if is_equal else read).stored, return_differing=is_equal)
        return result

    def _raise_if_refused(
        self, result: FencedWriteResult, token: Token | None, number: int | None
    ) -> None:
        if result.changed:
            raise ConflictError(
                f"Fenced value {self.name!r} changed after it was read; nothing was written. Read "
                "it again with claim(grant) and repeat the change.",
                name=self.name,
                store=self.store,
                reason="changed after it was read",
            )
        if result.refused:
            with report_stale_writes(token, what=f"fenced value {self.name}"):
                raise StaleToken(
                    f"Fenced value {self.name!r} was written with token {result.current_token}, so "
                    f"the older token {number} is stale. Acquire the lock again before writing.",
                    name=self.name,
                    store=self.store,
                    reason=f"token {number} is older than {result.current_token}",
                    token=number,
                    newer=result.current_token,
                )

    def __repr__(self) -> str:
        return f"<FencedValue {self.name} on {self.store}>"


def _call(op_id: str | None) -> FencedWriteId:
    if op_id is None:
        return FencedWriteId(id=secrets.token_hex(12), result_ttl_ms=RETRY_TTL_MS)
    return FencedWriteId(id=op_id, result_ttl_ms=conf.current().op_id_ttl_ms)


def fenced_value(name: names.Name, *, using: str | None = None) -> FencedValue:
    r"""Return the `FencedValue` called `name`, which rejects stale fencing tokens. Does no I/O.

    Args:
        name: a str, int, UUID or path. Its text is 1 to 200 bytes, without ``{}*\``.
        using: the alias of a Redis store. The default is the DEFAULT store.

    Raises InvalidName, InvalidArgument or NotSupportedByStore.
    """
    name = names.validate_name(name, what="fenced value's name")
    return FencedValue(name, store=registry.route("fenced", name, using=using))
