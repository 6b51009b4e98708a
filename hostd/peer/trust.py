"""Who belongs to the cluster: its CA, the certificates of hosts, and the TLS contexts made of them.

    <data>/pki/ca.crt     the cluster's CA, the only one that hosts trust
    <data>/pki/ca.key     its key: on members only, because any of them may lead and admit hosts
    <data>/pki/host.crt   this host's certificate: its id is the only name in it
    <data>/pki/host.key   never leaves this host
    <data>/pki/api.*      shown to people (``people.py``)

A host proves who it is by its id in the certificate; whoever dials names the id it expects, so that
a wrong address reaches nobody. A removed host still has a valid certificate: the list of removed
hosts in the state is what refuses it.

Guests' certificates are signed with the CA's key under another issuer name, which only the hosts'
port trusts. So a guest cannot pose as the cluster to a laptop or a joining machine.

Standard X.509 with ECDSA P-256 and TLS 1.3 only. The home of the library ``cryptography``.
"""

from __future__ import annotations

import base64
import datetime
import hashlib
import ipaddress
import os
import ssl
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from hostd.errors import AuthError
from hostd.fs.durable import sync_directory
from hostd.ids import HostId, is_guest

PROTOCOL = "hostd/1"
"""Name of the hosts' protocol in TLS (ALPN); whoever does not speak it gets HTTP."""
SUFFIX = ".host.hostd"
CA_DAYS = 20 * 365
HOST_DAYS = 365
"""A machine may be off over a summer and still come back; removal does not wait for the end."""
RENEW_DAYS = 120
"""Before the end: when a host asks for a new certificate."""
SKEW = datetime.timedelta(days=1)
"""Clocks of lab machines may be wrong by this much before they have a time server."""

CA_CERTIFICATE, CA_KEY, HOST_CERTIFICATE, HOST_KEY = "ca.crt", "ca.key", "host.crt", "host.key"


def write_secret(path: Path, text: str) -> None:
    """Write a file that only root reads; it is whole and on disk, or not there."""
    temporary = path.with_name(f"{path.name}.new")
    temporary.unlink(missing_ok=True)
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "w") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    temporary.rename(path)
    sync_directory(str(path.parent))


def new_key() -> ec.EllipticCurvePrivateKey:
    """A private key of a host or a CA."""
    return ec.generate_private_key(ec.SECP256R1())


def key_text(key: ec.EllipticCurvePrivateKey) -> str:
    """The key in PEM, not encrypted."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    ).decode()


def load_key(text: str) -> ec.EllipticCurvePrivateKey:
    """The reverse of ``key_text``."""
    key = serialization.load_pem_private_key(text.encode(), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    return key


def is_certificate_of(certificate: str, key: ec.EllipticCurvePrivateKey) -> bool:
    """Whether a certificate (PEM) is for this key."""
    return x509.load_pem_x509_certificate(certificate.encode()).public_key() == key.public_key()


def signing_request(key: ec.EllipticCurvePrivateKey) -> str:
    """What a joining host sends (PKCS 10): its public key. The names in it do not count."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(_name("hostd"))
    return _pem(builder.sign(key, hashes.SHA256()))


def key_hash(certificate: x509.Certificate) -> bytes:
    """SHA-256 of a certificate's public key: what tokens and ``curl --pinnedpubkey`` pin."""
    public = certificate.public_key().public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return hashlib.sha256(public).digest()


def curl_pin_of(certificate: x509.Certificate) -> str:
    """A certificate's key as ``curl --pinnedpubkey`` takes it."""
    return "sha256//" + base64.b64encode(key_hash(certificate)).decode()


def thumbprint(key: ec.EllipticCurvePrivateKey) -> str:
    """Of the public key as a JWK (RFC 7638): how ACME challenges name an account."""

    def text(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).rstrip(b"=").decode()

    point = key.public_key().public_numbers()
    x, y = text(point.x.to_bytes(32)), text(point.y.to_bytes(32))
    jwk = f'{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}'
    return text(hashlib.sha256(jwk.encode()).digest())


def expiry_of(chain: str) -> datetime.datetime:
    """When the first certificate of a chain (PEM) ends."""
    return x509.load_pem_x509_certificate(chain.encode()).not_valid_after_utc


