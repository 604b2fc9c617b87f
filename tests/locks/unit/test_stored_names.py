"""The names under which the stores know locks."""

from hypothesis import example, given
from hypothesis import strategies as st

from coordination.kernel.names import key_name, validate_name
from coordination.locks.core.stored_names import stored_name

TEXTS = st.text(st.characters(exclude_categories=()), max_size=250)


@given(TEXTS)
@example("")
@example("é" * 101)
def test_stored_name_is_short_printable_and_no_other_texts(text):
    stored = stored_name(text)

    validate_name(stored.translate(dict.fromkeys(b"{}*\\", "_")))
    assert stored == text or stored_name(stored) != stored


@given(TEXTS)
def test_name_that_earlier_releases_accept_is_unchanged(text):
    assert key_name(text) != text or stored_name(text) == text


def test_stored_form_is_readable_and_fixed():
    assert stored_name("report {final}.csv") == "report {final}.csv"
    assert stored_name("a\nb") == (
        "a b*7e18f737311b2dc3b2f269dd78396b0351f14fb66efa879f768cb23181883c78"
    )
