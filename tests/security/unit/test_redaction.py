"""Masking of values and of free text."""

import json

import pytest
from hypothesis import given
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st

from coordination.security.redaction import MASK, redact, redact_record, redact_text


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("login(user=ann, password=s3,cr)et, tries=2)", "login(user=ann, password=#, tries=2)"),
        ("GET /?api_key=s3cret&page=2 failed", "GET /?api_key=#&page=2 failed"),
        ("user[password]=s3cret", "user[password]=#"),
        ('{"card number": "41 \\" 11", "n": 1}', '{"card number": "#", "n": 1}'),
        ('{"cvv":123,"n":1}', '{"cvv":#,"n":1}'),
        ("{'secret': b'a b', 'n': 1}", "{'secret': b'#', 'n': 1}"),
        ("{'card': {'no': '4}1', 'exp': [1, 2]}, 'n': 1}", "{'card': #, 'n': 1}"),
        ("card=Decimal('4 1') n=1", "card=# n=1"),
        (r'"{\"token\": \"a \\\" b\", \"n\": 1}"', r'"{\"token\": \"#\", \"n\": 1}"'),
        ('{"password": "cut off he', '{"password": "#'),
        ("{'card': {'no': 41, 'cut", "{'card': #"),
        ("Authorization: Bearer s3cret\nHost: a", "Authorization: #\nHost: a"),
        ("Cookie: a=1; b=2", "Cookie: #"),
        ("X-Token: Bearer s3cret was sent", "X-Token: # was sent"),
        ("ApiKey: s3cret", "ApiKey: #"),
        ("SET \"password\" = 'it''s' WHERE", "SET \"password\" = '#' WHERE"),
        ("Key (token)=(s3cret) already exists.", "Key (token)=# already exists."),
        ('Key (token, "userId")=(s3cret, 1) exists.', 'Key (token, "userId")=# exists.'),
        ("Key (name, user_id)=(ann, 1) exists.", "Key (name, user_id)=(ann, 1) exists."),
        ("CardDeclined: bad cvv=123", "CardDeclined: bad cvv=#"),
    ],
)
def test_secret_in_free_text_is_masked(text, expected):
    masked = expected.replace("#", MASK)
    assert redact_text(text) == masked
    assert redact_text(masked) == masked


@pytest.mark.parametrize(
    "text",
    [
        "lock card:42 was lost",
        "coordination.exceptions.StaleToken: token 7 is older than token 8",
        "discarded=3 wildcard=* cardinality=2",
        "password=",
    ],
)
def test_names_and_exception_messages_stay_readable(text):
    assert redact_text(text) == text


@pytest.mark.cases(quick=0, ci=1)
@pytest.mark.parametrize("unit", ["a", "\\", '"', " ", "token=(", "token=a)", "AToken: ", "token="])
def test_long_repetitive_text_does_not_hang(unit):
    """A quadratic scan would take hours, and so exceed the timeout of the test."""
    assert redact_text(f"x=1 token={unit * 100_000}:").startswith("x=1 token=")
    assert redact_text(f"x=1 {unit * 100_000}:").startswith("x=1 ")


@hypothesis_settings(derandomize=True, deadline=None, max_examples=150)
@given(st.text("ab \\\"'{}[](),:=\n"), st.sampled_from([json.dumps, repr]), st.integers(0, 60))
def test_no_part_of_a_serialized_secret_survives_truncation(noise, serialize, length):
    for secret in (f"Z{noise}Z", {"inner": [f"Z{noise}Z"]}):
        text = serialize({"n": 1, "password": secret})
        assert "Z" not in redact_text(text[:length])
        assert "Z" not in redact_text(json.dumps(json.dumps({"password": secret})))


def test_values_are_masked_by_key_at_any_depth_and_the_original_is_unchanged():
    value = {"users": [{"name": "ann", "Password": {"old": 1}}], "url": "/?token=x", 5: None}
    assert redact(value) == {
        "users": [{"name": "ann", "Password": MASK}],
        "url": f"/?token={MASK}",
        5: None,
    }
    assert value["users"][0]["Password"] == {"old": 1}


def test_record_keeps_the_fencing_token_and_masks_the_applications_token():
    record = {"token": 7, "who": {"metadata": {"token": "x"}}, "error": "bad token=x"}
    assert redact_record(record) == {
        "token": 7,
        "who": {"metadata": {"token": MASK}},
        "error": f"bad token={MASK}",
    }


def test_pattern_is_a_setting(settings):
    settings.COORDINATION = {**settings.COORDINATION, "REDACT": "^pin$"}
    assert redact({"PIN": 1, "spin": "pin=2", "token": 3}) == {
        "PIN": MASK,
        "spin": f"pin={MASK}",
        "token": 3,
    }
    settings.COORDINATION = {**settings.COORDINATION, "REDACT": None}
    assert redact({"password": "token=1"}) == {"password": "token=1"}
