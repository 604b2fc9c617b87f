"""A block takes the simplest commit that covers its work."""

import pytest

from coordination.transactions.core.commit_kinds import CommitKind, choose_commit

USUAL = {"written": 2, "has_branches": False, "needs_sequence": False, "can_record": True}


@pytest.mark.parametrize(
    ("facts", "kind"),
    [
        ({}, CommitKind.DECIDED),
        ({"written": 0}, CommitKind.PLAIN),
        ({"written": 1, "can_record": False}, CommitKind.PLAIN),
        ({"needs_sequence": True}, CommitKind.SEQUENTIAL),
        ({"can_record": False}, CommitKind.COORDINATED),
        ({"written": 1, "has_branches": True}, CommitKind.COORDINATED),
        ({"has_branches": True, "needs_sequence": True}, CommitKind.COORDINATED),
    ],
)
def test_kind_of_commit(facts, kind):
    assert choose_commit(**USUAL | facts) is kind
