"""The Celery task `lock.acquire` tells its caller when a busy lock's lease ends."""

from coordination.locks import tasks


def test_free_in_is_the_time_until_the_last_lease_ends(made, name, using):
    with made(ttl=300, shared=True), made(ttl=600, shared=True):
        response = tasks.acquire(name, op_id="1", using=using)

    assert response["granted"] is False
    assert 500 < response["free_in"] <= 601
