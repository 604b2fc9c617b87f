"""How child processes start, and the signal handlers, threads and sockets that a fork inherits."""
