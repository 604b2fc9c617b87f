"""An exhaustive model check of the Paxos proposer and acceptor."""
