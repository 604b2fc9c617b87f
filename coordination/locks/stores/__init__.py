"""The lock stores, one package per technology. `backends` maps a store alias to one of them."""
