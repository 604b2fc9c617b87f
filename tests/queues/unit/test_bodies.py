"""Decoding and size limits of message bodies."""

from typing import Any

import pytest

from coordination.exceptions import InvalidArgument
from coordination.kernel.json_values import json_value
from coordination.queues.client.delivery import decode_body


@pytest.mark.parametrize(
    ("text", "value"),
    [('{"a":[1,null]}', {"a": [1, None]}), (' "x" \n', "x"), ("0", 0), ('"é"', "é")],
)
def test_body_is_decoded_with_or_without_whitespace(text: str, value: Any) -> None:
    assert decode_body(text) == value


@pytest.mark.parametrize(
    "text", ["", "{", "1 2", '"a" b', "9" * 5000, "[" * 100_000, b"\xff", b"1"]
)
def test_non_json_body_is_returned_unchanged(text: str | bytes) -> None:
    assert decode_body(text) == text


@pytest.mark.parametrize("character", ["a", "é", "€", "😀"])
def test_body_limit_is_exact_in_bytes(character: str) -> None:
    width = len(character.encode())
    body = character * 100
    size = 100 * width + 2
    assert json_value(body, what="x", bytes_max=size) == f'"{body}"'
    with pytest.raises(InvalidArgument, match=f"takes {size} bytes as JSON; the limit is"):
        json_value(body, what="x", bytes_max=size - 1)
