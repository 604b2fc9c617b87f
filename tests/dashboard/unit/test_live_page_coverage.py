"""CI runs a browser test of each page that updates itself."""

import ast
import re
from functools import cache

from django.conf import settings

SCRIPTS = (settings.BASE_DIR / "static/concord/js").resolve()
BROWSER_TESTS = settings.BASE_DIR / "tests/dashboard/browser"
#: Every page loads the socket for its frame. It reports only the topics that other scripts create.
SOCKET = SCRIPTS / "live/socket.js"
IMPORT = re.compile(r'(?:from |import |import\()"(\.[^"]+)"')
#: A page shows "Snapshot" unless it subscribes to a topic or reports a source that it polls.
DATA_SOURCE = re.compile(r"new Topic\(|(?<!function )reportSource\(")
MAY_NOT_RUN = re.compile(r"mark\.(soak|skip|xfail)")
SHARE_OF_CI = re.compile(r"mark\.cases\(.*?\bci=([^,)]+)")


@cache
def is_live(script):
    """Return whether a script, or one that it imports, has a source of updates."""
    source = script.read_text()
    imported = {(script.parent / path).resolve() for path in IMPORT.findall(source)}
    return bool(DATA_SOURCE.search(source)) or any(map(is_live, imported - {SOCKET}))


def marked_pages(source):
    """Yield the pages in the `live_page` markers of a module's tests that always run."""
    statements = ast.parse(source).body
    assignments = [node for node in statements if isinstance(node, ast.Assign)]  # has `pytestmark`
    for statement in statements:
        decorators = getattr(statement, "decorator_list", [])
        for decorator in decorators:
            if not ast.unparse(decorator).startswith("pytest.mark.live_page("):
                continue
            nearest_first = "\n".join(map(ast.unparse, decorators + assignments))
            share = SHARE_OF_CI.search(nearest_first)
            if not MAY_NOT_RUN.search(nearest_first) and (share is None or share[1] == "'all'"):
                yield from map(ast.literal_eval, decorator.args)


def test_each_live_page_has_a_browser_test_in_ci():
    live = {script.stem for script in SCRIPTS.glob("pages/*.js") if is_live(script)}
    sources = [path.read_text() for path in BROWSER_TESTS.rglob("test_*.py")]
    marked = {page for source in sources for page in marked_pages(source)}

    assert not live - marked, f"no browser test is marked `live_page` for {live - marked}"
    assert not marked - live, f"{marked - live} are not the scripts of live pages"
