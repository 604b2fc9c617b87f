"""A request with any changed signature header is refused with BadSignature."""

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from coordination import BadSignature
from coordination.kernel.http_signatures import SignedRequest, verify_request
from tests.support.properties import seeded, texts

SECRET = "s" * 32
REQUEST = SignedRequest(
    method="POST",
    target="/branch",
    sender="shop",
    key="1",
    nonce="n" * 16,
    issued_ms=1_000,
    expires_ms=2_000,
    body=b"{}",
)
HEADERS = REQUEST.headers(SECRET)


def verify(headers):
    return verify_request(
        headers, {"1": SECRET}, method="POST", target="/branch", body=b"{}", now_ms=1_500
    )


@seeded()
@given(name=st.sampled_from(list(HEADERS)), value=texts(*HEADERS.values(), "\n", "-", "9" * 20))
def test_any_changed_header_is_refused(name, value):
    assume(value.lstrip("0") != HEADERS[name])
    assert verify(HEADERS) == REQUEST

    with pytest.raises(BadSignature):
        verify(HEADERS | {name: value})