def name_in_certificate(path: Path, host_name: str) -> str:
    """Return the name in a site's certificate that means this host, such as its qualified name."""
    try:
        extensions = x509.load_pem_x509_certificate(path.read_bytes()).extensions
        alternatives = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except OSError, ValueError, x509.ExtensionNotFound:
        return host_name
    short = host_name.partition(".")[0].lower()
    names = [each.replace("*", short) for each in alternatives.get_values_for_type(x509.DNSName)]
    own = [each for each in names if each.partition(".")[0] == short]
    return max(own, key=len, default=names[0] if len(names) == 1 else host_name)


def make_ca(cluster_id: str, now: datetime.datetime) -> tuple[str, str]:
    """Certificate and key of a new cluster's CA, in PEM."""
    key = new_key()
    certificate = (
        _builder(cluster_id, cluster_id, key.public_key(), now, CA_DAYS)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    return _pem(certificate), key_text(key)


def sign_host(
    ca_certificate: str,
    ca_key: str,
    request: str,
    host_id: HostId,
    now: datetime.datetime,
    days: float = HOST_DAYS,
) -> str:
    """The certificate of a host for the key of its signing request.

    Raises:
        AuthError: the request is not one, or its sender does not have the key.
    """
    ca = x509.load_pem_x509_certificate(ca_certificate.encode())
    key = serialization.load_pem_private_key(ca_key.encode(), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    try:
        csr = x509.load_pem_x509_csr(request.encode())
        public = csr.public_key()
    except ValueError as error:
        raise AuthError(f"the signing request cannot be read: {error}") from error
    if not csr.is_signature_valid or not isinstance(public, ec.EllipticCurvePublicKey):
        raise AuthError("the signing request is not signed by its own key")
    purposes = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    names = [x509.DNSName(server_name_of(host_id))]
    return _sign(ca, key, public, host_id, names, purposes, now, days)


def sign_guest(
    trust: Trust, request: str, host_id: HostId, now: datetime.datetime, end: datetime.datetime
) -> str:
    """The certificate of a guest, which lasts until ``end``; errors as ``Trust.sign``."""
    if (ca_key := trust.ca_key) is None:
        raise AuthError("this host is no member: it cannot admit others", hint="ask a member")
    days = (end - now) / datetime.timedelta(days=1)
    return sign_host(_guests_anchor(trust.ca_certificate), ca_key, request, host_id, now, days)


def _guests_anchor(ca_certificate: str) -> str:
    """The CA's public key under the issuer name of guests' certificates.

    A trust anchor is a name and a key (RFC 5280, 6.1.1). Its own signature is not checked, so
    every host makes this one by itself.
    """
    ca = x509.load_pem_x509_certificate(ca_certificate.encode())
    name, public = f"guests of {_common_name(ca)!s}", ca.public_key()
    assert isinstance(public, ec.EllipticCurvePublicKey)
    builder = _builder(name, name, public, ca.not_valid_before_utc, CA_DAYS)
    for extension in ca.extensions:
        builder = builder.add_extension(extension.value, extension.critical)
    return _pem(builder.sign(new_key(), hashes.SHA256()))


def sign_server(
    ca_certificate: str,
    ca_key: str,
    public: ec.EllipticCurvePublicKey,
    names: Sequence[str],
    now: datetime.datetime,
) -> str:
    """A certificate that proves a server's names to people, and nothing to hosts."""
    ca = x509.load_pem_x509_certificate(ca_certificate.encode())
    key = serialization.load_pem_private_key(ca_key.encode(), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    known = [_general_name(name) for name in names if not name.lower().endswith(SUFFIX)]
    return _sign(ca, key, public, "hostd", known, [ExtendedKeyUsageOID.SERVER_AUTH], now)


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def _sign(
    ca: x509.Certificate,
    key: ec.EllipticCurvePrivateKey,
    public: ec.EllipticCurvePublicKey,
    subject: str,
    names: Sequence[x509.GeneralName],
    purposes: Sequence[x509.ObjectIdentifier],
    now: datetime.datetime,
    days: float = HOST_DAYS,
) -> str:
    issuer = ca.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value
    certificate = (
        _builder(subject, str(issuer), public, now, days)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs_certificates=False), critical=True)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(ca.public_key()),  # type: ignore[arg-type]  # ours are all EC
            critical=False,
        )
        .sign(key, hashes.SHA256())
    )
    return _pem(certificate)


