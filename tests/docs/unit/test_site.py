"""The manual builds without warnings and needs no other host."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]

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


def test_contributor_pages_are_in_neither_navigation_nor_search(site):
    script = (site / "searchindex.js").read_text()
    index = json.loads(script.removeprefix("Search.setIndex(").removesuffix(")"))
    searched = {
        index["docnames"][page] for found in index["alltitles"].values() for page, _ in found
    }
    linked = re.findall(r'href="([^"]+)"', (site / "index.html").read_text())

    assert "reference/api" in searched
    assert not [page for page in (*searched, *linked) if re.match("architecture|decisions/", page)]
