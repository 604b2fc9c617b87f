"""Shows the masked values of one object to an operator who may see them."""
