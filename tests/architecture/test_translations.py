"""The shipped catalogs translate every message in the source, and are compiled."""

import re

import pytest

from config import translations

CATALOGS = [
    pytest.param(domain, path, id=str(path.relative_to(translations.ROOT)))
    for domain in translations.DOMAINS
    for path in domain.catalog_paths()
]
PLACEHOLDER = re.compile(r"\{\w*(?:![rs])?(?::[^}]*)?\}|%\(\w+\)[sdr]|</?\w+")


def as_list(text):
    return [text] if isinstance(text, str) else list(text)


def test_every_domain_has_a_catalog():
    assert all(domain.catalog_paths() for domain in translations.DOMAINS)


@pytest.mark.parametrize(("domain", "path"), CATALOGS)
def test_catalog_is_complete_and_compiled(domain, path):
    catalog = translations.updated_catalog(path, domain.messages())
    assert len(catalog) > 0
    assert translations.untranslated(catalog) == [], "run `make translations` and translate these"
    compiled = path.with_suffix(".mo").read_bytes()
    assert compiled == translations.compiled(catalog), "run `make translations`"


@pytest.mark.parametrize(("domain", "path"), CATALOGS)
def test_translations_keep_placeholders_and_markup(domain, path):
    for message in filter(lambda each: each.id, translations.read_catalog(path)):
        expected = set(PLACEHOLDER.findall(as_list(message.id)[-1]))
        assert set(PLACEHOLDER.findall(as_list(message.string)[-1])) == expected, message.id


def test_messages_are_found_in_nested_template_literals(tmp_path):
    script = tmp_path / "page.js"
    script.write_text(
        'html`<p>${ok && html`<b>${t("Say \\"{x}\\"", { x })}</b>`} ${tp("lock", "Free")}'
        '${tn("{count} lock", "{count} locks", n)}</p>`; split("x")'
    )
    assert list(translations.messages_in(script)) == [
        (None, 'Say "{x}"'),
        ("lock", "Free"),
        (None, ("{count} lock", "{count} locks")),
    ]


def test_script_message_that_cannot_be_extracted_is_an_error(tmp_path):
    script = tmp_path / "page.js"
    script.write_text("\nt(`Hello ${name}`)")
    with pytest.raises(ValueError, match=r"page\.js:2"):
        list(translations.messages_in(script))
