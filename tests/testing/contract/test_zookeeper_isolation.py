"""What an isolated test leaves running never writes to the development data on ZooKeeper."""

import threading

from coordination import lock, registry
from coordination.connections.zookeeper.requests import GetChildren
from coordination.locks.stores.zookeeper.background_jobs import BackgroundJobs
from coordination.testing.isolation import isolated_servers
from tests.support.waiting import BEFORE_EXPIRY_S, DEADLINE_S, until


def test_lock_that_a_test_left_is_not_renewed_outside_its_namespace(use, root, zookeeper_hosts):
    use(f"{zookeeper_hosts}{root}", deadline_s=10, session_s=20)
    store = registry.zookeeper_store("zookeeper")
    with isolated_servers():
        grant = lock("left", ttl=3).acquire()

    # The end of the session marks the grant as lost. Without that, its first renewal would.
    until(lambda: grant.lost is not None, within_s=BEFORE_EXPIRY_S)

    ((names, _),) = store.execute(GetChildren(root))
    assert names == []


def test_late_background_job_writes_nothing_outside_its_namespace(
    use, root, zookeeper_hosts, monkeypatch
):
    use(f"{zookeeper_hosts}{root}", deadline_s=10, session_s=20)
    store = registry.zookeeper_store("zookeeper")
    has_test_ended, has_job_run = threading.Event(), threading.Event()
    run_job = BackgroundJobs._run_job

    def run_late(jobs, key, job):
        has_test_ended.wait(DEADLINE_S)
        run_job(jobs, key, job)
        if "record the end of a claim" in key:
            has_job_run.set()

    monkeypatch.setattr(BackgroundJobs, "_run_job", run_late)
    with isolated_servers():
        grant = lock("left", ttl=60).acquire()
    has_test_ended.set()

    assert has_job_run.wait(DEADLINE_S)
    ((names, _),) = store.execute(GetChildren(root))
    assert (names, grant.lost is not None) == ([], True)
