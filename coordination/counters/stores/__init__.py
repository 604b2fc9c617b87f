"""The store protocols of counters, one package per technology, and the table that selects one."""
