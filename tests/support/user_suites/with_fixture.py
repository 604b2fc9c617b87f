"""Tests that use the pytest fixture."""

import pytest
from asgiref.sync import sync_to_async

from tests.support.user_suites.isolated import find_nothing_and_leave_data


@pytest.mark.parametrize("run", range(2))
def test_rolled_back(concord, run):
    find_nothing_and_leave_data(concord)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("run", range(2))
def test_committed(concord, run):
    find_nothing_and_leave_data(concord)


@pytest.mark.asyncio
@pytest.mark.parametrize("run", range(3))  # so that one of two xdist workers runs two
async def test_async(concord, run):
    await sync_to_async(find_nothing_and_leave_data)(concord)