def verify_pinned(leaf: bytes, ca_certificate: str, pin: bytes) -> None:
    """Check a server that nothing vouches for yet, by the CA's key hash from a join token.

    Args:
        leaf: the certificate that the server proved to own in this TLS session (DER).
        ca_certificate: what it says its CA is (PEM).

    Raises:
        AuthError: it is not a host of the cluster that made the token.
    """
    hint = "check the address; if it is right, somebody stands between this host and the cluster"
    try:
        ca = x509.load_pem_x509_certificate(ca_certificate.encode())
        if key_hash(ca) != pin:
            raise AuthError("this is not the cluster that the join token is from", hint=hint)
        shown = x509.load_der_x509_certificate(leaf)
        shown.verify_directly_issued_by(ca)
        names = shown.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        if not any(name.endswith(SUFFIX) for name in names.get_values_for_type(x509.DNSName)):
            raise AuthError("this is a web port of the cluster, not its port for hosts", hint=hint)
    except AuthError:
        raise
    except Exception as error:  # the library raises five kinds for a certificate that does not fit
        raise AuthError(
            f"the server is not a host of this cluster: {error!r}", hint=hint
        ) from error


class Trust:
    """What this host needs to prove itself and to check others: the files of ``<data>/pki``."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._contexts: list[ssl.SSLContext] = []
        self.ca_certificate = (directory / CA_CERTIFICATE).read_text()
        self._guests_anchor = _guests_anchor(self.ca_certificate)
        self.reload()

    def reload(self) -> None:
        """Use the certificate that is in the directory now, for new connections of all contexts."""
        path = self._directory / HOST_CERTIFICATE
        self._certificate = x509.load_pem_x509_certificate(path.read_bytes())
        self.pem = path.read_bytes() + b"\n" + (self._directory / HOST_KEY).read_bytes()
        """This host's certificate and key, for the carrier."""
        for context in self._contexts:
            context.load_cert_chain(path, self._directory / HOST_KEY)

    @staticmethod
    def exists(directory: Path) -> bool:
        """Whether this host has a certificate; one that was always alone has none."""
        return (directory / HOST_CERTIFICATE).exists()

    @classmethod
    def store(cls, directory: Path, files: Mapping[str, str]) -> Trust:
        """Write the files; the host's certificate comes last and makes them count."""
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for name in (CA_CERTIFICATE, CA_KEY, HOST_KEY, HOST_CERTIFICATE):
            if name in files:
                write_secret(directory / name, files[name])
        return cls(directory)

    @classmethod
    def found(
        cls, directory: Path, cluster_id: str, host_id: HostId, now: datetime.datetime
    ) -> Trust:
        """Make a CA and the certificate of the cluster's first host."""
        ca_certificate, ca_key = make_ca(cluster_id, now)
        key = new_key()
        certificate = sign_host(ca_certificate, ca_key, signing_request(key), host_id, now)
        files = {CA_CERTIFICATE: ca_certificate, CA_KEY: ca_key}
        return cls.store(
            directory, {**files, HOST_KEY: key_text(key), HOST_CERTIFICATE: certificate}
        )

    @property
    def host_id(self) -> HostId:
        """Who this host is."""
        return HostId(str(_common_name(self._certificate)))

    @property
    def cluster_id(self) -> str:
        """The cluster it belongs to: the name of its CA."""
        return str(_common_name(x509.load_pem_x509_certificate(self.ca_certificate.encode())))

    @property
    def ca_key(self) -> str | None:
        """The CA's key; None on workers, which cannot admit others."""
        path = self._directory / CA_KEY
        return path.read_text() if path.exists() else None

    @property
    def ca_pin(self) -> bytes:
        """Hash of the CA's public key: part of join tokens."""
        return key_hash(x509.load_pem_x509_certificate(self.ca_certificate.encode()))

    @property
    def curl_pin(self) -> str:
        """This host's key as ``curl --pinnedpubkey`` takes it."""
        return curl_pin_of(self._certificate)

    def is_due(self, now: datetime.datetime, certificate: bytes = b"") -> bool:
        """Whether a certificate (PEM; this host's own) should be replaced by a new one."""
        due = x509.load_pem_x509_certificate(certificate) if certificate else self._certificate
        is_ending = due.not_valid_after_utc - now < datetime.timedelta(days=RENEW_DAYS)
        return is_ending or now < due.not_valid_before_utc  # It was signed by a wrong clock.

    @property
    def certificate(self) -> str:
        """This host's certificate, in PEM."""
        return _pem(self._certificate)

    def holder_of(self, certificate: str, request: str) -> HostId:
        """Return the host that has signed a request, by a certificate that may have expired.

        Raises:
            AuthError: the certificate is not a host's of this cluster, or is for another key.
        """
        with suppress(ValueError, AuthError, UnsupportedAlgorithm, x509.InvalidVersion):
            shown = x509.load_pem_x509_certificate(certificate.encode())
            verify_pinned(
                shown.public_bytes(serialization.Encoding.DER), self.ca_certificate, self.ca_pin
            )
            signed = x509.load_pem_x509_csr(request.encode())
            if signed.is_signature_valid and signed.public_key() == shown.public_key():
                return HostId(str(_common_name(shown)))
        raise AuthError("the request is not signed by a host of this cluster")

    def renewal_request(self) -> str:
        """A signing request for the key that this host has."""
        key = serialization.load_pem_private_key((self._directory / HOST_KEY).read_bytes(), None)
        assert isinstance(key, ec.EllipticCurvePrivateKey)
        return signing_request(key)

    def sign(
        self, request: str, host_id: HostId, now: datetime.datetime, *, more_days: int = 0
    ) -> str:
        """Make a host's certificate.

        Raises:
            AuthError: this host has no CA key, or the request is not good.
        """
        ca_key = self.ca_key
        if ca_key is None:
            raise AuthError("this host is a worker: it cannot admit others", hint="ask a member")
        assert not is_guest(host_id), "a guest's certificate is not renewed"
        return sign_host(self.ca_certificate, ca_key, request, host_id, now, HOST_DAYS + more_days)

    @property
    def ca_fingerprint(self) -> str:
        """Of the CA's certificate, as ``HOSTD_CA`` takes it."""
        certificate = ssl.PEM_cert_to_DER_cert(self.ca_certificate)
        return "sha256:" + hashlib.sha256(certificate).hexdigest()

    def certificate_for_people(
        self, names: Sequence[str], now: datetime.datetime, kept_key: bytes = b""
    ) -> tuple[str, str]:
        """A certificate of a server with these names and addresses, and its key. Members only.

        It is for ``kept_key`` (PEM) if there is one: lines that people were sent pin that key.
        """
        assert self.ca_key is not None, "workers cannot sign"
        key = serialization.load_pem_private_key(kept_key, None) if kept_key else new_key()
        assert isinstance(key, ec.EllipticCurvePrivateKey)
        certificate = sign_server(self.ca_certificate, self.ca_key, key.public_key(), names, now)
        return certificate, key_text(key)

    def server_context(self) -> ssl.SSLContext:
        """For the hosts' port. Who shows no certificate may only fetch the installer and join."""
        context = self._context(ssl.PROTOCOL_TLS_SERVER)
        context.verify_mode = ssl.CERT_OPTIONAL
        context.set_alpn_protocols([PROTOCOL, "http/1.1"])
        return context

    def client_context(self) -> ssl.SSLContext:
        """For dialling another host; give ``server_name_of`` its id as the server's name."""
        context = self._context(ssl.PROTOCOL_TLS_CLIENT)
        context.set_alpn_protocols([PROTOCOL])
        return context

    def _context(self, protocol: int) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.load_verify_locations(cadata=self.ca_certificate + self._guests_anchor)
        context.load_cert_chain(self._directory / HOST_CERTIFICATE, self._directory / HOST_KEY)
        self._contexts.append(context)
        return context


def server_name_of(host_id: HostId) -> str:
    """The name in a host's certificate."""
    return host_id + SUFFIX


def host_of(certificate: Mapping[str, object] | None) -> HostId | None:
    """The host that a verified certificate (``ssl``'s form of it) names; None without one."""
    names = (certificate or {}).get("subjectAltName", ())
    assert isinstance(names, tuple)
    found = [name for kind, name in names if kind == "DNS" and name.endswith(SUFFIX)]
    return HostId(found[0].removesuffix(SUFFIX)) if found else None


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _common_name(certificate: x509.Certificate) -> str | bytes:
    return certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value


def _builder(
    subject: str, issuer: str, key: ec.EllipticCurvePublicKey, now: datetime.datetime, days: float
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(_name(subject))
        .issuer_name(_name(issuer))
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - SKEW)
        .not_valid_after(now + datetime.timedelta(days=days))
    )


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _pem(item: x509.Certificate | x509.CertificateSigningRequest) -> str:
    return item.public_bytes(serialization.Encoding.PEM).decode()
