"""An exhaustive model check of the transaction engine and its reference state machines."""
