"""Any text can name a lock, and two texts never share one."""

from coordination import lock, locked, multilock
from coordination.locks import operations

TEXTS = [
    "report {final}.csv",
    "C:\\Users\\*.txt",
    "Screenshot 2027-01-10 at 9.41.00\N{NARROW NO-BREAK SPACE}AM.png",
    "https://example.com/?q=" + "é" * 5_000,
    " padded ",
    "two\nlines\x00\udc80",
]


def test_text_names_its_own_lock(using, name):
    for text in (f"{name}{each}" for each in TEXTS):
        with lock(text, using=using) as grant:
            assert grant.name == lock(text, using=using).info().name == text
            assert lock(text, using=using).acquire(wait=0) is None
            lock(f"{text}.", using=using, wait=0).acquire().release()
            grant.renew()


def test_decorator_and_multilock_take_any_text(using, name):
    texts = [f"{name}{each}" for each in TEXTS]

    @locked("{path}", using=using, on_busy="skip")
    def convert(path):
        return path

    with multilock(*texts, using=using) as grants:
        assert set(grants.tokens) == set(texts)
        assert [convert(text) for text in texts] == [None] * len(texts)
    assert [convert(text) for text in texts] == texts


def test_operator_finds_a_lock_by_the_name_that_pages_show(using, name):
    with lock(f"{name}\n", using=using) as grant:
        shown = grant.resource.name

        assert operations.read_lock("lock", shown, store=using).token == grant.token
        assert not lock(shown, using=using).info().holders
