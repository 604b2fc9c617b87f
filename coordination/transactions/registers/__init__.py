"""External write-once registers (ZooKeeper, PostgreSQL, a Paxos quorum) that decide outcomes."""
