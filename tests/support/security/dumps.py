"""Read everything that a test server stores, and search it for a marker in any common encoding."""

import os
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Iterator
from pathlib import Path

from django.db import connections
from kazoo.client import KazooClient
from redis import Redis

_READ_COMMANDS = {
    b"string": ("GET",),
    b"hash": ("HGETALL",),
    b"list": ("LRANGE", 0, -1),
    b"set": ("SMEMBERS",),
    b"zset": ("ZRANGE", 0, -1),
    b"stream": ("XRANGE", "-", "+"),
}


def contains(dump: bytes, marker: str) -> bool:
    """Search for the marker as it is, and encoded once or twice."""
    assert len(marker) >= 24, "the encodings of a short marker occur by chance"
    return any(twice in dump for once in _encodings(marker.encode()) for twice in _encodings(once))


def _encodings(text: bytes) -> Iterator[bytes]:
    yield from (text, text.hex().encode(), text.hex().upper().encode())
    # The base64 of a substring depends on its offset, and its ends depend on their neighbours.
    for offset in range(3):
        yield from (encode(text[offset:])[:-4] for encode in (b64encode, urlsafe_b64encode))


def of_postgresql(*aliases: str) -> bytes:
    rows = []
    for using in aliases:
        with connections[using].cursor() as cursor:
            for table in connections[using].introspection.table_names():
                cursor.execute(f'SELECT whole::text FROM "{table}" AS whole')
                rows += cursor.fetchall()
    return repr(rows).encode()


def of_sqlite(using: str) -> bytes:
    connections[using].ensure_connection()
    return "".join(connections[using].connection.iterdump()).encode()


def of_redis() -> bytes:
    """Read every key of every database. DUMP is of no use here, because it compresses values."""
    server, values = os.environ["REDIS_URL"].rsplit("/", 1)[0], []
    with Redis.from_url(server) as client:
        numbers = [name.removeprefix("db") for name in client.info("keyspace")]
    for number in numbers:
        with Redis.from_url(f"{server}/{number}") as client:
            for key in client.scan_iter(count=1000):
                command, *arguments = _READ_COMMANDS.get(client.type(key), ("EXISTS",))
                values.append((key, client.execute_command(command, key, *arguments)))
    return repr(values).encode()


def of_zookeeper(hosts: str) -> bytes:
    client = KazooClient(hosts)
    client.start(60)
    try:
        paths, nodes = ["/"], []
        for path in paths:
            nodes.append((path, client.get(path)[0]))
            paths += [f"{path.rstrip('/')}/{child}" for child in client.get_children(path)]
    finally:
        client.stop()
        client.close()
    return repr(nodes).encode()


def of_files(folder: Path, pattern: str) -> bytes:
    return b"".join(path.read_bytes() for path in folder.rglob(pattern) if path.is_file())
