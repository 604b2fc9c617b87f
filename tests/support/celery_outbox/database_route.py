"""A worker's own way to its site's database, which a test can cut."""

from tests.support.interruptions.network import Network
from tests.support.interruptions.protocols import Protocol


class DatabaseRoute:
    """Give `databases` to a process as its DATABASES."""

    def __init__(self, site):
        self._network = Network()
        port = self._network.proxy(int(site.database()["default"]["PORT"]), Protocol())
        (self._proxy,) = self._network._proxies
        self.databases = site.database(HOST="127.0.0.1", PORT=port)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._network.close()

    def cut(self):
        """End all connections and refuse new ones, as when a local pooler dies."""
        self._proxy.refuse_connections()
        self._network.hang_up()

    def freeze(self):
        """Let nothing pass, as when the server's machine is gone."""
        self._network.flowing.clear()

    def heal(self):
        self._network.heal()

    def connections(self):
        return len(self._network.links)
