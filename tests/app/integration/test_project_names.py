"""A project keeps the names that it shares with Concord."""

import pytest

from tests.support.supervisor.projects import UserProject


def test_shell_prefers_the_projects_models(tmp_path):
    models = "from django.db import models\nclass Event(models.Model): ..."
    settings = "INSTALLED_APPS = ['coordination', 'orders']"
    project = UserProject(tmp_path, settings, {"orders/models.py": models})

    done = project.manage("shell", "-v0", "-c", "print(Event._meta.label, Branch._meta.label)")

    assert done.stdout.split() == ["orders.Event", "coordination.Branch"]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("is_own", [True, False])
def test_logs_of_a_dashboard_package_are_masked_only_if_it_is_concords(tmp_path, is_own):
    project = UserProject(tmp_path, files={"dashboard/__init__.py": ""} if is_own else {})

    done = project.shell(
        "import dashboard, logging; logging.getLogger('dashboard.views').error('token: comma')"
    )

    assert ("token: comma" if is_own else "token: [redacted]") in done.stderr
