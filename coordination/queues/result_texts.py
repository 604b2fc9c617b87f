"""The texts that report a redrive, move or purge to the operator."""

from django.utils.translation import gettext, ngettext

from coordination.queues.bulk.tables import BulkAction, BulkState, QueueSweep
from coordination.queues.selection import PickOutcome, Selection, SelectionResult


def describe_progress(row: QueueSweep) -> str:
    """Describe the progress of a bulk operation."""
    counts = {"done": f"{row.done:,}", "total": f"{row.at_most:,}"}
    if row.state == BulkState.DONE:
        verb = BulkAction(row.verb)
        result = _result_label(verb, row.done, dead_letters=verb is BulkAction.REDRIVE)
        return gettext("{result} Newer messages were not affected.").format(result=result)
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
    """Describe the result of an action on a selection."""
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
