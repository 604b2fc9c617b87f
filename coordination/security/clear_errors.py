"""Removes exception messages from the reasons that transactions and continuations store in clear.

While encryption is on, such a reason names only the exception's class, and the message is in the
table of failures. `concord reencrypt` brings older reasons into that form.
"""

import re
from typing import Any, Final

from coordination import exceptions
from coordination.security import encryption, failures
from coordination.security.failures import FailureSite
from coordination.security.value_visits import ValueRewrite

# One capitalized word, as in "Declined: no funds", is more likely a reason for `vote_no()`.
_EXCEPTION: Final = re.compile(
    r"(?:^|(?<=[:,] ))(?!StepFailed|InDoubt|RetryLater|ServiceNotReady|BranchBusy)"
    r"(Exception|_?[A-Z]\w*[A-Z][a-z]\w*): "
)
_WITHOUT_VALUES: Final = re.compile(
    r'\w+: violates [a-z -]+ constraint(?: "\w+")?'
    r"|(?:OperationalError|InternalError|StatementError|ConnectionLost|DatabaseUnavailable): .*"
)
_OWN_REASON: Final = re.compile(
    r"|never asked for|deadline \S+ s passed before .*"
    rf"|.*{re.escape(encryption.HIDDEN)}(?:, SQLSTATE \w+)?"
)


def without_message(text: str) -> str:
    """Return a reason without the exception message at its end, if it may quote a value."""
    if not (found := _EXCEPTION.search(text)) or _WITHOUT_VALUES.fullmatch(text, found.start()):
        # An error of PREPARE TRANSACTION is stored without a class name.
        return re.sub(r"(?s)\s+DETAIL: .*", f" {encryption.HIDDEN}", text)
    if found[1] != exceptions.InvalidArgument.__name__ and hasattr(exceptions, found[1]):
        return text
    return f"{text[: found.end(1)]} {encryption.HIDDEN}"


def hide(change: ValueRewrite, text: str, site: FailureSite | None = None) -> str:
    """Return a stored reason without its exception message, and count it.

    With `site`, a message from before tracebacks were saved moves to the table of failures.
    """
    if encryption.current_key_id() is None:
        return text
    if (hidden := without_message(text)) == text:
        change.batch.reasons += not _OWN_REASON.fullmatch(text)
        return text
    change.removed += 1
    if site and change.will_save and not failures.recent(site.object, site.name, site.part):
        failures.save([site], error=text, traceback="", worker="")
    return hidden


def hide_all(change: ValueRewrite, value: Any, key: str = "") -> Any:
    """Apply `hide` to the reasons in a transaction's event, record or violation."""
    if isinstance(value, dict) and key not in ("args", "result"):
        return {name: hide_all(change, each, name) for name, each in value.items()}
    if isinstance(value, list):
        return [hide_all(change, each) for each in value]
    if isinstance(value, str) and (
        key in ("reason", "error") or (key == "waits_for" and without_message(value) != value)
    ):
        return hide(change, value)
    return value
