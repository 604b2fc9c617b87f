"""Checks for the membership guide."""

from coordination.membership import Membership


def check_second_member_takes_a_share(changed, is_mine):
    assert changed.wait(30)
    changed.clear()

    Membership("pollers", using="redis").join("other")

    assert changed.wait(30)
    assert 0 < sum(is_mine(f"customer:{pk}") for pk in range(100)) < 100
