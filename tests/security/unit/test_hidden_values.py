"""Which arguments are secret, and where their values are masked."""

import json
import pickle
from functools import wraps
from types import SimpleNamespace
from urllib.parse import quote_plus

import pytest

from coordination.security.hidden_values import SecretFinder, secrets_in
from coordination.security.parameters import parameters_of
from coordination.security.quoted_secrets import Secrets, attach
from coordination.security.redaction import MASK
from coordination.security.telemetry import redact_exception
from coordination.security.tracebacks import error_text, redacted_message, traceback_text

ODD = "it's \"4\\ü\nme"


def login(user, password, host=None):
    pass


def rotate(user, *tokens):
    pass


def with_connection(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function("connection", *args, **kwargs)

    return wrapper


def without_wraps(function):
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


class Bound:
    def plain(self, user, password):
        pass

    opaque = without_wraps(plain)


@pytest.mark.parametrize(
    ("function", "args", "masked"),
    [
        (login, ["ann", "x", "mail"], ["ann", MASK, "mail"]),
        (rotate, ["ann", "x", "y"], ["ann", MASK, MASK]),
        (lambda *args: None, ["ann"], ["ann"]),
        (Bound().plain, ["ann", "x"], ["ann", MASK]),
        (Bound().opaque, ["ann", "x"], ["ann", MASK]),
        (without_wraps(login), ["ann", "x"], ["ann", MASK]),
        (with_connection(lambda connection, user, password: None), ["ann", "x"], ["ann", MASK]),
        (login, ["too", "many", "for", "it"], [MASK] * 4),
    ],
)
def test_positional_argument_is_masked_by_its_parameters_name(function, args, masked):
    finder = SecretFinder()

    assert finder.positional(args, parameters_of(function)) == masked
    assert finder.has_secrets == (MASK in masked)


def test_unknown_functions_arguments_are_masked_unless_redact_is_off(settings):
    finder = SecretFinder()

    assert finder.positional([["ann"]], None) == [MASK]
    assert (finder.has_secrets, finder.secrets().mask("no ann here")) == (False, f"no {MASK} here")
    settings.COORDINATION = settings.COORDINATION | {"REDACT": None}
    assert SecretFinder().positional(["ann"], None) == ["ann"]


def test_secrets_are_found_at_any_depth_in_texts_and_in_objects():
    cycle = [SimpleNamespace(user="ann", api_key=b"k3y")]
    cycle.append(cycle)
    value = {"a": [{"card": {"number": 4111}}], "url": "/?token=t0k", "cvv": None, "cookie": ""}

    assert secrets_in(value, cycle).texts == {"4111", "t0k", "k3y"}


@pytest.mark.parametrize(
    "form", [str, repr, ascii, json.dumps, quote_plus, str.encode, lambda text: repr([repr(text)])]
)
def test_secret_is_masked_however_it_is_escaped(form):
    masked = Secrets([ODD]).mask(f"refused {form(ODD)} again")

    assert masked.translate(str.maketrans("", "", "'\"\\[]b")) == "refused redacted again"


@pytest.mark.parametrize(
    ("secret", "text", "masked"),
    [
        ("123", "cvv 123 of order 41234", f"cvv {MASK} of order 41234"),
        ("ab", "'ab' is a bad label", f"{MASK} is a bad label"),
        ("plum-orchard-2027", "got 'plum-o...'", f"got '{MASK}...'"),
        ("plum-orchard-2027", "near 'um-orchard-20'", f"near '{MASK}'"),
        ("red", f"red and {MASK}", f"{MASK} and {MASK}"),
    ],
)
def test_short_and_shortened_secrets(secret, text, masked):
    assert Secrets([secret]).mask(text) == masked


def raised(error):
    try:
        raise error
    except Exception as caught:  # noqa: BLE001
        return caught


def test_long_secret_in_a_group_is_masked_and_frames_stay_readable():
    key = "\n".join(f"KEYPART{line:02}{'abcdefghi' * 6}" for line in range(50))
    text = traceback_text(raised(ExceptionGroup("all", [ValueError(key)])))
    plain = traceback_text(raised(ValueError("raised")))

    assert ("KEYPART" in text, "KEYPART" in Secrets([key]).mask(text)) == (True, False)
    assert redacted_message(Secrets(["raised", "line"]).mask(plain)) == f"ValueError: {MASK}\n"


def test_attached_secrets_are_masked_in_a_wrapping_error_and_are_never_pickled():
    cause = raised(ValueError("refused plum"))
    attach(cause, lambda: Secrets(["plum"]))
    error = RuntimeError(f"after {cause}")
    error.__cause__ = cause

    assert error_text(error) == f"RuntimeError: after refused {MASK}"
    assert str(redact_exception(error).__cause__) == f"refused {MASK}"
    assert pickle.dumps(cause).count(b"plum") == 1
