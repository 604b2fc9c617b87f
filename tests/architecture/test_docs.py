"""The links, files and tests that the documentation names exist, and the manual stands alone."""

import re
from functools import cache
from os.path import normpath
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
FOLDERS = ("bench", "config", "coordination", "dashboard", "deploy", "docs", "examples", "tests")
# Not `git ls-files`, because a source archive has no repository.
PAGES = sorted(
    path.relative_to(ROOT).as_posix()
    for pattern in ("*.md", *(f"{folder}/**/*.md" for folder in FOLDERS))
    for path in ROOT.glob(pattern)
    if "vendor" not in path.relative_to(ROOT).parts
)

MANUAL = [page for page in PAGES if page.startswith("docs/")]

HISTORY = ("CHANGELOG.md", "docs/operations/upgrading.md")
BENCHMARKS = "docs/benchmarks.md"
EARLIER_RELEASE = r"""(?ix)
    \b(?:first|earlier|older|old|previous)\s+(?:Concord\s+)?releases?\b
    | \bof\s+an\s+(?:earlier|older)\s+version\b
    | \b(?:earlier|older|previous)\s+versions?\s+of\s+Concord\b
    | (?<![\d.])0\.[1-9]\d*\.\d+
"""


@cache
def names_in_tests():
    """Return the names of all test functions and test modules."""
    names = set()
    for path in [*(ROOT / "tests").rglob("*.py"), *(ROOT / "coordination/testing").glob("*.py")]:
        names |= {path.stem, *re.findall(r"\btest_\w+", path.read_text())}
    return names


def anchors(page):
    headings = re.findall(r"^#+ (.*)$", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def prose(page):
    return re.sub(r"```.*?```", "", (ROOT / page).read_text(), flags=re.DOTALL)


def matches(pattern, pages):
    return [(page, found) for page in pages for found in re.findall(pattern, prose(page))]


@pytest.mark.parametrize("page", PAGES)
def test_links_lead_to_existing_files_and_headings(page):
    broken = []
    for path, anchor in re.findall(r"\]\((?!https?:)([^)#\s]*)#?([^)\s]*)\)", prose(page)):
        # In `make matrix`, the packages are links, which `..` must not follow.
        target = Path(normpath((ROOT / page).parent / path)) if path else ROOT / page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            broken.append(f"{path}#{anchor}")
    assert broken == []


def test_cited_tests_exist():
    names = matches(r"\btest_\w+", PAGES)
    paths = matches(r"`(tests/[\w/.]+)(?:::\w+)?`", PAGES)

    assert [(page, name) for page, name in names if name not in names_in_tests()] == []
    assert [(page, path) for page, path in paths if not (ROOT / path).exists()] == []


def test_only_the_pages_on_history_mention_earlier_releases():
    pages = [page for page in PAGES if not page.startswith((*HISTORY, BENCHMARKS))]

    assert matches(EARLIER_RELEASE, ["CHANGELOG.md"])
    assert matches(EARLIER_RELEASE, pages) == [], "Move these to docs/operations/upgrading.md."


def test_benchmarks_name_the_latest_release_and_no_other():
    latest = re.findall(r"(?m)^## ([\d.]+)$", (ROOT / "CHANGELOG.md").read_text())[0]

    found = {text for _, text in matches(EARLIER_RELEASE, [BENCHMARKS])}

    assert found == {latest}, "Measure each part again, or delete its figures."


@pytest.mark.parametrize("page", MANUAL)
def test_manual_links_to_no_file_outside_it(page):
    paths = re.findall(r"\]\((?!https?:)([^)#\s]+)", prose(page))
    targets = [((ROOT / page).parent / path).resolve() for path in paths]

    assert [path for path in targets if not path.is_relative_to(ROOT / "docs")] == []


def test_runbook_covers_every_alert():
    alerts = re.findall(r"alert: (\w+)", (ROOT / "docs/alerts.yml").read_text())
    covered = re.findall(r"`(Concord\w+)`", prose("docs/operations/runbook.md"))

    assert set(alerts) == set(covered)
