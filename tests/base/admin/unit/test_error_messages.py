"""An operator reads once whether a failed action took effect."""

import pytest
from django.utils import translation

from coordination.base.admin.error_messages import NOTHING_DONE, UNKNOWN, describe_error
from coordination.exceptions import InvalidArgument, OutcomeUnknown


@pytest.mark.parametrize(
    ("message", "described"),
    [
        ("Too high.", "Too high. Nothing was done."),
        ("Too high. Nothing was done.", "Too high. Nothing was done."),
        ("Too high. Nothing was written.", "Too high. Nothing was done."),
        ("Too high. Nothing was written. Nothing was done.", "Too high. Nothing was done."),
        ("Reused. Nothing was counted. Retry.", "Reused. Nothing was done. Retry."),
        ("Full, so nothing was published.", "Full, so nothing was published."),
        ("Nothing was changed, because of x.", "Nothing was changed, because of x."),
    ],
)
def test_no_effect_is_stated_once_in_the_viewers_language(message, described):
    error = InvalidArgument(message)
    assert describe_error(error) == described
    with translation.override("zh-hans"):
        assert describe_error(error).count(translation.gettext(NOTHING_DONE)) == 1


def test_an_unknown_outcome_is_stated_whatever_a_step_reported():
    assert describe_error(OutcomeUnknown("Step 2: nothing was sent.")).endswith(UNKNOWN)
