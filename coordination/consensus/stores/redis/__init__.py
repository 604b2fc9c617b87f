"""Redis as one Paxos acceptor. A single Redis cannot be a register store of its own."""
