"""A thread that reads the settings while they change does not cache the old ones."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

from coordination import conf

WAIT_S = 30


class Pause:
    """Stops the first thread that passes it, until the settings have changed."""

    def __init__(self):
        self.reached = Event()
        self.changed = Event()

    def __call__(self, value):
        if not self.reached.is_set():
            self.reached.set()
            assert self.changed.wait(WAIT_S)
        return value

    def change_settings_during(self, read, settings):
        with ThreadPoolExecutor(1) as pool:
            reading = pool.submit(read)
            assert self.reached.wait(WAIT_S)
            settings.COORDINATION = {"NODE": "new"}
            self.changed.set()
            reading.result()


def test_parsed_settings_follow_a_change_during_the_parsing(settings, monkeypatch):
    settings.COORDINATION = {"NODE": "old"}
    pause = Pause()
    parse = conf._parse
    monkeypatch.setattr(conf, "_parse", lambda: pause(parse()))
    conf.current.cache_clear()

    pause.change_settings_during(conf.current, settings)

    assert conf.current().node == "new"


def test_derived_object_follows_a_change_during_its_creation(settings):
    settings.COORDINATION = {"NODE": "old"}
    pause = Pause()
    node = conf.cached(lambda: pause(conf.current().node))

    pause.change_settings_during(node, settings)

    assert node() == "new"
