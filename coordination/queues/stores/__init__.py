"""Queue stores: the protocols, the table of backends, and one package per technology."""
