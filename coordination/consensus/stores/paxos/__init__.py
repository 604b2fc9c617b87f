"""Write-once registers whose value a majority of servers (acceptors) agrees on with Paxos."""
