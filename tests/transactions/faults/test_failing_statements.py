"""Whichever statement fails, the result that the caller sees matches the databases."""

import json
import subprocess
import sys

import pytest
from django.conf import settings

from tests.support.databases import ALIASES
from tests.support.transactions import broker, ledger
from tests.support.transactions.crashes.statement_proxy import ERROR, ERROR_TEXT, KINDS, OUTAGE
from tests.support.transactions.crashes.transaction_forms import FORMS

pytestmark = [pytest.mark.django_db(transaction=True, databases=ALIASES), pytest.mark.timeout(600)]

EFFECT = """
CREATE TABLE effect (
    id serial PRIMARY KEY, gid text, part text, step text,
    parent int REFERENCES effect DEFERRABLE INITIALLY DEFERRED)"""
VIOLATION_TEXT = "violates foreign key constraint"


@pytest.fixture
def effect_tables(transactional_db):
    broker.clear()
    for using in ALIASES:
        ledger.execute(using, EFFECT)
    yield
    for using in ALIASES:
        ledger.sweep_prepared(using)
        ledger.execute(using, "DROP TABLE effect")


def run_forms(names, flags, environment):
    stores = settings.COORDINATION["STORES"] | {"registers": {"BACKEND": "database"}}
    coordination = json.dumps(settings.COORDINATION | {"STORES": stores})
    command = [
        sys.executable,
        *flags,
        "-m",
        "tests.support.transactions.crashes.statement_faults",
        coordination,
        *names,
    ]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-500:] + done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def broken_rules(report):
    """Yield each rule that one transaction has broken."""
    form, told, outcome = FORMS[report["form"]], report["told"], report["outcome"]
    if told in ("committed", "aborted") and report["durable"] != told:
        yield "the caller was told an outcome that was not durable"
    if told == "not applied" and outcome is not None:
        yield "the caller was told that nothing was applied"
    if "fault" not in report and told != outcome:
        yield "the caller was not told the outcome although nothing failed"
    if report["pending"] or report["prepared"] or report["heuristic"] or report["left_open"]:
        yield "it did not end cleanly"
    if outcome == "committed":
        if report["violator"] is not None or report["effects"] != form.committed_effects:
            yield "it committed other work than its own"
    elif any(steps != ["do", "undo"] for steps in report["effects"].values()):
        yield "work remains without a commit"
    if outcome == "aborted":
        reason = report["reason" if told == "aborted" else "row_reason"]
        if not any(cause in reason for cause in possible_causes(report)):
            yield "it aborted without the database's reason"


def possible_causes(report):
    if report["violator"] is not None:
        yield VIOLATION_TEXT
    if report.get("fault") == ERROR:
        yield ERROR_TEXT
    if report.get("fault") == OUTAGE and report["violator"] is not None:
        # Another process finds the tombstone of an attempt that could not report its reason.
        yield from ("it was already aborted", "it was already cancelled")
    if FORMS[report["form"]].then == "cancel":
        yield "cancelled by the test"


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("flags", [[], ["-O"]], ids=["asserts", "optimized"])
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.usefixtures("effect_tables", "redis_quorum")
def test_callers_result_matches_the_databases_whichever_statement_fails(
    form, flags, process_environment
):
    reports = run_forms([form], flags, process_environment)

    broken = [f"{rule}: {report}" for report in reports for rule in broken_rules(report)]
    assert not broken, f"{len(broken)} rules were broken:\n" + "\n".join(broken[:40])
    assert {report["debug"] for report in reports} == {not flags}
    injected = {(report["form"], report["fault"]) for report in reports if "fault" in report}
    assert injected == {(form, kind) for kind in KINDS}
