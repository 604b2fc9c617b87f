"""`manage.py concord verify` checks completed transactions again."""

import json
from contextlib import redirect_stdout
from io import StringIO
from typing import Any

import pytest
from django.core.management import CommandError, call_command
from django.db import connections

from coordination import conf
from coordination.base.observer.operations import acknowledge
from coordination.base.observer.records import Verdict, Violation
from coordination.management.subcommands.verify import unacknowledged
from coordination.transactions.observe.auditor import AtomicityAuditor
from tests.support.databases import WITH_LEDGERS
from tests.support.observing.observing import move
from tests.support.transactions.ledger import execute

pytestmark = WITH_LEDGERS


def verify(*arguments: str) -> tuple[int, dict[str, Any]]:
    """Exit status and report of `manage.py concord verify --json`."""
    out, status = StringIO(), 0
    with redirect_stdout(out):
        try:
            call_command("concord", "verify", "--json", *arguments)
        except SystemExit as exit_:
            status = int(exit_.code or 0)
    return status, json.loads(out.getvalue())


def test_verify_checks_audited_transactions_again() -> None:
    good, bad = move(), move()
    AtomicityAuditor("default", node=conf.current().node).step()
    assert Verdict.objects.get().state == "HOLDS"
    status, report = verify("--all")
    primitives = ("locks", "counters", "queues", "caches")
    locks, counters, queues, caches = (report.pop(word) for word in primitives)
    assert caches["findings"] == []
    assert (counters["changes"], counters["findings"], queues["findings"]) == (0, [], [])
    assert (status, locks["grants"], locks["findings"]) == (0, 0, [])
    assert report == {
        "judged": 2,
        "not_judged": 0,
        "unseen_branches": 0,
        "dropped_events": [],
        "unreachable": {},
        "findings": [],
    }
    execute("bank_b", "DELETE FROM concord_witness WHERE branch_gid = %s", f"cc:{bad}:2")
    status, report = verify()

    assert status == 1
    assert [(f["gid"], f["kind"]) for f in report["findings"]] == [(bad, "missing_witness")]
    assert verify("--gid", good)[0] == 0
    assert verify("--gid", bad)[0] == 1
    with pytest.raises(CommandError, match="not a completed transaction"):
        verify("--gid", "bank-key-" + "0" * 32)


def test_verify_reports_unreachable_databases(monkeypatch: pytest.MonkeyPatch) -> None:
    move()
    with monkeypatch.context() as broken:
        broken.setitem(connections["bank_b"].settings_dict, "PORT", 1)
        connections["bank_b"].close()
        status, report = verify()
    connections["bank_b"].close()

    assert status == 2
    assert (report["judged"], report["not_judged"]) == (0, 1)
    assert report["unreachable"].keys() == {"bank_b"}


def acknowledge_all() -> None:
    ids = list(Violation.objects.values_list("id", flat=True))
    acknowledge(ids, actor="ada", reason="repaired from the archive")


def test_only_unacknowledged_violations_fail() -> None:
    move()
    execute("bank_b", "DELETE FROM concord_witness")
    AtomicityAuditor("default", node=conf.current().node).step()
    assert verify()[0] == 1
    acknowledge_all()
    status, report = verify()

    assert (status, report["findings"], report["acknowledged"]) == (0, [], 1)
    execute("bank_a", "DELETE FROM concord_witness")
    assert verify()[0] == 1


def test_acknowledged_violation_of_a_primitive_excuses_one_equal_finding() -> None:
    for verdict, kind, sentence in (
        ("counter_history", "jump", "Row 3: 1 became 5"),
        ("queue_balance", "unbalanced", "1 message is missing: 17"),
    ):
        Violation.objects.create(verdict=verdict, gid="redis x", kind=kind, sentence=sentence)
    acknowledge_all()
    jump = {"key": "redis x 3", "kind": "jump", "sentence": "1 became 5"}
    one = {"key": "redis x", "kind": "unbalanced", "sentence": "1 message is missing"}
    two = one | {"sentence": "2 messages are missing"}

    assert unacknowledged("default", "counter", [jump, jump]) == [jump]
    assert unacknowledged("default", "queue", [two, one]) == [two]
