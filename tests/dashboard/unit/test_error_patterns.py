"""Errors that differ only in ids or numbers share a pattern."""

import pytest

from dashboard.queues.error_patterns import error_pattern


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("7", "-1,204.5"),
        ("abcdefab-cdef-4bcd-a123-0123456789ab", "12345678-0000-4000-8000-000000000000"),
        ("deadbeef", "0x7f3a"),
        ("cus_NffrFeUf", "cus_9s6XKzkN"),
        ("ann@example.com", "bob.2@mail.example.org"),
        ("[1]", "[2, 3, 4]"),
        ("10.0.0.1:25", "10.0.0.22:587"),
        ("订单1失败", "订单22失败"),
    ],
)
def test_ids_and_numbers_do_not_count(first, second):
    assert error_pattern(f"ValueError: no {first}.") == error_pattern(f"ValueError: no {second}.")


def test_classes_and_words_count():
    errors = [
        "Http404: x",
        "Http410: x",
        "KeyError: 'a'",
        "KeyError: 'b'",
        "订单1失败",
        "订单1超时",
    ]
    assert len(set(map(error_pattern, errors))) == len(errors)
