"""How each kind of branch (XA, TCC, saga, HTTP) is prepared and finished in its own database."""
