"""The membership stores, one package per technology. `backends` maps a store alias to one."""
