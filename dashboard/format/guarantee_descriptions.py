"""The texts that describe each guarantee that Concord checks, such as atomicity."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.translatable import Text

ATOMICITY: Final = "atomicity"
EXCLUSION: Final = "mutual_exclusion"
COUNTING: Final = "counter_history"
BALANCE: Final = "queue_balance"
STALENESS: Final = "cache_staleness"


@dataclass(frozen=True, slots=True, kw_only=True)
class GuaranteeText:
    """The texts that the dashboard displays for one guarantee."""

    title: Text
    claim: Text
    object: str
    """The type of object that can violate the guarantee, such as `transaction` or `lock`."""
    holds: Callable[[int], Text]
    """Given the number of checked objects, returns a sentence saying that the guarantee holds.

    The number selects the plural form. The caller fills in the `{count}` placeholder.
    """
    checked: Callable[[int], Text]
    """Given the number of checked objects, returns a caption such as "{count} grants checked"."""
    compared: tuple[Text, ...]
    cannot_see: tuple[Text, ...]


GUARANTEES: Final[Mapping[str, GuaranteeText]] = {
    ATOMICITY: GuaranteeText(
        title=_("Atomicity"),
        claim=_("Every participant applied the decided outcome of its transaction."),
        object="transaction",
        holds=lambda count: ngettext_lazy(
            "{count} finished transaction was audited, and it did not violate atomicity.",
            "All {count} finished transactions were audited, and none violated atomicity.",
            count,
        ),
        checked=lambda count: ngettext_lazy(
            "{count} transaction audited", "{count} transactions audited", count
        ),
        compared=(
            _("The outcome in the coordinator's row, which a trigger makes immutable."),
            _(
                "Each branch's witness or barrier row, which is written in the branch's own "
                "transaction."
            ),
            _("The prepared transactions that remain in each database."),
            _("The recorded events, which must have no missing version and exactly one outcome."),
            _(
                "The newest 1,000 transactions again every 10 seconds, which the verdict requires, "
                "and older ones in turn. A database's restart or failover starts a new audit."
            ),
        ),
        cannot_see=(
            _("Unfinished transactions. They are counted as in doubt and are not audited."),
            _("Participants' databases for which this project has no alias."),
            _("Work that a participant did outside its own database transaction."),
        ),
    ),
    EXCLUSION: GuaranteeText(
        title=_("Mutual exclusion"),
        claim=_("At most one owner holds an exclusive lock at any time."),
        object="lock",
        holds=lambda count: ngettext_lazy(
            "{count} grant was checked, and it overlaps no conflicting grant.",
            "All {count} grants were checked, and no conflicting grants overlap.",
            count,
        ),
        checked=lambda count: ngettext_lazy(
            "{count} grant checked", "{count} grants checked", count
        ),
        compared=(
            _(
                "The time span of each grant, against those of the neighbouring grants of the same "
                "lock."
            ),
            _("The fencing tokens of each lock, which must increase."),
            _("Writes with a stale token, which must have been rejected."),
            _("Each lock's holders and last token in its store, against those in its events."),
        ),
        cannot_see=(
            _("Writes to resources that do not check the fencing token."),
            _("Overlaps that are shorter than the error of the store's clock."),
            _("Work that a holder did after its lease expired, where no token was checked."),
            _("Waiters, and locks that have no recorded event."),
        ),
    ),
    COUNTING: GuaranteeText(
        title=_("Counter history"),
        claim=_("A counter's value is the sum of its operations, with each op id counted once."),
        object="counter",
        holds=lambda count: ngettext_lazy(
            "{count} change was checked, and it was not applied twice.",
            "All {count} changes were checked; each follows from the previous one, and none"
            " was applied twice.",
            count,
        ),
        checked=lambda count: ngettext_lazy(
            "{count} change checked", "{count} changes checked", count
        ),
        compared=(
            _("Each change, which must start at the value and version of the previous one."),
            _("Op ids, none of which may be applied twice within its retention period."),
            _("Bounds, which no change may exceed."),
            _("Each counter's value in its store, against the value computed from its events."),
        ),
        cannot_see=(
            _("Windows and rate limits, whose counts expire."),
            _("Counters that have no recorded event."),
            _(
                "Stores in a PostgreSQL database other than the coordinator's. The evidence lists "
                "them."
            ),
            _(
                "Op ids of a busy counter that repeat after 200,000 others, or after the importer "
                "changed."
            ),
        ),
    ),
    BALANCE: GuaranteeText(
        title=_("Queue balance"),
        claim=_("Every published message is still in its queue, or its removal was recorded."),
        object="queue",
        holds=lambda count: ngettext_lazy(
            "{count} message was counted; it is not missing, and had no effect after its ack.",
            "All {count} messages were counted; none is missing, and none had an effect "
            "after its ack.",
            count,
        ),
        checked=lambda count: ngettext_lazy(
            "{count} message counted", "{count} messages counted", count
        ),
        compared=(
            _("Each queue's totals in and out, against a count of the messages that it holds."),
            _("The location of each message. A message without one would never be delivered."),
            _("Acks: an acked message must have no further ack, attempt or failure."),
            _("Deliveries: a message may be delivered only while no consumer holds it."),
            _("Totals, against earlier counts and the events since then. They must never fall."),
            _(
                "On RabbitMQ, the ready messages, against earlier counts and the deliveries since"
                " then."
            ),
        ),
        cannot_see=(
            _(
                "On RabbitMQ: duplicates, messages in flight or waiting for a retry, and losses "
                "smaller than the prefetch limits plus a few seconds of publishing."
            ),
            _("Changes to the content or due time of a stored message."),
            _("The effects of a consumer that did its work and crashed before its ack."),
            _(
                "Effects that occurred more than a day after the ack, or while events were being "
                "lost."
            ),
        ),
    ),
    STALENESS: GuaranteeText(
        title=_("Cache staleness"),
        claim=_("No cache read is staler than the bound that it was given."),
        object="cache",
        holds=lambda count: ngettext_lazy(
            "{count} read of a local copy was checked, and it did not exceed its bound.",
            "All {count} reads of local copies were checked, and none exceeded its bound.",
            count,
        ),
        checked=lambda count: ngettext_lazy("{count} read checked", "{count} reads checked", count),
        compared=(
            _("The last read of each local copy, against the time of the change that outdated it."),
            _("Recently read local copies, against the versions in Redis."),
            _("The sequence numbers of changes, to detect lost invalidations."),
            _(
                "The writes that write-back caches acknowledged, against their journals and "
                "databases."
            ),
        ),
        cannot_see=(
            _("Reads in the last two seconds before a process was killed."),
            _("Staleness smaller than the clock error, which the evidence lists."),
            _("Values that were already outdated when they were written to the cache."),
            _(
                "Changes to the content of a cached value, a journal entry or a flushed row, and "
                "deleted dead letters."
            ),
        ),
    ),
}
