"""The Redis lock store, its Lua scripts and its event reader."""
