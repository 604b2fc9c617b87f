"""Commands have the same bytes with every version of hiredis."""

from enum import IntEnum, StrEnum

import pytest

from coordination.connections.redis import commands


class Color(StrEnum):
    RED = "red"


class Size(IntEnum):
    LARGE = 3


@pytest.mark.parametrize(
    ("argument", "encoded"),
    [
        ("", b"$0\r\n"),
        ("é\0", b"$3\r\n\xc3\xa9\0"),
        (b"\xff\r\n", b"$3\r\n\xff\r\n"),
        (memoryview(b"abcd").cast("H"), b"$4\r\nabcd"),
        (Color.RED, b"$3\r\nred"),
        (-12, b"$3\r\n-12"),
        (0.5, b"$3\r\n0.5"),
    ],
)
def test_argument_is_sent_with_its_length_in_bytes(argument, encoded):
    data = commands.encode_commands([("ECHO", argument), ("PING",)])

    assert data == b"*2\r\n$4\r\nECHO\r\n" + encoded + b"\r\n*1\r\n$4\r\nPING\r\n"


@pytest.mark.parametrize("argument", [None, True, Size.LARGE, ["a"], bytearray(b"a")])
def test_unsupported_argument_is_rejected(argument):
    with pytest.raises(TypeError, match="must be str, int, float or bytes"):
        commands.encode_commands([("ECHO", argument)])
