"""Django's connection pool when it is too small, and django-tenants beyond one thread."""

import pytest

from tests.support.setups.launching import PACKAGE, TIMEOUT_S

pytestmark = pytest.mark.timeout(2 * TIMEOUT_S)

SCENARIOS = f"{PACKAGE}.postgresql_scenarios"


@pytest.fixture
def with_tenants(project):
    project.use_tenants()
    project.settings["DATABASE_ROUTERS"].insert(0, "coordination.routers.CoordinationRouter")
    del project.settings["CACHES"]["entries"]
    return project


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    "scenario",
    ["requests_that_hold_every_pooled_connection", "commands_with_more_threads_than_connections"],
)
@pytest.mark.usefixtures("migrated")
def test_pool_of_two_connections(project, scenario):
    pool = {"min_size": 2, "max_size": 2, "timeout": 20}
    project.database["OPTIONS"] = {"pool": pool, "prepare_threshold": 5}

    project.python("-m", SCENARIOS, scenario)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("tuned", [False, True], ids=["defaults", "pool-and-other-settings"])
def test_work_runs_in_the_tenant_of_its_caller(with_tenants, tuned):
    if tuned:
        with_tenants.database["OPTIONS"] = {"pool": {"min_size": 1, "max_size": 4}}
        with_tenants.settings["TENANT_LIMIT_SET_CALLS"] = True
        with_tenants.settings["PUBLIC_SCHEMA_NAME"] = "shared"

    with_tenants.python("-m", SCENARIOS, "tenants")


def test_concord_as_an_app_of_tenants_fails_the_checks(with_tenants):
    with_tenants.settings["SHARED_APPS"].remove("coordination")
    with_tenants.settings["TENANT_APPS"].append("coordination.apps.CoordinationConfig")

    with pytest.raises(AssertionError, match=r"(?s)concord\.E130.*concord\.E131"):
        with_tenants.python("-m", "django", "check")


def test_once_has_a_record_for_each_tenant(with_tenants):
    with_tenants.settings["PUBLIC_SCHEMA_NAME"] = "shared"

    with_tenants.python("-m", "tests.support.celery_outbox.once_in_tenants")
