"""The pytest plugin and the contract's state comparison, without a database."""

import subprocess
import sys
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from coordination.testing import ParticipantContract, participant_contract
from coordination.testing.branch_driver import BranchDriver
from coordination.testing.state_diff import IncomparableStates, diff, is_zero

ROOT = Path(__file__).resolve().parents[3]
pytest_plugins = ("pytester",)


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        (3, 5, 2),
        (Decimal("1.5"), Decimal(1), Decimal("-0.5")),
        ({"a": 1}, {"a": 1, "b": 2}, {"a": 0, "b": 2}),
        ([1, (2, 3)], [1, (2, 5)], [0, [0, 2]]),
        ([], [], []),
    ],
)
def test_numbers_are_compared_by_how_much_they_changed(
    before: Any, after: Any, expected: Any
) -> None:
    assert diff(before, after) == expected
    assert is_zero(diff(before, before))
    assert not is_zero(expected) or before == after


@pytest.mark.parametrize(
    ("before", "after"), [("a", "b"), ({1}, {2}), ([1], [1, 2]), (None, 1), ({"a": "x"}, {"a": 1})]
)
def test_incomparable_states_raise_an_error_that_suggests_effect(before: Any, after: Any) -> None:
    with pytest.raises(IncomparableStates, match="effect="):
        diff(before, after)


def test_the_plugin_imports_nothing_of_django() -> None:
    code = "import concord_pytest, sys; sys.exit('django' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


def test_a_contract_is_collected_by_any_name_and_its_base_is_not() -> None:
    class Mine(ParticipantContract):
        participant = "stock.reserve"

    class Shared(ParticipantContract):
        patience = 1

    made = participant_contract("stock.reserve", args=dict, observe=lambda: 0)
    contracts = (made, Mine, Shared, ParticipantContract)
    assert [each.is_participant_contract for each in contracts] == [True, True, False, False]


def test_an_unknown_participant_is_not_reported_as_a_json_error():
    contract = participant_contract("no.such.participant", args=dict, observe=lambda: 0)()
    contract.driver = BranchDriver(contract.participant, contract.patience)

    with pytest.raises(AssertionError, match="Unknown participant") as caught:
        contract.test_its_arguments_are_json()

    assert "JSON" not in str(caught.value)


@pytest.mark.cases(quick=0)
def test_without_a_contract_the_plugin_changes_nothing(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    pytester.makepyfile("class Plain:\n    x = 1\ndef test_it():\n    pass\n")
    flags = ("-p", "concord_pytest", "-p", "no:django", "-p", "no:randomly")
    flags += ("-p", "no:concord")
    pytester.runpytest_subprocess(*flags).assert_outcomes(passed=1)
    result = pytester.runpytest_subprocess(*flags, "--markers")
    result.stdout.fnmatch_lines(["@pytest.mark.participant_contract:*"])


def test_checks_that_fork_are_skipped_on_macos(monkeypatch):
    contract = participant_contract("stock.reserve", args=dict, observe=lambda: 0)()

    with monkeypatch.context() as patch:
        patch.setattr("sys.platform", "darwin")
        with pytest.raises(pytest.skip.Exception, match="only on Linux"):
            contract.test_killed_in_its_prepare_it_can_be_cancelled()
