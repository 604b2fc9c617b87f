"""The folder and the names of the queues' Lua scripts."""

from pathlib import Path

from coordination.connections.redis.lua import LuaFolder

LUA = LuaFolder(Path(__file__).parent / "lua")
SCRIPT_NAMES = (
    "declare",
    "publish",
    "reserve",
    "recover_reserve",
    "cancel_wait",
    "settle",
    "extend",
    "dead_letter",
    "peek",
    "move",
    "purge",
    "pick_message",
    "make_due",
    "pause",
    "stats",
    "scan",
    "locate",
    "last_ids",
    "read",
)
