"""With `reading("session")`, no process returns an older state than the session has seen."""

from tests.support.caches.backends import Make
from tests.support.waiting import until


def test_session_never_reads_a_value_that_it_saw_deleted(make: Make) -> None:
    here, elsewhere = make(), make(options={"MAX_STALENESS": 60})
    here.set("key", 1)
    name = elsewhere.name_of("key")
    until(lambda: elsewhere.get("key") and elsewhere.tiers.local_copy(name), "there is a copy")
    elsewhere.tiers.listener.handle_message = lambda message: None  # type: ignore[method-assign]
    here.delete("key")
    assert elsewhere.get("key") == 1, "it is not deaf, and shows nothing"

    with here.reading("session") as ticket:
        assert here.get("key") is None
    with elsewhere.reading("session", ticket):
        assert elsewhere.get("key") is None
