"""Which tasks a value of CELERY_OUTBOX covers, and the errors for bad values."""

import pytest

from coordination.celery_outbox.core.patterns import covers
from coordination.kernel.settings.parser import SettingsError, parse_settings

NAMES = ("shop.ship", "shop.alert", "mail.send", "celery.chord_unlock")


@pytest.mark.parametrize(
    ("value", "covered"),
    [
        (True, NAMES),
        ("true", NAMES),
        (False, ()),
        ("0", ()),
        ([], ()),
        ("mail.*", ("mail.send", "celery.chord_unlock")),
        (["shop.*", "!shop.alert"], ("shop.ship", "celery.chord_unlock")),
        (["!shop.alert", "shop.*"], ("shop.ship", "celery.chord_unlock")),
        (["!shop.*", "!celery.*"], ("mail.send",)),
    ],
)
def test_value_covers_tasks(value, covered):
    patterns = parse_settings({"NODE": "shop", "CELERY_OUTBOX": value}).celery_outbox

    assert tuple(name for name in NAMES if covers(patterns, name)) == covered


@pytest.mark.parametrize(
    "value",
    ["shop", 2, {"shop.*": True}, None, [1], ["!"], ["! shop.alert"], [["shop.*"]]],
)
def test_bad_value_is_named(value):
    with pytest.raises(SettingsError, match="CELERY_OUTBOX"):
        parse_settings({"CELERY_OUTBOX": value})
