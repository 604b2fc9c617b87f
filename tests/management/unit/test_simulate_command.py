"""`manage.py concord simulate` prints counts, the rate, or the trace of one schedule."""

import json

import pytest
from django.core.management import CommandError, call_command


def simulate(capsys: pytest.CaptureFixture[str], *arguments: str, status: int = 0) -> str:
    if status:
        with pytest.raises(SystemExit) as ended:
            call_command("concord", "simulate", *arguments)
        assert ended.value.code == status
    else:
        call_command("concord", "simulate", *arguments)
    return capsys.readouterr().out


def test_prints_a_summary(capsys: pytest.CaptureFixture[str]) -> None:
    text = simulate(capsys, "--protocol", "2pc", "--schedules", "500", "--seed", "1")

    assert "2pc: 500 schedules from seed 1, 0 violations" in text
    assert "database crash" in text
    assert "schedules/s" in text


@pytest.mark.cases(quick=0)
def test_prints_the_summary_as_json(capsys: pytest.CaptureFixture[str]) -> None:
    report = json.loads(simulate(capsys, "--schedules", "500", "--json"))

    assert report["violations"] == 0
    assert report["never_occurred"] == []
    assert report["faults"]["clock jump"] > 0


def test_campaign_without_every_fault_is_inconclusive(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert "inconclusive" in simulate(capsys, "--schedules", "2", status=2)


def test_violation_is_printed_with_its_fewest_faults(capsys: pytest.CaptureFixture[str]) -> None:
    arguments = ("--protocol", "3pc-classic", "--only", "partition", "--shrink", "--json")
    report = json.loads(simulate(capsys, *arguments, status=1))

    assert [fault["kind"] for fault in report["counterexample"]["faults"]] == ["partition"]
    assert report["counterexample"]["trace"]


def test_a_seed_is_printed_as_a_trace(capsys: pytest.CaptureFixture[str]) -> None:
    text = simulate(capsys, "--seed", "4", "--trace")

    assert "2pc, seed 4: every invariant held" in text
    assert "tx.begin" in text
    assert text == simulate(capsys, "--seed", "4", "--trace")


def test_zero_schedules_are_rejected() -> None:
    with pytest.raises(CommandError, match="at least 1"):
        call_command("concord", "simulate", "--schedules", "0")
