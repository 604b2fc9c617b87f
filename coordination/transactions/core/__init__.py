"""The logic of distributed transactions that does no I/O.

It holds the value types, the engine that chooses a transaction's next step, the commit protocols,
and the state machines that tests compare the real code with.
"""
