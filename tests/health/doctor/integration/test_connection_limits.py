"""The doctor compares used and needed connections with the tightest of PostgreSQL's limits."""

from contextlib import ExitStack

import pytest
from django.db import connections

from coordination.health.doctor import connection_budget
from coordination.health.doctor.connection_budget import ConnectionLimit
from tests.support.supervisor.projects import UserProject
from tests.support.threads import at_once

CONSUMERS = """
from coordination import consumer

for number in range(10):
    consumer(f"work{number}")(lambda message: None)
"""


@pytest.mark.parametrize(
    ("in_use", "foreign", "needed", "warnings"),
    [(32, 0, 40, 0), (33, 0, 1, 1), (1, 0, 41, 1), (10, 9, 32, 1), (40, 0, 41, 2)],
)
def test_warnings_follow_the_tightest_limit(in_use, foreign, needed, warnings):
    use = {"in_use": in_use, "foreign": foreign, "needs": {"consume": needed}}
    limits = [
        ConnectionLimit(scope="server", maximum=97, **use),
        ConnectionLimit(scope="role", maximum=40, **use),
    ]

    found = list(connection_budget.check("default", limits))

    assert [message.id for message in found] == ["concord.W130"] * warnings
    assert all("the role's CONNECTION LIMIT" in message.hint for message in found)


def test_background_roles_need_no_more_connections_for_more_databases(monkeypatch):
    tenants = [f"tenant{number}" for number in range(50)]
    for alias in tenants:
        entry = connections.settings["default"] | {"HOST": "tenants.invalid", "NAME": alias}
        monkeypatch.setitem(connections.settings, alias, entry)

    roles = dict.fromkeys(tenants, frozenset({"block"}))
    (needs,) = at_once(lambda: connection_budget.project_needs(roles))

    assert sum(each.get("sweep", 0) + each.get("observe", 0) for each in needs.values()) == 12


def test_ordinary_role_sees_each_limit_and_other_roles(unconfigured, monkeypatch, tmp_path):
    with ExitStack() as stack, monkeypatch.context() as patch:
        patch.setitem(connections.settings, "limited", unconfigured.database)
        superuser = stack.enter_context(unconfigured.connect(user="admin"))
        superuser.execute("ALTER ROLE concord CONNECTION LIMIT 40")
        superuser.execute("ALTER DATABASE concord CONNECTION LIMIT 50")
        for _ in range(3):
            stack.enter_context(unconfigured.connect(user="admin", dbname="postgres"))
        own = stack.enter_context(unconfigured.connect())
        limits = connection_budget.read_limits(own.cursor(), "limited", {})
    settings = f"DATABASES = {{'default': {unconfigured.database!r}}}"
    project = UserProject(
        tmp_path, settings, {"orders/consumers.py": CONSUMERS}, {"WEB_CONCURRENCY": "8"}
    )
    doctor = project.manage("concord", "doctor")
    report = " ".join((doctor.stdout + doctor.stderr).split())

    assert {limit.scope: (limit.maximum, limit.in_use, limit.foreign) for limit in limits} == {
        "server": (97, 5, 4),
        "database": (50, 2, 1),
        "role": (40, 1, 0),
    }
    assert "consume: 60, web at WEB_CONCURRENCY=8: 24). The database 'default' allows 40" in report


def test_full_server_is_not_taken_for_a_stopped_one(unconfigured, tmp_path):
    project = UserProject(tmp_path, f"DATABASES = {{'default': {unconfigured.database!r}}}", {}, {})
    with unconfigured.connect(user="admin") as superuser:
        superuser.execute("ALTER ROLE concord CONNECTION LIMIT 0")
        try:
            doctor = project.manage("concord", "doctor")
        finally:
            superuser.execute("ALTER ROLE concord CONNECTION LIMIT -1")

    assert doctor.returncode == 1
    assert "W120: The database default is running, but its connections are full" in doctor.stdout
    assert doctor.stdout.count("raise the role's CONNECTION LIMIT") == 2, "the probe and health"
    assert "Start the server" not in doctor.stdout
