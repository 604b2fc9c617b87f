"""Tests that use the pytest fixture."""

import pytest

from tests.user_suites.isolated import find_nothing_and_leave_data


@pytest.mark.parametrize("run", range(2))
def test_rolled_back(concord, run):
    find_nothing_and_leave_data(concord)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("run", range(2))
def test_committed(concord, run):
    find_nothing_and_leave_data(concord)
