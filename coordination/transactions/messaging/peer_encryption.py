"""Encrypt arguments and results in messages to the peers that `ENCRYPTION["PEERS"]` lists.

A peer does not have this project's encryption keys, so the key is derived with HKDF-SHA256 from the
secret that signs the message. The signature covers the ciphertext.
"""

from __future__ import annotations

import json
import os
from base64 import b64decode, b64encode
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from coordination import conf
from coordination.kernel.transaction_ids import node_of
from coordination.optional_packages import CRYPTOGRAPHY
from coordination.transactions.core.results import Returned, from_remote
from coordination.transactions.core.types import BranchWork

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV

FIELD = "encrypted_branches"
"""Replaces "branches", so that an older release fails instead of running them without arguments."""
RESULT_FIELD = "encrypted_result"
HKDF_INFO = b"concord peer arguments 1"
KEY_BYTES, NONCE_BYTES = 32, 12


def encrypt_brief(brief: Mapping[str, Any], *, gid: str, peer: str) -> Mapping[str, Any]:
    """Encrypt the branches and their arguments in `brief`, a request to the project `peer`.

    Return `brief` unchanged unless ENCRYPTION["PEERS"] lists that project.
    """
    settings = conf.current()
    if peer not in settings.encryption.peers:
        return brief
    rest = dict(brief)
    branches = rest.pop("branches")
    return rest | {FIELD: _encrypt(branches, context=gid, peer=peer)}


def decrypt_brief(brief: Mapping[str, Any], *, gid: str, peer: str) -> Mapping[str, Any]:
    """Decrypt the branches in `brief`, a request from the project `peer`, if they are encrypted.

    The caller must verify the message's signature first.
    """
    if FIELD not in brief:
        return brief
    return {**brief, "branches": _decrypt(brief[FIELD], context=gid, peer=peer)}


def result_facts(
    work: BranchWork, returned: Returned | None, brief: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the fields that report a result, encrypted if either project encrypts arguments."""
    peer = node_of(work.gid)
    if returned and (FIELD in brief or peer in conf.current().encryption.peers):
        return {RESULT_FIELD: _encrypt(returned, context=f"{work.gid}:{work.seq}", peer=peer)}
    return {} if returned is None else {"returned": returned}


def reported_result(facts: Mapping[str, Any], *, gid: str, seq: int, peer: str) -> Returned | None:
    """Reverse `result_facts`. The caller must verify the message's signature first."""
    reported = facts.get("returned")
    if RESULT_FIELD in facts:
        reported = _decrypt(facts[RESULT_FIELD], context=f"{gid}:{seq}", peer=peer)
    return from_remote(reported, bytes_max=conf.current().transactions.arguments_bytes_max)


def _encrypt(value: object, *, context: str, peer: str) -> dict[str, str]:
    key_id, secret = next(iter(conf.current().peers[peer].items()))
    nonce = os.urandom(NONCE_BYTES)
    ciphertext = _cipher(secret).encrypt(nonce, json.dumps(value).encode(), context.encode())
    return {"key": key_id, "data": b64encode(nonce + ciphertext).decode()}


def _decrypt(field: Mapping[str, str], *, context: str, peer: str) -> Any:
    secret = conf.current().peers[peer][field["key"]]
    encrypted = b64decode(field["data"])
    nonce = encrypted[:NONCE_BYTES]
    return json.loads(_cipher(secret).decrypt(nonce, encrypted[NONCE_BYTES:], context.encode()))


def _cipher(secret: str) -> AESGCMSIV:
    with CRYPTOGRAPHY.needed_by("Encryption between peers"):
        from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV
        from cryptography.hazmat.primitives.hashes import SHA256
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    return AESGCMSIV(HKDF(SHA256(), KEY_BYTES, salt=None, info=HKDF_INFO).derive(secret.encode()))
