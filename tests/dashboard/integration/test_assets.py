"""Vendored files match their hashes, and our own assets are served and comply with the CSP."""

import hashlib
import re
from pathlib import Path

import pytest
from django.conf import settings
from django.template import Context, Template
from django.test import Client
from django.utils import translation
from pytest_django import Settings

from coordination.models import LockRecord
from dashboard import urls
from dashboard.web import assets, import_map

ROOT = Path(__file__).resolve().parents[3]
VENDORS = (ROOT / "static/vendor", ROOT / "tests/support/dashboard/browser/vendor")
INLINE = re.compile(r"<style|\sstyle=|\son[a-z]+=|javascript:", re.IGNORECASE)


@pytest.mark.parametrize("folder", VENDORS, ids=["served", "tests"])
def test_every_vendored_file_is_listed_with_its_correct_hash(folder: Path) -> None:
    rows = re.findall(
        r"^\| `([^`]+)` .* `([0-9a-f]{64})` \|$", (folder / "VENDOR.md").read_text(), re.MULTILINE
    )
    listed = dict(rows)
    present = {
        path.relative_to(folder).as_posix(): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in folder.rglob("*")
        if path.is_file() and path.name != "VENDOR.md"
    }
    assert listed == present


def test_every_vendored_folder_has_its_licence() -> None:
    for folder in (each for vendor in VENDORS for each in vendor.iterdir()):
        assert folder.name == "VENDOR.md" or (folder / "LICENSE").is_file(), folder


def test_the_import_map_lists_all_own_and_vendored_modules() -> None:
    imports = import_map.build_import_map()["imports"]
    ours = {
        path.relative_to(ROOT / "static").as_posix()
        for path in (ROOT / "static/concord/js").rglob("*.js")
    }
    assert {f"{settings.STATIC_URL}{name}" for name in ours} | set(import_map.VENDORED) == set(
        imports
    )
    for path in import_map.VENDORED.values():
        assert (ROOT / "static" / path).is_file()


@pytest.fixture
def fresh_bundle():
    assets.bundle.cache_clear()
    yield
    assets.bundle.cache_clear()


def test_files_are_public_and_cached_only_under_the_current_digest(settings):
    url = assets.asset_url("vendor/htm-3.1.1/htm.mjs")
    current = Client().get(url)
    outdated = Client().get(url.replace(assets.bundle().digest, "0123456789ab"))

    content = (ROOT / "static/vendor/htm-3.1.1/htm.mjs").read_bytes()
    assert current.content == outdated.content == content
    assert current["Content-Type"].startswith("text/javascript")
    assert "immutable" in current["Cache-Control"]
    assert outdated["Cache-Control"] == "no-store"
    settings.DEBUG = True
    assert Client().get(url)["Cache-Control"] == "no-store"


@pytest.mark.parametrize("name", ["../manage.py", "admin/css/base.css", "concord/css", "a\x00.js"])
def test_no_other_file_is_served(name):
    assert Client().get(assets.asset_url(name)).status_code == 404


@pytest.mark.usefixtures("fresh_bundle")
def test_an_override_of_one_file_is_served_and_changes_every_url(settings, tmp_path):
    before = assets.asset_url("concord/js/shell.js")
    (tmp_path / "concord/css").mkdir(parents=True)
    (tmp_path / "concord/css/tokens.css").write_text(":root {}")
    settings.STATICFILES_DIRS = [tmp_path]
    assets.bundle.cache_clear()

    assert Client().get(assets.asset_url("concord/css/tokens.css")).content == b":root {}"
    assert assets.asset_url("concord/js/shell.js") != before


def test_no_script_hardcodes_a_page_url() -> None:
    """A project can mount the dashboard at any path, so URLs must come from the server."""
    roots = {str(each.pattern).lstrip("^").partition("/")[0] for each in urls.urlpatterns} - {""}
    own = re.compile(rf"""["'`]/(?:{"|".join(sorted(map(re.escape, roots)))})/""")

    found = [
        path for path in (ROOT / "static/concord/js").rglob("*.js") if own.search(path.read_text())
    ]

    assert found == []


def test_scripts_import_only_relative_paths_and_vendored_modules() -> None:
    for path in (ROOT / "static/concord/js").rglob("*.js"):
        for name in re.findall(
            r"""^import .*?["']([^"']+)["'];$""", path.read_text(), re.MULTILINE
        ):
            if name.startswith("."):
                assert (path.parent / name).is_file(), f"{path.name}: {name}"
            else:
                assert name in import_map.VENDORED, f"{path.name}: {name}"


def test_templates_carry_no_inline_style_or_script() -> None:
    for path in (ROOT / "templates").rglob("*.html"):
        assert not INLINE.search(path.read_text()), path


def test_templates_load_nothing_from_elsewhere() -> None:
    for path in [
        *(ROOT / "templates").rglob("*.html"),
        *(ROOT / "static/concord").rglob("*.[cj]s*"),
    ]:
        found = re.findall(r"https?://(?!www\.w3\.org)\S+", path.read_text())
        assert not found, f"{path}: {found}"


def test_icons_used_exist() -> None:
    sprite = (ROOT / "static/concord/img/icons.svg").read_text()
    known = set(re.findall(r'<symbol id="([a-z]+)"', sprite))
    used: set[str] = set()
    for path in (ROOT / "templates").rglob("*.html"):
        used |= set(re.findall(r'{% icon "([a-z]+)"', path.read_text()))
    for path in (ROOT / "static/concord/js").rglob("*.js"):
        used |= set(re.findall(r'<\$\{(?:Icon|Mark)\} name="([a-z]+)"', path.read_text()))
    assert used
    assert used <= known


@pytest.mark.parametrize(
    ("page", "block"),
    [("dashboard/base.html", "body"), ("admin/coordination/confirm.html", "fields")],
)
def test_numbers_in_forms_are_not_localized(settings: Settings, page: str, block: str) -> None:
    settings.USE_THOUSAND_SEPARATOR = True
    text = f'{{% extends "{page}" %}}{{% block {block} %}}value="{{{{ token }}}}"{{% endblock %}}'
    with translation.override("de"):
        context = Context({"token": 1_234_567, "opts": LockRecord._meta})
        assert 'value="1234567"' in Template(text).render(context)
