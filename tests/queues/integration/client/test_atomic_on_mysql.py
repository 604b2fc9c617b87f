"""On MySQL, a consumer cannot end a stuck handler's transaction, so the thread must roll back."""


def test_thread_that_has_timed_out_commits_nothing(run_on_mysql):
    assert run_on_mysql("tests.support.queues.on_mysql") == {"redriven": 1}
