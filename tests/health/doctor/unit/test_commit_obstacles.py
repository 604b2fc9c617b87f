"""Which groups of databases can commit together."""

import pytest

from coordination.kernel.commit_obstacles import DatabaseFacts, find_obstacles

KINDS = {
    "ready": {"prepared_max": 64},
    "unqueried": {},
    "plain": {"prepared_max": 0},
    "empty": {"missing_tables": ("concord_barrier",)},
    "down": {"error": "refused"},
    "manual": {"autocommit": False},
    "replica": {"mirror_of": "plain", "prepared_max": 0},
    "sqlite": {"vendor": "sqlite"},
    "mysql": {"vendor": "mysql"},
}


def facts(kind):
    return DatabaseFacts(alias=kind, **{"vendor": "postgresql"} | KINDS[kind])


def obstacles(members, coordinator="ready", default_register=True, sequential=False):
    found = find_obstacles(
        [facts(kind) for kind in members.split()],
        coordinator=facts(coordinator),
        has_default_register=default_register,
        allows_sequential=sequential,
    )
    return [" ".join([one.reason.name, *(db.alias for db in one.databases)]) for one in found]


@pytest.mark.parametrize("members", ["ready plain", "ready sqlite", "unqueried sqlite", "mysql"])
def test_one_database_need_not_prepare(members):
    assert obstacles(members) == []


@pytest.mark.parametrize(
    ("members", "options", "expected"),
    [
        ("ready plain sqlite", {}, "CANNOT_PREPARE plain sqlite"),
        ("ready plain", {"default_register": False}, "CANNOT_PREPARE plain"),
        ("ready mysql", {}, "ENGINE mysql"),
        ("ready plain", {"coordinator": "sqlite"}, "COORDINATOR sqlite"),
    ],
)
def test_sequential_commit_lifts_a_missing_capability(members, options, expected):
    assert obstacles(members, **options) == [expected]
    assert obstacles(members, **options, sequential=True) == []


@pytest.mark.parametrize(
    ("members", "coordinator", "expected"),
    [
        ("ready manual", "manual", "AUTOCOMMIT_OFF manual"),
        ("ready plain", "manual", "AUTOCOMMIT_OFF manual"),
        ("plain replica", "plain", "MIRROR replica"),
        ("ready empty", "ready", "MISSING_TABLES empty"),
        ("ready plain", "empty", "MISSING_TABLES empty"),
        ("plain down", "down", "UNVERIFIED down"),
    ],
)
def test_other_obstacles_remain(members, coordinator, expected):
    assert obstacles(members, coordinator) == [expected]
    assert obstacles(members, coordinator, sequential=True) == [expected]
