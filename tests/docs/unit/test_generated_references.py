"""The committed API and command references are current and complete."""

import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

import coordination
from coordination.management.subcommands import subcommand_names

pytestmark = pytest.mark.cases(oldest="all")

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


def entries(page):
    text = (ROOT / "docs/reference" / page).read_text()
    headings = re.findall(r"^### `?([\w.-]+)", text, re.MULTILINE)
    errors = re.findall(r"^\| `(\w+)` \|", text, re.MULTILINE)
    return {*headings, *(f"coordination.{name}" for name in errors)}


@pytest.mark.cases(quick="all")
def test_references_match_the_code():
    command = [sys.executable, "-m", "docs.generator", "--check"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr


def test_every_public_name_is_in_the_api_reference():
    public = {f"coordination.{name}" for name in coordination.__all__ if name != "exceptions"}
    for package in PACKAGES:
        names = set(import_module(f"coordination.{package}").__all__) - set(coordination.__all__)
        public |= {f"coordination.{package}.{name}" for name in names}

    assert public - entries("api.md") == set()


def test_every_command_is_in_the_reference():
    headings = {name for name in entries("commands.md") if not name.startswith("coordination.")}

    assert headings == set(subcommand_names())
