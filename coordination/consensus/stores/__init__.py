"""The register stores and acceptors, one package per technology. `backends` selects one."""
