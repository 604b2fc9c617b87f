"""The manual builds without warnings, needs no other host, and its references are complete."""

import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

import coordination
from coordination.management.commands.concord import subcommand_modules

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = (
    "caches",
    "consensus",
    "counters",
    "django_tasks",
    "fencing",
    "locks",
    "membership",
    "queues",
    "testing",
    "transactions",
    "versions",
)

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "sphinx", "--quiet", "--fail-on-warning", "docs", folder]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return folder


def test_pages_load_nothing_from_other_hosts(site):
    remote = re.compile(r'<(?:script|img|link)\b[^>]*\b(?:src|href)="(?:https?:)?//')

    assert [page.name for page in site.rglob("*.html") if remote.search(page.read_text())] == []


def test_every_public_name_is_in_the_api_reference(site):
    documented = set(re.findall(r' id="([\w.]+)"', (site / "reference/api.html").read_text()))
    public = {f"coordination.{name}" for name in coordination.__all__ if name != "exceptions"}
    public |= {"coordination.lock.force_release", "coordination.counter.rate_limit"}
    for package in PACKAGES:
        names = set(import_module(f"coordination.{package}").__all__) - set(coordination.__all__)
        public |= {f"coordination.{package}.{name}" for name in names}

    assert public - documented == set()


def test_every_command_is_in_the_reference(site):
    usages = re.findall(
        r"manage.py concord ([\w-]+)", (site / "reference/commands.html").read_text()
    )

    assert set(usages) == subcommand_modules().keys() - {"perform"}
