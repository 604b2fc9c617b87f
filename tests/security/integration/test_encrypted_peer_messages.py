"""Participant arguments in the messages to another project, which lacks the encryption keys."""

import pytest

from coordination.transactions.diagnostics.stuck_transactions import explain_transaction
from tests.support.databases import ALIASES
from tests.support.http.peer_projects import KEYS, amounts, begin, far_tables, taken, work_off
from tests.support.transactions import broker
from tests.support.transactions.recovery import row, sweep

__all__ = ["far_tables"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

CENTS = 1_234_567_890


@pytest.fixture(autouse=True)
def _peer(settings):
    changes = {"PEERS": {"far": KEYS}, "PARTICIPANTS": [("test.far.*", "far")]}
    settings.COORDINATION = settings.COORDINATION | changes


@pytest.mark.parametrize("peers", [[], ["far"]])
def test_only_a_listed_peer_gets_encrypted_arguments(use_keys, peers):
    use_keys("old", PEERS=peers)
    gid = begin(far_cents=CENTS)
    (message,) = broker.messages("far.prepare")
    assert (str(CENTS) in repr(message)) == (not peers)

    work_off()
    assert (row(gid).outcome, amounts()) == ("committed", (90, 100 + CENTS))


def test_request_to_a_peer_waits_for_the_key(use_keys):
    use_keys("old", PEERS=["far"])
    gid = begin()
    assert taken("far.prepare")  # the broker loses it
    use_keys("new", PEERS=["far"])
    sweep()
    assert not taken("far.prepare")
    assert "DecryptionFailed" in explain_transaction(gid).sentence

    use_keys("old", PEERS=["far"])
    sweep()
    work_off()
    assert (row(gid).outcome, amounts()) == ("committed", (90, 110))
