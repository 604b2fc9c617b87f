"""Checks for the fencing guide."""

import pytest

import coordination


def check_raises(error_name, call, *args, **kwargs):
    with pytest.raises(getattr(coordination, error_name)):
        call(*args, **kwargs)
