"""A private Redis that logs every write (AOF) and evicts nothing."""

import secrets

import redis

from config.servers import binaries
from config.servers.accounts import account_for
from config.servers.ports import free_port
from config.servers.processes import Program
from config.servers.run_folder import RunFolder

_CONFIGURATION = """
bind 127.0.0.1
port {port}
requirepass {password}
protected-mode yes
daemonize no
databases 16
dir {folder}
appendonly yes
appendfsync everysec
save ""
maxmemory-policy noeviction
"""
# Redis 7 keeps its log in a folder with a manifest. The server is also `redis-check-aof`.
# Valkey 9's tool rejects a valid base file, so it repairs only the newest increment. Redis's tool
# needs the manifest: version 7.0 misreads an increment in which a key or value begins with "file".
# A clean shutdown deletes the pid file. Checking the log then would only prolong the restart.
_REPAIR_AND_START = """
if [[ -e redis.pid ]]; then
    log=appendonlydir/appendonly.aof.manifest
    if [[ ! -e $log ]]; then
        log=appendonly.aof
    elif [[ $("$0" --version) = Valkey* ]]; then
        log=appendonlydir/$(awk '/ type i/ { name = $2 } END { print name }' $log)
    fi
    [[ ! -f $log || ! -s $log ]] || (exec -a redis-check-aof "$0" --fix $log <<< y) || exit
fi
exec "$0" "$@" --pidfile redis.pid --aof-load-truncated no
"""


def start_command(binary: str, *arguments: str) -> tuple[str, ...]:
    """Return the command that starts Redis in the current folder, and repairs a cut log first.

    A kill can cut the log in the middle of a script's writes. Redis's own repair leaves the first
    part of those writes in the file, and applies it at the next restart. `redis-check-aof` removes
    all of them.
    """
    return ("/bin/bash", "-c", _REPAIR_AND_START, binary, *arguments)


class Redis:
    """A password-protected server on a loopback port."""

    def __init__(self, run: RunFolder) -> None:
        self._account = account_for("redis")
        self._folder = run.folder("redis")
        self._binary = binaries.redis(copy_to=None if self._account is None else self._folder)
        self._port = free_port()
        self._password = secrets.token_urlsafe(24)

    def install(self) -> tuple[Program, ...]:
        configuration = self._folder / "redis.conf"
        configuration.touch(mode=0o600)
        configuration.write_text(
            _CONFIGURATION.format(port=self._port, password=self._password, folder=self._folder)
        )
        if self._account is not None:
            self._account.chown(self._folder)
        return (
            Program(
                name="redis",
                arguments=start_command(str(self._binary), str(configuration)),
                environment={"LC_ALL": "C", "PATH": "/usr/bin:/bin"},
                folder=self._folder,
                account=self._account,
                log=self._folder / "log",
            ),
        )

    def ready(self) -> bool:
        with redis.Redis.from_url(
            self.environment()["REDIS_URL"], socket_timeout=2, socket_connect_timeout=2, retry=None
        ) as client:
            try:
                return bool(client.ping())
            except redis.RedisError:
                return False

    def initialize(self) -> None:
        """Do nothing: Redis needs no setup after it starts."""

    def environment(self) -> dict[str, str]:
        return {"REDIS_URL": f"redis://:{self._password}@127.0.0.1:{self._port}/0"}
