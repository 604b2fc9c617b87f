"""Encodes commands in the Redis protocol, and knows which of them write."""

from collections.abc import Callable, Sequence

import hiredis

Argument = bytes | str | int | float
Command = Sequence[Argument]
_STRINGS = frozenset({bytes, str})
# Its stub accepts only a tuple of one argument.
pack_command: Callable[..., bytes] = hiredis.pack_command  # noqa: TID251 - it gets only strings

# Each command is listed under the fewest arguments that it accepts.
_READS = {
    0: "INFO PING ROLE TIME",
    1: "EXISTS GET HGETALL HKEYS HLEN HVALS LLEN MGET PTTL SMEMBERS STRLEN TYPE XLEN ZCARD",
    2: "HEXISTS HGET HMGET HSCAN LINDEX WAIT ZMSCORE ZRANK ZSCORE",
    3: "GETRANGE LRANGE XRANGE XREVRANGE ZCOUNT ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZREVRANGEBYSCORE",
}
_WRITES = {
    1: "DEL INCR LPOP PERSIST UNLINK ZPOPMIN",
    2: "EXPIRE EXPIREAT HDEL LPUSH PEXPIRE RPUSH SADD SET SREM ZREM",
    3: "HINCRBY HSET HSETNX XTRIM ZADD ZREMRANGEBYSCORE",
    4: "XADD",
}
ARGUMENT_COUNTS = {
    name: count for count, names in (*_READS.items(), *_WRITES.items()) for name in names.split()
}
"""A valid number of arguments for each command, with which a script can ask for permission."""
_CHANGES_NO_KEY = frozenset(
    {*" ".join(_READS.values()).split(), "CONFIG", "PUBLISH", "PUBSUB", "XINFO", "XREAD"}
)


def is_write(name: Argument) -> bool:
    """Return whether the command `name` may change data. True for a command that is not listed."""
    return name not in _CHANGES_NO_KEY


def encode_commands(commands: Sequence[Command]) -> bytes:
    """Return the bytes that send `commands`. Raises TypeError for an unsupported argument."""
    return b"".join(map(pack_command, map(_stringify_numbers, commands)))


def _stringify_numbers(command: Command) -> tuple[Argument, ...]:
    """Convert the numbers in a command to strings.

    hiredis 3.5 can do that itself, but crashes with SIGSEGV if a signal handler raises at that
    moment, as on Ctrl-C or Celery's soft time limit. Like hiredis, this accepts subclasses of
    float, but not of int.
    """
    return tuple(
        [
            repr(part)
            if type(part) not in _STRINGS and (type(part) is int or isinstance(part, float))
            else part
            for part in command
        ]
    )
