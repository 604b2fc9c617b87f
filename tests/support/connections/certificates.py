"""Certificates for tests: a CA with a server and a client, and a second, unrelated CA."""

import ipaddress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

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


def _issue(name, issuer=None):
    """Return a certificate and its key. Without an issuer, the certificate is a CA's."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    signer, signing_key = (issuer[0].subject, issuer[1]) if issuer else (subject, key)
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(
        signer,
        subject,
        key.public_key(),
        x509.random_serial_number(),
        now - timedelta(days=1),
        now + timedelta(days=1),
    )
    names = [x509.IPAddress(ipaddress.ip_address("127.0.0.1")), x509.DNSName(name)]
    # Python verifies strictly, which requires the key usage and the key identifiers.
    usage = x509.KeyUsage(True, False, False, False, False, issuer is None, False, False, False)
    for extension, critical in (
        (x509.BasicConstraints(ca=issuer is None, path_length=None), True),
        (usage, True),
        (x509.SubjectAlternativeName(names), False),
        (x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False),
        (x509.AuthorityKeyIdentifier.from_issuer_public_key(signing_key.public_key()), False),
    ):
        builder = builder.add_extension(extension, critical)
    return builder.sign(signing_key, hashes.SHA256()), key


def _key_pem(key, password=None):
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
    ca, other_ca = _issue("ca.test"), _issue("other-ca.test")
    server, client = _issue("store.test", ca), _issue(CLIENT_NAME, ca)
    other = _issue(CLIENT_NAME, other_ca)
    issued = {
        "ca": ca,
        "other_ca": other_ca,
        "server": server,
        "client": client,
        "other_client": other,
    }
    contents = {
        **{name: pair[0].public_bytes(serialization.Encoding.PEM) for name, pair in issued.items()},
        "server_key": _key_pem(server[1]),
        "client_key": _key_pem(client[1]),
        "encrypted_key": _key_pem(client[1], KEY_PASSWORD),
        "other_key": _key_pem(other[1]),
    }
    paths = {name: folder / f"{name}.pem" for name in contents}
    for name, path in paths.items():
        path.touch(mode=0o600)  # libpq rejects a key that others can read
        path.write_bytes(contents[name])
    return Certificates(**paths)
