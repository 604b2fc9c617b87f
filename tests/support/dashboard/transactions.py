"""Build transaction histories as events, and project them into the records and the feed."""

import secrets
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any, Self

from coordination import conf, registry
from coordination.base.observer.cursors import CursorMoved
from coordination.base.observer.feed import Feed
from coordination.base.observer.tables import Event
from coordination.transactions.observe.writer import TransactionProjection
from tests.support.observing.observer_steps import observer_of

BRANCHES = (("bank.a.withdraw", "bank_a"), ("bank.b.deposit", "bank_b"))


class Story:
    """Builds the events of one transaction that started `ago_s` seconds ago."""

    def __init__(
        self,
        *branches: tuple[str, str],
        name: str = "bank.send_payment",
        ago_s: float = 1.0,
        gid: str | None = None,
        args: dict[str, Any] | None = None,
        key: str | None = None,
    ) -> None:
        self.at = datetime.now(UTC) - timedelta(seconds=ago_s)
        stamp = f"{int(self.at.timestamp()):08x}"
        self.gid = gid or f"bank-{stamp}-{secrets.token_hex(8)}"
        self._unwritten: list[Event] = []
        self._version = 0
        enlisted = [
            {
                "seq": seq,
                "participant": participant,
                "node": "bank",
                "using": using,
                "mode": "xa",
                "form": "prepare",
                "args": args or {"account": 7, "cents": 1_250},
            }
            for seq, (participant, using) in enumerate(branches or BRANCHES, 1)
        ]
        self.count = len(enlisted)
        self._add(
            "transaction.begun",
            name=name,
            protocol="2pc",
            node="bank",
            key=key,
            deadline_at=(self.at + timedelta(seconds=10)).isoformat(),
            branches=enlisted,
            by="web",
        )

    def voted(self, seq: int, vote: str = "yes", *, reason: str = "", after_ms: int = 20) -> Self:
        """Add the vote of branch `seq`."""
        actual = {"no": "aborted", "read_only": "read_only"}.get(vote)
        return self._add(
            "branch.voted", after_ms, seq=seq, vote=vote, reason=reason, actual=actual, by="prepare"
        )

    def decided(self, outcome: str, *, reason: str = "", after_ms: int = 0) -> Self:
        """Add the decision."""
        return self._add("transaction.decided", after_ms, outcome=outcome, reason=reason, by="web")

    def delayed(self, seq: int, phase: str, error: str, *, attempt: int, after_ms: int) -> Self:
        """Add a failed attempt."""
        data = {"seq": seq, "phase": phase, "error": error, "attempt": attempt}
        return self._add("branch.delayed", after_ms, **data, retry_in_ms=4_000)

    def sent(self, seq: int, phase: str, *, after_ms: int = 0) -> Self:
        """Add a request that the sweeper resent."""
        return self._add("branch.sent", after_ms, seq=seq, phase=phase)

    def finished(self, seq: int, actual: str, *, after_ms: int = 12) -> Self:
        """Add the result of branch `seq`."""
        data = {"seq": seq, "actual": actual, "reason": "", "by": "finish"}
        return self._add("branch.finished", after_ms, **data)

    def ended(self, outcome: str, *, heuristic: str = "") -> Self:
        """Add the end of the transaction."""
        return self._add("transaction.ended", outcome=outcome, heuristic=heuristic)

    def resolved(self, action: str, *, actor: str, reason: str) -> Self:
        """Add an operator's intervention."""
        return self._add("transaction.resolved", action=action, actor=actor, reason=reason)

    def committed(self) -> Self:
        """Add all remaining events of a commit."""
        for seq in range(1, self.count + 1):
            self.voted(seq)
        self.decided("committed")
        for seq in range(1, self.count + 1):
            self.finished(seq, "committed")
        return self.ended("committed")

    def refused(self, reason: str = "insufficient funds") -> Self:
        """Add a no vote by the first branch, and the rollback of the others."""
        self.voted(1, "no", reason=reason)
        self.decided("aborted", reason=f"{BRANCHES[0][0]} voted no: {reason}")
        for seq in range(2, self.count + 1):
            self.finished(seq, "aborted", after_ms=40)
        return self.ended("aborted")

    def write(self) -> Self:
        """Write the new events to the event log."""
        Event.objects.bulk_create(self._unwritten)
        self._unwritten = []
        return self

    def _add(self, kind: str, after_ms: int = 0, **data: Any) -> Self:
        self.at += timedelta(milliseconds=after_ms)
        self._version += 1
        self._unwritten.append(
            Event(
                kind=kind,
                object="transaction",
                name=self.gid,
                version=self._version,
                at=self.at,
                node="bank",
                actor=str(data.get("by", "")),
                data=data,
            )
        )
        return self


def observe(*stories: Story) -> None:
    """Write the transactions' events, and run an observer until it has projected them."""
    for story in stories:
        story.write()
    mailbox = conf.current().transactions.mailbox
    assert mailbox is not None
    feed = Feed(registry.redis_store(mailbox), conf.current().node)
    observer = observer_of(TransactionProjection(), feed=feed)
    while True:
        with suppress(CursorMoved):
            if observer.step() == 0:
                break
    observer.maintain()


def in_doubt(ago_s: float = 372.0) -> Story:
    """Return a transaction with one prepared branch and one that has not voted."""
    return Story(ago_s=ago_s).voted(1)


def applying(ago_s: float = 138.0) -> Story:
    """Return a committed transaction with one applied branch and one that keeps failing."""
    story = Story(ago_s=ago_s).voted(1).voted(2, after_ms=35).decided("committed")
    story.finished(1, "committed")
    story.delayed(2, "finish", "connection reset by peer", attempt=1, after_ms=8)
    story.sent(2, "finish", after_ms=41_300)
    return story.delayed(2, "finish", "no answer within 2 s", attempt=2, after_ms=2_000)


def heuristic(ago_s: float = 900.0) -> Story:
    """Return a committed transaction with a branch that was rolled back manually."""
    story = Story(ago_s=ago_s).voted(1).voted(2).decided("committed").finished(1, "committed")
    story.finished(2, "heuristic_rollback", after_ms=2_600)
    return story.ended("committed", heuristic="mixed")


def many(count: int, *, ago_s: float = 60.0) -> Sequence[Story]:
    """Return finished transactions spread over `ago_s` seconds. Every sixth is aborted."""
    names = ("bank.send_payment", "bank.amalgamate", "bank.write_check", "bank.deposit_checking")
    return [
        (Story.refused if i % 6 == 5 else Story.committed)(
            Story(name=names[i % len(names)], ago_s=ago_s * (count - i) / count + 1)
        )
        for i in range(count)
    ]
