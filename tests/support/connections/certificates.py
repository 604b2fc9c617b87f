"""Certificates for tests: a CA with a server and a client, and a second, unrelated CA."""

from dataclasses import dataclass
from pathlib import Path

import pytest
import trustme
from cryptography.hazmat.primitives import serialization

CLIENT_NAME = "concord"
KEY_PASSWORD = "key-hunter2"


@dataclass(frozen=True)
class Certificates:
    """Paths of PEM files. The server's certificate is for 127.0.0.1 and store.test."""

    ca: Path
    server: Path
    server_key: Path
    client: Path
    client_key: Path
    encrypted_key: Path
    """The client's key, encrypted with `KEY_PASSWORD`."""
    other_ca: Path
    other_client: Path
    other_key: Path

    def client_files(self, mistake=None):
        """Return a client's CA, certificate and key, with one of the `MISTAKES` if given."""
        return {
            None: (self.ca, self.client, self.client_key),
            "wrong CA": (self.other_ca, self.client, self.client_key),
            "no client certificate": (self.ca, None, None),
            "untrusted client certificate": (self.ca, self.other_client, self.other_key),
            "missing CA file": (self.ca.with_name("absent.pem"), self.client, self.client_key),
            "missing certificate file": (self.ca, self.ca.with_name("absent.pem"), self.client_key),
            "key of another certificate": (self.ca, self.client, self.other_key),
            "encrypted key": (self.ca, self.client, self.encrypted_key),
        }[mistake]


MISTAKES = {
    "wrong CA": "unknown CA",
    "no client certificate": "client certificate",
    "untrusted client certificate": "client certificate",
    "missing CA file": r"cannot read the TLS file \S+/absent.pem",
    "missing certificate file": r"cannot read the TLS file \S+/absent.pem",
    "key of another certificate": "key does not belong to its certificate",
    "encrypted key": r"encrypted_key.pem is encrypted",
}
"""Maps each mistake in a client's TLS files to a pattern that its error must match."""


def write_certificate(folder, name):
    """Return the paths of a new certificate and its key. The first is also the CA's file."""
    ca = trustme.CA()
    issued = ca.issue_cert(name)
    certificate, key = folder / "cert.pem", folder / "key.pem"
    certificate.write_bytes(issued.cert_chain_pems[0].bytes() + ca.cert_pem.bytes())
    issued.private_key_pem.write_to_path(key)
    return certificate, key


def _key_pem(issued, password=None):
    """Return the key as PKCS #8. ZooKeeper cannot read trustme's format."""
    key = serialization.load_pem_private_key(issued.private_key_pem.bytes(), password=None)
    encryption = (
        serialization.BestAvailableEncryption(password.encode())
        if password
        else serialization.NoEncryption()
    )
    pem, pkcs8 = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    return key.private_bytes(pem, pkcs8, encryption)


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    """Write new certificates and keys, and return their paths."""
    folder = tmp_path_factory.mktemp("certificates")
    ca, other_ca = trustme.CA(), trustme.CA()
    server = ca.issue_cert("127.0.0.1", "store.test")
    client = ca.issue_cert(CLIENT_NAME, common_name=CLIENT_NAME)
    other = other_ca.issue_cert(CLIENT_NAME, common_name=CLIENT_NAME)
    contents = {
        "ca": ca.cert_pem.bytes(),
        "server": server.cert_chain_pems[0].bytes(),
        "server_key": _key_pem(server),
        "client": client.cert_chain_pems[0].bytes(),
        "client_key": _key_pem(client),
        "encrypted_key": _key_pem(client, KEY_PASSWORD),
        "other_ca": other_ca.cert_pem.bytes(),
        "other_client": other.cert_chain_pems[0].bytes(),
        "other_key": _key_pem(other),
    }
    paths = {name: folder / f"{name}.pem" for name in contents}
    for name, path in paths.items():
        path.touch(mode=0o600)  # libpq rejects a key that others can read
        path.write_bytes(contents[name])
    return Certificates(**paths)
