"""The ZooKeeper lock store. Start reading at `store`.

A *claim* is the ephemeral node of one holder or waiter. `acquisition`, `heartbeat`, `release`,
`renewal` and `lock_info` implement the operations. They read a resource's claims through
`wait_queue` and commit changes through `event_log`, which also issues tokens. `paths` and the
`*_nodes` modules define what is stored. `background_jobs` retries cleanup work, and
`session_reconciler` records the claims that ended with a session.
"""
