"""A project whose default database is MySQL or MariaDB, with its stores in Redis."""

import pytest

pytestmark = pytest.mark.timeout(400)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("migrate", [True, False], ids=["migrations", "no migrations"])
def test_mysql_tables_and_unsupported_operations(project, mariadb, migrate):
    settings = project.settings
    settings["DATABASES"]["default"] = mariadb.create_database() | {"TEST": {"MIGRATE": migrate}}
    del settings["COORDINATION"]["STORES"]["database"]
    settings["INSTALLED_APPS"] += [
        f"django.contrib.{app}" for app in ("contenttypes", "auth", "admin")
    ]
    settings["SILENCED_SYSTEM_CHECKS"] = [f"admin.E{number}" for number in range(403, 411)]
    settings["SILENCED_SYSTEM_CHECKS"] += ["admin.W411"]

    done = project.python("-m", "django", "test", "--noinput", "tests.support.user_suites.on_mysql")

    assert "Ran 6 tests" in done.stderr
