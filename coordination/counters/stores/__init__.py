"""Counter storage: the interfaces, one package for each backend, and the choice of backend."""
