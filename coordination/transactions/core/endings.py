"""Sorts the endings of commits as done, refused or failed, and adds them up by name."""

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from coordination.transactions.core.types import BLOCK_PARTICIPANT, SKIPPED_REASON, Outcome

PERIOD_MS: Final = 5_000
VOTED_NO: Final = " voted no"
VIOLATED: Final = "decided to commit, but violated atomicity"

# A stored no vote has only its reason. One capitalized word, as in "Declined: no funds", is more
# likely a reason for `vote_no()` than an exception's class.
_EXCEPTION_CLASS: Final = re.compile(
    r"(raised \w+|Exception|Error|Timeout|_?[A-Z]\w*[A-Z][a-z]\w*)(?=:| \(message hidden|$)"
)
_CONCORDS_VOTE: Final = re.compile(
    r"the (participant|deadline passed|saga step|branch|block's|capacity that it) "
    r"|it was already (aborted|cancelled)|its (caller's database|vote arrived) |abandoned after \d"
    r"|database '|PostgreSQL answered |Concord |[Uu]nknown participant |never asked for"
    rf"|\S+ has been unavailable for |{SKIPPED_REASON}"
    # Paxos Commit stores the reason of a timeout as the missing vote.
    r"|deadline \S+ s passed"
    # An error of PREPARE TRANSACTION is stored without a class name.
    r"|.*(violates [a-z -]+ constraint|prepared transactions|cannot PREPARE|could not serialize)"
)


class Ending(StrEnum):
    """How a commit ended. The values are stored."""

    DONE = "done"
    REFUSED = "refused"
    """The project's code refused on purpose, as with `vote_no()`."""
    FAILED = "failed"


@dataclass(frozen=True, slots=True, kw_only=True)
class EndingCount:
    """Commits with one name that ended alike."""

    name: str
    ending: Ending
    error: str = ""
    count: int = 1
    """0 if this only adds a deadlock or a duration to a commit that the observer counts."""
    last_ms: int
    last_gid: str = ""
    """Empty for a block that failed before it was recorded as a transaction."""
    timed_out: int = 0
    """How many passed their deadline. This is not stored."""
    deadlocks: int = 0
    total_ms: int = 0
    longest_ms: int = 0

    @property
    def period_ms(self) -> int:
        """The start of the period in which the latest one ended."""
        return self.last_ms - self.last_ms % PERIOD_MS

    @property
    def key(self) -> tuple[int, str, Ending, str]:
        """The values that counts must share to be merged."""
        return self.period_ms, self.name, self.ending, self.error

    def plus(self, other: EndingCount) -> EndingCount:
        """Return the sum of two counts."""
        return replace(
            other if other.last_ms >= self.last_ms else self,
            count=self.count + other.count,
            timed_out=self.timed_out + other.timed_out,
            deadlocks=self.deadlocks + other.deadlocks,
            total_ms=self.total_ms + other.total_ms,
            longest_ms=max(self.longest_ms, other.longest_ms),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitSummary:
    """All commits of one name. The durations are those of the ones that decided to commit."""

    name: str
    """Empty for the names that exceeded a cap."""
    done: int
    refused: int
    failed: int
    deadlocks: int
    mean_ms: int | None
    longest_ms: int | None
    errors: tuple[EndingCount, ...]
    """The failures and then the refusals, each with the most frequent first."""

    @property
    def total(self) -> int:
        """The number of commits that have ended."""
        return self.done + self.refused + self.failed

    @property
    def failure_rate(self) -> float:
        """The share of the commits that failed, from 0 to 1."""
        return self.failed / max(self.total, 1)

    @property
    def is_mostly_failing(self) -> bool:
        """Whether more than half of the commits failed."""
        return 2 * self.failed > self.total

    @property
    def latest_failure(self) -> EndingCount | None:
        """The failures with the most recent error, or None if no commit failed."""
        failures = (count for count in self.errors if count.ending is Ending.FAILED)
        return max(failures, key=lambda count: count.last_ms, default=None)


def ending_of(outcome: str, reason: str, *, timed_out: bool) -> Ending:
    """Return how a transaction ended, from its outcome and the reason of its abort."""
    if outcome == Outcome.COMMITTED:
        return Ending.DONE
    participant, has_vote, vote = reason.partition(f"{VOTED_NO}: ")
    if not has_vote:
        is_cancelled = reason.startswith("cancelled") and not timed_out
        return Ending.REFUSED if is_cancelled else Ending.FAILED
    if is_failed_vote(vote) or participant.startswith(BLOCK_PARTICIPANT):
        return Ending.FAILED
    return Ending.REFUSED


def is_failed_vote(reason: str) -> bool:
    """Return whether a no vote's reason is an error, rather than the project's own refusal."""
    return bool(_EXCEPTION_CLASS.match(reason) or _CONCORDS_VOTE.match(reason))


def as_failed_vote(description: str) -> str:
    """Mark the description of an exception, such as `Forbidden`, that would read as a refusal."""
    return description if _EXCEPTION_CLASS.match(description) else f"raised {description}"


def with_vote(reason: str, no_votes: Iterable[str]) -> str:
    """Complete the reason of an abort in an external register, which names only the participant."""
    if not reason.endswith(VOTED_NO):
        return reason
    vote = min(no_votes, key=lambda vote: vote.startswith(SKIPPED_REASON), default=None)
    return reason if vote is None else f"{reason}: {vote}"


def merge(counts: Iterable[EndingCount]) -> list[EndingCount]:
    """Add up the counts that have the same key. The oldest period comes first."""
    merged: dict[tuple[int, str, Ending, str], EndingCount] = {}
    for count in counts:
        key = count.key
        merged[key] = merged[key].plus(count) if key in merged else count
    return [merged[key] for key in sorted(merged)]


def summarize(
    counts: Iterable[EndingCount], *, violated: Iterable[EndingCount] = ()
) -> list[CommitSummary]:
    """Return a summary for each name, worst first. `counts` has each name's errors only once.

    `violated` has the commits that were counted as done, and have turned out to be failures.
    """
    by_name = defaultdict(list)
    for count in counts:
        by_name[count.name].append(count)
    failures: dict[str, EndingCount] = {}
    for count in violated:
        failures[count.name] = failures[count.name].plus(count) if count.name in failures else count
    for name, count in failures.items():
        by_name[name].append(count)
    summaries = [
        _summary(name, of_name, violated=failures[name].count if name in failures else 0)
        for name, of_name in sorted(by_name.items())
    ]
    return sorted(summaries, key=lambda summary: (-summary.failed, -summary.total))


def _summary(name: str, counts: Sequence[EndingCount], *, violated: int) -> CommitSummary:
    totals = dict.fromkeys(Ending, 0)
    for count in counts:
        totals[count.ending] += count.count
    timed = totals[Ending.DONE]
    done = max(0, timed - violated)
    successes = [count for count in counts if count.ending is Ending.DONE]
    errors = [count for count in counts if count.ending is not Ending.DONE and count.count]
    errors.sort(key=lambda count: (count.ending is Ending.REFUSED, -count.count, count.error))
    mean_ms = None
    longest_ms = None
    if done:
        longest_ms = max(count.longest_ms for count in successes)
        # A caller reports a slow commit before the observer counts it.
        mean_ms = min(sum(count.total_ms for count in successes) // timed, longest_ms)
    return CommitSummary(
        name=name,
        done=done,
        refused=totals[Ending.REFUSED],
        failed=totals[Ending.FAILED],
        deadlocks=sum(count.deadlocks for count in counts),
        mean_ms=mean_ms,
        longest_ms=longest_ms,
        errors=tuple(errors),
    )
