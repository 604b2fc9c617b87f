"""The texts that report a redrive, move or purge to the operator."""

from django.utils.text import format_lazy
from django.utils.translation import gettext, gettext_lazy, ngettext, ngettext_lazy

from coordination.queues.bulk.tables import BulkAction, BulkState, QueueSweep
from coordination.queues.selection import PickOutcome, Selection, SelectionResult
from coordination.translatable import Text


def describe_progress(row: QueueSweep) -> str:
    """Describe the progress of a bulk operation."""
    counts = {"done": f"{row.done:,}", "total": f"{row.at_most:,}"}
    if row.state == BulkState.DONE:
        return {
            "redrive": gettext("{done} redriven. Newer messages were not affected."),
            "purge": gettext("{done} purged. Newer messages were not affected."),
            "move": gettext("{done} moved. Newer messages were not affected."),
        }[row.verb].format(**counts)
    progress = {
        "redrive": gettext("{done} of at most {total} redriven"),
        "purge": gettext("{done} of at most {total} purged"),
        "move": gettext("{done} of at most {total} moved"),
    }[row.verb].format(**counts)
    if row.state == BulkState.RUNNING:
        text = gettext("In progress: {progress}. The operation continues in the background.")
    elif row.state == BulkState.STOPPED:
        text = gettext("Stopped: {progress}. Completed steps are not undone.")
    else:
        text = gettext("Failed: {progress}. {error}")
    return text.format(progress=progress, error=row.error)


def describe_selection(selection: Selection, verb: BulkAction, result: SelectionResult) -> str:
    """Describe the result of an action on a selection, for the dashboard."""
    sentences = [describe_progress(each) for each in result.bulk if each.state != BulkState.DONE]
    if not sentences:
        sentences.append(_result_label(verb, result.done, dead_letters=selection.dead_letters))
    if gone := sum(outcome is PickOutcome.GONE for _id, outcome in result.outcomes):
        text = ngettext(
            "{count} message was no longer waiting, and was not changed.",
            "{count} messages were no longer waiting, and were not changed.",
            gone,
        )
        sentences.append(text.format(count=f"{gone:,}"))
    if result.error is not None:
        sentences.append(gettext("The action then stopped: {error}").format(error=result.error))
    return " ".join(sentences)


def _result_label(verb: BulkAction, n: int, *, dead_letters: bool) -> str:
    """Return the sentence that reports an action, such as "Purged 5 dead letters."."""
    if dead_letters:
        text = {
            "redrive": ngettext("Redrove {count} dead letter.", "Redrove {count} dead letters.", n),
            "move": ngettext("Moved {count} dead letter.", "Moved {count} dead letters.", n),
            "purge": ngettext("Purged {count} dead letter.", "Purged {count} dead letters.", n),
        }
    else:
        text = {
            "move": ngettext("Moved {count} message.", "Moved {count} messages.", n),
            "purge": ngettext("Purged {count} message.", "Purged {count} messages.", n),
        }
    return text[verb].format(count=f"{n:,}")


def describe_for_admin(
    selection: Selection, verb: BulkAction, result: SelectionResult, *, at_most: int
) -> Text:
    """Describe the result of a redrive or purge, for the admin and its log."""
    text = gettext_lazy("The operation stopped after {count} of at most {limit}. {error}")
    if result.error is not None:
        return format_lazy(text, count=f"{result.done:,}", limit=f"{at_most:,}", error=result.error)
    if row := next((each for each in result.bulk if each.state != BulkState.DONE), None):
        if row.state == BulkState.RUNNING:
            text = gettext_lazy(
                "Processed so far: {count} of at most {limit}. `concord sweep` does the rest."
            )
        return format_lazy(text, count=f"{row.done:,}", limit=f"{row.at_most:,}", error=row.error)
    n = result.done
    if verb is BulkAction.REDRIVE:
        text = ngettext_lazy(
            "{count:,} dead letter was redriven.", "{count:,} dead letters were redriven.", n
        )
    elif selection.dead_letters:
        text = ngettext_lazy(
            "{count:,} dead letter was deleted.", "{count:,} dead letters were deleted.", n
        )
    else:
        text = ngettext_lazy(
            "{count:,} ready or delayed message was deleted.",
            "{count:,} ready or delayed messages were deleted.",
            n,
        )
    return format_lazy(text, count=n)
