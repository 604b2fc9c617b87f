"""The Python blocks of the guides run, in the order of each page, against real servers."""

import pytest

from tests.support.docs.blocks import parse_page
from tests.support.docs.launching import ROOT, run_in_copies, run_page
from tests.support.setups.launching import migrated_database

GUIDES = sorted(path for path in (ROOT / "docs/guides").glob("*.md") if "```py" in path.read_text())
SLOW_SERVERS = {"rabbitmq": "rabbitmq_url", "zookeeper": "zookeeper_hosts"}
MIGRATE = """
```python
from django.core.management import call_command

call_command("migrate")
```
"""


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    """Migrate one database and yield its name. Copying it is faster than migrating again."""
    folder = tmp_path_factory.mktemp("template")
    (folder / "migrate.md").write_text(MIGRATE)
    with migrated_database() as database:
        done = run_page(folder / "migrate.md", folder, {"default": database})
        assert done.returncode == 0, done.stdout
        yield database["NAME"]


@pytest.mark.parametrize("path", GUIDES, ids=lambda path: path.stem)
def test_page_runs(path, template, tmp_path, request):
    page = parse_page(path.read_text())
    support = ROOT / "tests/support/guides" / f"{path.stem.replace('-', '_')}.py"
    addresses = {
        server: request.getfixturevalue(fixture)
        for server, fixture in SLOW_SERVERS.items()
        if page.needs(server)
    }

    done = run_in_copies(
        template, path, tmp_path, support=support if support.exists() else None, **addresses
    )

    if done.returncode:
        pytest.fail(done.stdout, pytrace=False)


@pytest.mark.cases(ci=2)
@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("Text.\n\n<!-- hidden: assert 1 == 2 -->", 'page.md", line 3'),
        ("```python\n# settings.py\nCOORDINATION['NODE'] = '?'\n```", "SystemCheckError"),
        ("<!-- raises: KeyError -->\n```python\npass\n```", "KeyError was not raised"),
        ("```python\n# tests.py\ndef test_wrong(concord):\n    assert 1 == 2\n```", "1 failed"),
    ],
    ids=["assertion", "settings", "raises", "tests"],
)
def test_mistake_fails_the_page(text, error, template, tmp_path):
    (tmp_path / "page.md").write_text(text)

    done = run_in_copies(template, tmp_path / "page.md", tmp_path)

    assert done.returncode != 0
    assert error in done.stdout
