"""ATOMIC_DATABASES, NEVER_PREPARE and UNSAFE_SEQUENTIAL_COMMIT, as people type them."""

import pytest

from coordination.kernel.settings.parser import SettingsError, parse_settings

DATABASES = {"default": {"PASSWORD": "hunter2"}, "ledger": {}}


def test_all_are_off_by_default():
    settings = parse_settings({})
    assert settings.atomic_databases == settings.never_prepare == ()
    assert settings.unsafe_sequential_commit is False


@pytest.mark.parametrize(
    "typed",
    [
        ["default", "ledger"],
        ("default", "ledger", "default"),
        {"ledger", "default"},
        "default, Ledger,",
        DATABASES.keys(),
    ],
)
def test_unambiguous_lists_are_accepted(typed):
    settings = parse_settings({"ATOMIC_DATABASES": typed}, databases=DATABASES)
    assert settings.atomic_databases == ("default", "ledger")


@pytest.mark.parametrize(
    ("typed", "advice"),
    [
        (["default", "legder"], "Did you mean 'ledger'"),
        ("__all__", "Known: 'default', 'ledger'"),
        ([["default", "ledger"]], "one flat list.*contains a list"),
        (["default", None], "contains None"),
        ([DATABASES["default"]], "contains a dict"),
        (DATABASES, r"list\(DATABASES\)"),
        (True, "such as .*not True"),
    ],
)
def test_other_values_are_rejected_with_the_fix(typed, advice):
    with pytest.raises(SettingsError, match=f"ATOMIC_DATABASES.*{advice}") as raised:
        parse_settings({"ATOMIC_DATABASES": typed}, databases=DATABASES)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(("typed", "expected"), [("1", True), ("False", False), ("", False)])
def test_sequential_commit_can_come_from_the_environment(typed, expected):
    assert parse_settings({"UNSAFE_SEQUENTIAL_COMMIT": typed}).unsafe_sequential_commit is expected


@pytest.mark.parametrize("typed", [["ledger"], "ledger", ("ledger", "ledger")])
def test_never_prepare_needs_no_atomic_databases(typed):
    settings = parse_settings({"NEVER_PREPARE": typed}, databases=DATABASES)
    assert settings.never_prepare == ("ledger",)


@pytest.mark.parametrize(
    ("typed", "advice"),
    [
        (["legder"], "Did you mean 'ledger'"),
        (True, r"such as \['jobs'\], not True"),
        ({"ledger": True}, r"not a dict\.$"),
    ],
)
def test_bad_never_prepare_is_rejected_without_advice_to_list_several(typed, advice):
    with pytest.raises(SettingsError, match=f"NEVER_PREPARE.*{advice}"):
        parse_settings({"NEVER_PREPARE": typed}, databases=DATABASES)
