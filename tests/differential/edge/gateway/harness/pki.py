"""Certificates that are made anew for each run."""

import ssl
import tempfile
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat


class Identity:
    """A certificate with its key. One without alternative names is a CA, and one without an issuer is self-signed."""

    def __init__(self, name: str, *alt_names: str, issuer: "Identity | None" = None, use_rsa: bool = False) -> None:
        self._key: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey
        self._key = rsa.generate_private_key(65537, 2048) if use_rsa else ec.generate_private_key(ec.SECP256R1())
        self._subject: x509.Name = x509.Name.from_rfc4514_string(f"CN={name}")
        issuer = issuer or self
        now, day = datetime.now(UTC), timedelta(days=1)
        builder = x509.CertificateBuilder(
            issuer._subject, self._subject, self._key.public_key(), x509.random_serial_number(), now - day, now + day
        ).add_extension(x509.BasicConstraints(ca=not alt_names, path_length=None), critical=True)
        if alt_names:
            names = [x509.UniformResourceIdentifier(alt) if "://" in alt else x509.DNSName(alt) for alt in alt_names]
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        self.certificate = builder.sign(issuer._key, SHA256()).public_bytes(Encoding.PEM).decode()
        self.key = self._key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()).decode()

    def __repr__(self) -> str:
        return self._subject.rfc4514_string()

    def load_into(self, context: ssl.SSLContext) -> None:
        with tempfile.NamedTemporaryFile(buffering=0) as file:
            file.write((self.certificate + self.key).encode())
            context.load_cert_chain(file.name)


def peer_name(connection: ssl.SSLSocket) -> str | None:
    der = connection.getpeercert(binary_form=True)
    return x509.load_der_x509_certificate(der).subject.rfc4514_string().removeprefix("CN=") if der else None


CA = Identity("ca")
OTHER_CA = Identity("other-ca")
SITE = Identity("site", "*.shop.test", issuer=CA)
BACKEND = Identity("backend", "backend.test", "alias.test", "spiffe://shop.test/backend", issuer=CA)
CLIENT = Identity("client", "client.test", issuer=CA)
OTHER_CLIENT = Identity("other-client", "client.test", issuer=OTHER_CA)
