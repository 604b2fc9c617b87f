"""One result gives an action's status, the colour of its message and a command's exit status."""

import pytest
from django.contrib.messages import ERROR, INFO, SUCCESS, WARNING

from coordination.base.admin.result_messages import message_level
from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from coordination.security.audit.results import ActionCounts, conclude


@pytest.mark.parametrize(
    ("counts", "ending", "expected"),
    [
        ({"changed": 2}, {}, ("done", SUCCESS, 0)),
        ({}, {}, ("nothing_to_do", INFO, 0)),
        ({"skipped": 1}, {}, ("nothing_to_do", WARNING, 1)),
        ({"changed": 2, "skipped": 1}, {}, ("partly_done", WARNING, 1)),
        ({"changed": 2, "remaining": None}, {}, ("partly_done", WARNING, 1)),
        ({"remaining": 1}, {}, ("partly_done", WARNING, 1)),
        ({"changed": 1}, {"problem": "Rows are locked."}, ("partly_done", ERROR, 1)),
        ({}, {"problem": "It was aborted."}, ("refused", ERROR, 2)),
        ({"changed": 1}, {"error": StoreUnavailable()}, ("partly_done", ERROR, 1)),
        ({"changed": 1}, {"error": OutcomeUnknown()}, ("unknown", ERROR, 2)),
        ({"remaining": 5}, {"error": StoreUnavailable()}, ("failed", ERROR, 2)),
        (None, {"error": InvalidArgument()}, ("refused", ERROR, 2)),
        (None, {}, ("unknown", ERROR, 2)),
    ],
)
def test_status_colour_and_exit_status(counts, ending, expected):
    result = conclude(None if counts is None else ActionCounts(**counts), **ending)

    assert (result.status, message_level(result), result.exit_status) == expected
