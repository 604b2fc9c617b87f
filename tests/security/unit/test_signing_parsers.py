"""Envelopes, calls and the SIGNING setting are each accepted or refused clearly."""

import hashlib
import hmac
import json
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.base.celery_api import task_messages
from coordination.exceptions import BadSignature, DecryptionFailed
from coordination.kernel.settings.parser import SettingsError, parse_settings
from coordination.kernel.signed_envelopes import sender_of, unseal
from tests.support.properties import json_values, seeded, texts
from tests.support.security.signed_calls import BILLING, OWN, SIGNING

FIELDS = {
    "version": 1,
    "task": "t",
    "to": "bank",
    "nonce": "n",
    "issued": 0,
    "expires": 9,
    "arguments": {},
}
CALLER = SIGNING["CALLERS"]["billing"]


def varied(valid, values):
    """Return a strategy for the dict `valid` with up to two keys replaced and one removed."""
    keys = st.sampled_from(list(valid))
    return st.builds(
        lambda changes, removed: {k: v for k, v in (valid | changes).items() if k != removed},
        st.dictionaries(keys, values, max_size=2),
        st.none() | keys,
    )


def signed(text):
    data = f"billing\nk1\n{text}".encode(errors="surrogatepass")
    mac = hmac.new(BILLING.encode(), data, hashlib.sha256).hexdigest()
    return {"from": "billing", "key": "k1", "text": text, "mac": mac}


def opened(message):
    sender_of(message)
    return unseal(message, {"k1": BILLING}, task="t", receiver="bank", now_ms=5)


@seeded()
@given(json_values() | varied(signed(json.dumps(FIELDS)), json_values(texts("billing", "k1"))))
def test_any_message_is_authentic_or_refused(message):
    with suppress(BadSignature):
        opened(message)
        assert message == signed(json.dumps(FIELDS))


@seeded()
@given(
    texts("{", "}", "[", '"version":', "1", ",")
    | json_values().map(json.dumps)
    | varied(FIELDS, json_values() | st.just(10**400)).map(json.dumps)
)
def test_any_correctly_signed_text_is_valid_or_refused(text):
    with suppress(BadSignature):
        envelope = opened(signed(text))
        assert (envelope.task, envelope.receiver) == ("t", "bank")
        assert envelope.expires_ms >= 5
        assert isinstance(envelope.arguments, dict)


@pytest.mark.parametrize("text", ["[" * 100_000, "9" * 5_000], ids=["deep", "long number"])
def test_text_beyond_the_limits_of_the_json_parser_is_refused(text):
    with pytest.raises(BadSignature):
        opened(signed(text))


TYPED = st.fixed_dictionaries(
    {"__type__": st.sampled_from(["uuid", "decimal", "date", "x"]), "__value__": json_values()}
)


@pytest.mark.cases(quick=0)
@seeded()
@given(
    st.fixed_dictionaries({"__concord_encrypted__": texts("1", ":", "e1", "AAAA")})
    | varied({"args": [], "kwargs": {}, "request": None}, json_values() | st.lists(TYPED))
)
def test_any_call_is_valid_or_refused(content):
    with suppress(BadSignature, DecryptionFailed):
        call = task_messages.decode("t", content)
        assert (type(call.args), type(call.kwargs)) == (list, dict)


VALUES = json_values(texts("log", "reject", "*", ",", "KEYS", "force_release_lock", "billing"))
CALLERS = st.dictionaries(
    texts("billing", "local", max_size=1), varied(CALLER | {"ACTIONS": []}, VALUES), max_size=2
)


@pytest.mark.cases(quick=0)
@seeded()
@given(VALUES | varied(SIGNING | {"UNSIGNED": "log"}, VALUES | CALLERS))
def test_any_setting_is_accepted_or_refused_without_showing_a_secret(value):
    try:
        shown = repr(parse_settings({"SIGNING": value}).signing)
    except SettingsError as error:
        shown = str(error)
        assert "SIGNING" in shown
    assert OWN not in shown
    assert BILLING not in shown


def with_caller(**changes):
    return {"SIGNING": SIGNING | {"CALLERS": {"billing": CALLER | changes}}}


@pytest.mark.parametrize(
    ("setting", "words"),
    [
        ({"SIGNING": {"KEYS": {}}}, "at least one key id"),
        ({"SIGNING": {"KEYS": {"k1": "short"}}}, "at least 32"),
        ({"SIGNING": SIGNING | {"UNSIGNED": "allow"}}, "UNSIGNED"),
        ({"SIGNING": OWN}, "must be a dict"),
        ({"SIGNING": SIGNING | {"CALLERS": {"billing": BILLING}}}, "must be a dict"),
        ({"SIGNING": SIGNING | {"CALLERS": {"billing": {"k1": BILLING}}}}, "k1"),
        (with_caller(NAMES=[]), "at least one pattern"),
        (with_caller(ACTIONS=["force_release"]), "force_release_lock"),
        (with_caller(KEYS={"k2": OWN}), "same secret"),
        ({"SIGNING": SIGNING, "PEERS": {"shop": {"k": OWN}}}, "same secret"),
        ({"SIGNING": SIGNING, "NODE": "billing"}, "this node itself"),
    ],
)
def test_invalid_setting_is_explained(setting, words):
    with pytest.raises(SettingsError, match=words) as raised:
        parse_settings(setting)

    assert OWN not in str(raised.value)
    assert BILLING not in str(raised.value)
