"""Each guarantee in the manual has a name, and tests with that name in `make test`."""

import re

import pytest

from tests.support import guarantee_markers

BOLD_NAME = re.compile(r"\*\*(\w[\w -]*)\.\*\* ")
MANUAL_PAGE = "docs/reference/guarantees.md"


def bullets(page=MANUAL_PAGE):
    """Return the first line of each list item in the page's section on guarantees."""
    text = (guarantee_markers.ROOT / page).read_text()
    (section,) = re.findall(r"(?ms)^## Guarantees\b.*?(?=^## |\Z)", text)
    return re.findall(r"(?m)^[-*+] (.*)", section)


def names(page=MANUAL_PAGE):
    """Return the guarantees' names, as the markers spell them."""
    matches = filter(None, map(BOLD_NAME.match, bullets(page)))
    return [match[1].lower().replace(" ", "-") for match in matches]


@pytest.fixture(scope="module")
def marked(tmp_path_factory):
    return guarantee_markers.collect(tmp_path_factory.mktemp("guarantees"))


def test_each_guarantee_has_a_name_of_its_own():
    unnamed = [bullet for bullet in bullets() if not BOLD_NAME.match(bullet)]

    assert bullets()
    assert not unnamed, f"begin these guarantees with a name, such as **Fencing.**: {unnamed}"
    assert len(set(names())) == len(names()), f"two guarantees have the same name: {names()}"


def test_readme_names_only_guarantees_of_the_manual():
    in_readme = set(names("README.md"))

    assert in_readme
    assert in_readme <= set(names()), f"list each guarantee of the README in {MANUAL_PAGE}"


@pytest.mark.cases(quick=0)
def test_each_guarantee_has_a_test(marked):
    untested = set(names()) - {test.guarantee for test in marked}

    assert not untested, f"no test is marked `guarantee(name=...)` for {sorted(untested)}"


@pytest.mark.cases(quick=0)
def test_each_marker_names_a_guarantee(marked):
    known = names()
    unknown = [(each.test, each.guarantee) for each in marked if each.guarantee not in known]

    assert not unknown, f"the `name=` of these markers must be one of {known}: {unknown}"


@pytest.mark.cases(quick=0)
def test_make_test_runs_each_marked_test(marked):
    left_out = [each.test for each in marked if not each.is_quick]

    assert not left_out, f"`make test` runs no case of {left_out}; do not skip or isolate them"
