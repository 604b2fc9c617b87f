"""PostgreSQL as a register store of its own, and as one Paxos acceptor."""
