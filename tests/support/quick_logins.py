"""Halves the cost of the tests' many new connections to their private PostgreSQL."""

import hashlib
import hmac
import secrets
from base64 import b64encode

import psycopg


def hash_password_once(url):
    """Store the role's password with one SCRAM iteration. A long random one needs no more."""
    with psycopg.connect(url, autocommit=True) as connection:
        salt = secrets.token_bytes(16)
        salted = hashlib.pbkdf2_hmac("sha256", connection.info.password.encode(), salt, 1)
        stored_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
        server_key = hmac.digest(salted, b"Server Key", "sha256")
        parts = [b64encode(part).decode() for part in (salt, stored_key, server_key)]
        verifier = "SCRAM-SHA-256$1:{}${}:{}".format(*parts)
        connection.execute(f"ALTER ROLE CURRENT_USER PASSWORD '{verifier}'")
