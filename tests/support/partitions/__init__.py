"""Three clusters on a network that tests can partition, and a Django app that loads them."""
