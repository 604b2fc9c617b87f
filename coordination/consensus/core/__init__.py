"""The Paxos algorithm as pure functions and data: no I/O, clock or randomness."""
