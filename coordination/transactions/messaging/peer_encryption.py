"""Encrypt the participant arguments in messages to the peers that `ENCRYPTION["PEERS"]` lists.

A peer does not have this project's encryption keys, so the key is derived with HKDF-SHA256 from the
secret that signs the message. The signature covers the ciphertext.
"""

import json
import os
from base64 import b64decode, b64encode
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from coordination import conf

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV

FIELD = "encrypted_branches"
"""Replaces "branches", so that an older release fails instead of running them without arguments."""
HKDF_INFO = b"concord peer arguments 1"
KEY_BYTES, NONCE_BYTES = 32, 12


def encrypt_brief(brief: Mapping[str, Any], *, gid: str, peer: str) -> Mapping[str, Any]:
    """Encrypt the branches and their arguments in `brief`, a request to the project `peer`.

    Return `brief` unchanged unless ENCRYPTION["PEERS"] lists that project.
    """
    settings = conf.current()
    if peer not in settings.encryption.peers:
        return brief
    key_id, secret = next(iter(settings.peers[peer].items()))
    rest, nonce = dict(brief), os.urandom(NONCE_BYTES)
    branches = json.dumps(rest.pop("branches")).encode()
    encrypted = nonce + _cipher(secret).encrypt(nonce, branches, gid.encode())
    return rest | {FIELD: {"key": key_id, "data": b64encode(encrypted).decode()}}


def decrypt_brief(brief: Mapping[str, Any], *, gid: str, peer: str) -> Mapping[str, Any]:
    """Decrypt the branches in `brief`, a request from the project `peer`, if they are encrypted.

    The caller must verify the message's signature first.
    """
    if FIELD not in brief:
        return brief
    secret = conf.current().peers[peer][brief[FIELD]["key"]]
    encrypted = b64decode(brief[FIELD]["data"])
    nonce, ciphertext = encrypted[:NONCE_BYTES], encrypted[NONCE_BYTES:]
    branches = _cipher(secret).decrypt(nonce, ciphertext, gid.encode())
    return {**brief, "branches": json.loads(branches)}


def _cipher(secret: str) -> "AESGCMSIV":
    from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    return AESGCMSIV(HKDF(SHA256(), KEY_BYTES, salt=None, info=HKDF_INFO).derive(secret.encode()))
