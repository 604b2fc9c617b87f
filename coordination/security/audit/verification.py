"""Checks the audit log's hash chain, and names the entries that are altered or missing."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr
from coordination.security.audit import chain, repository
from coordination.security.audit.chain import Entry
from coordination.security.audit.repository import LogEnd

PROBLEMS_MAX: Final = 100
"""Verification stops after this many problems."""
_DIGEST_LENGTH: Final = 64


class ProblemKind(StrEnum):
    """The kinds of problem that `verify` reports."""

    ALTERED = "altered"
    MISSING = "missing"
    REORDERED = "reordered"
    KEY_MISSING = "key_missing"


@dataclass(frozen=True, slots=True, order=True)
class ChainProblem:
    """One problem, and the number of the first entry that it affects."""

    number: int
    kind: ProblemKind
    message: str


@dataclass(frozen=True, slots=True, kw_only=True)
class VerificationReport:
    """The result of `verify`. The log is intact if there are no problems."""

    entries: int
    head: str
    """The last entry as "number:digest", to pass as a later `anchor`. Empty for an empty log."""
    problems: tuple[ChainProblem, ...]


def verify(anchor: str | None = None) -> VerificationReport:
    """Check that no audit log entry has been changed or deleted.

    `anchor` is the `head` of an earlier `VerificationReport`: the "number:digest" of the entry that
    was then the last. If it is given, the log must still contain that entry.

    Raises InvalidArgument for a malformed anchor, and the errors of `repository.entries`.
    """
    checker = _ChainChecker(chain.keys(), None if anchor is None else _parse_anchor(anchor))
    end = repository.read_end()  # entries that are appended from now on are left out
    return checker.check(repository.entries(up_to=end.last_number), end)


def _parse_anchor(anchor: str) -> tuple[int, str]:
    number, _, digest = anchor.strip().partition(":")
    is_number = number.isdecimal() and len(number) < _DIGEST_LENGTH and int(number) > 0
    if not is_number or len(digest) != _DIGEST_LENGTH:
        raise InvalidArgument(
            f"The anchor {short_repr(anchor)} is not NUMBER:DIGEST, the number and digest of an "
            "audit log entry. Copy that value from the output of an earlier `concord audit "
            "verify`, or from an 'Audit log head' log message."
        )
    return int(number), digest


class _ChainChecker:
    """Verifies the audit log's hash chain in one pass, from the first entry to the last."""

    def __init__(self, keys: Mapping[str, bytes], anchor: tuple[int, str] | None) -> None:
        self._keys = keys
        self._anchor_number, self._anchor_digest = anchor or (0, "")
        self._problems: list[ChainProblem] = []
        self._mismatched: list[Entry] = []
        self._missing_keys: set[str] = set()
        self._last = 0
        self._seal: str | None = ""
        """The seal of the preceding entry, or None if that entry could not be verified."""

    def check(self, entries: Iterable[Entry], end: LogEnd) -> VerificationReport:
        count, head = 0, ""
        for entry in entries:
            count, head = count + 1, chain.anchor(entry)
            self._check_entry(entry)
            if len(self._problems) + len(self._mismatched) >= PROBLEMS_MAX:
                break
        else:
            self._check_end(end)
        numbers = [each.number for each in self._problems]
        numbers += [each["number"] for each in self._mismatched]
        for entry in self._mismatched:
            self._explain_mismatch(entry, numbers)
        return VerificationReport(entries=count, head=head, problems=tuple(sorted(self._problems)))

    def _check_entry(self, entry: Entry) -> None:
        number, key_id = entry["number"], entry["key_id"]
        self._require_up_to(number - 1)
        previous_seal, self._seal, self._last = self._seal, None, max(number, 0)
        key = self._keys.get(key_id)
        if key is None:
            if key_id not in self._missing_keys:
                self._missing_keys.add(key_id)
                self._report(
                    number,
                    ProblemKind.KEY_MISSING,
                    f"cannot be checked, nor can later entries with its key {short_repr(key_id)}. "
                    "Add that key, or the SECRET_KEY of that time, to COORDINATION['AUDIT_KEYS']. "
                    "If there never was such a key, the entry was altered.",
                )
        elif chain.digest(key, entry) != entry["digest"]:
            self._mismatched.append(entry)
        else:
            self._seal = chain.seal(key, entry)
            if previous_seal is not None and entry["previous"] != chain.link(previous_seal):
                detail = "does not follow the entry before it: entries were deleted or replaced."
                self._report(number, ProblemKind.MISSING, detail)
            if number == self._anchor_number and entry["digest"] != self._anchor_digest:
                detail = "differs from the anchor: the log was cut off or replaced."
                self._report(number, ProblemKind.ALTERED, detail)

    def _check_end(self, end: LogEnd) -> None:
        self._require_up_to(max(end.head_number, self._anchor_number))
        if self._seal is not None and (end.head_number, end.seal) != (self._last, self._seal):
            detail = "may have been deleted: the head row, which marks the end, was changed."
            self._report(self._last + 1, ProblemKind.MISSING, detail)

    def _require_up_to(self, number: int) -> None:
        """Report missing entries if the last entry checked has a lower number than `number`."""
        if number > self._last:
            others = "" if number == self._last + 1 else f", as are the entries up to {number}"
            self._report(self._last + 1, ProblemKind.MISSING, f"is missing{others}.")
            self._seal = None

    def _explain_mismatch(self, entry: Entry, numbers: Iterable[int]) -> None:
        key = self._keys[entry["key_id"]]
        for number in numbers:
            if chain.digest(key, {**entry, "number": number}) == entry["digest"]:
                detail = f"is out of order: it was written as entry {number}."
                self._report(entry["number"], ProblemKind.REORDERED, detail)
                return
        detail = f"was altered or inserted, or the secret of key {entry['key_id']!r} has changed."
        self._report(entry["number"], ProblemKind.ALTERED, detail)

    def _report(self, number: int, kind: ProblemKind, detail: str) -> None:
        self._problems.append(ChainProblem(number, kind, f"Entry {number} {detail}"))
