"""Localises the dashboard for each viewer.

Provides the translations for the dashboard's JavaScript, and chooses the human language of the
texts that are sent over a WebSocket.
"""

from __future__ import annotations

from functools import cache
from pathlib import Path
from typing import Any, Final

from django.conf import settings
from django.contrib.auth.decorators import login_not_required
from django.http import HttpRequest, HttpResponse
from django.middleware.locale import LocaleMiddleware
from django.utils.module_loading import import_string
from django.utils.translation import (
    get_language,
    get_language_info,
    get_supported_language_variant,
    to_language,
)
from django.utils.translation.trans_real import DjangoTranslation
from django.views.decorators.http import require_POST
from django.views.i18n import JavaScriptCatalog, set_language

import coordination

LOCALE_FOLDER: Final = Path(coordination.__file__).with_name("locale")
SHIPPED_LANGUAGES: Final = (
    "en",
    *sorted(to_language(catalogs.parent.name) for catalogs in LOCALE_FOLDER.glob("*/LC_MESSAGES")),
)
_PLURAL_TABLE_SIZE: Final = 200
"""The number of counts, from 0, whose plural form is sent to the browser.

That is enough for any count, because plural rules depend only on whether the count is below 100 and
on its last two digits.
"""


@cache
def script_translations(language: str) -> dict[str, Any]:
    """Return the `djangojs` catalog for `i18n.js`, with the project's `LOCALE_PATHS` applied.

    The plural rule is sent as a lookup table and not as an expression, because the Content Security
    Policy forbids `eval()`.
    """
    view: Any = JavaScriptCatalog()
    view.translation = DjangoTranslation(language, "djangojs", localedirs=[str(LOCALE_FOLDER)])
    plurals = [view.translation.plural(count) for count in range(_PLURAL_TABLE_SIZE)]
    return {"language": language, "catalog": view.get_catalog(), "plurals": plurals}


def supported_language(requested: str) -> str:
    """Return the project's language that matches `requested`, or its default language."""
    try:
        return get_supported_language_variant(requested)
    except LookupError:
        return settings.LANGUAGE_CODE


def other_languages() -> list[tuple[str, str]]:
    """Return the code and name of each language that the viewer can switch to.

    The names are in the current language, because the viewer may lack the fonts of the others.
    The list is empty without `LocaleMiddleware`, because Django would ignore the viewer's choice.
    """
    if not settings.USE_I18N or not any(map(_is_locale_middleware, settings.MIDDLEWARE)):
        return []
    enabled = {code for code, _ in settings.LANGUAGES}
    current = supported_language(get_language() or settings.LANGUAGE_CODE)
    return [
        (code, str(get_language_info(code)["name_translated"]))
        for code in SHIPPED_LANGUAGES
        if code in enabled and code != current
    ]


def _is_locale_middleware(path: str) -> bool:
    middleware = import_string(path)
    return isinstance(middleware, type) and issubclass(middleware, LocaleMiddleware)


@login_not_required
@require_POST
def switch_language(request: HttpRequest) -> HttpResponse:
    """Store the viewer's language in Django's language cookie, and return to the page."""
    return set_language(request)
