"""A real etcd for tests: Debian's etcd-server, a process for each member, with or without TLS."""

from __future__ import annotations

import datetime
import ipaddress
import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import ClassVar

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from hostd.config import StoreConfig
from tests.daemon_process import READY_TIMEOUT_S, free_port
from tests.support.programs import require

ENVIRON = {
    "PATH": os.environ["PATH"],
    "ETCDCTL_API": "3",
    "ETCD_UNSUPPORTED_ARCH": "arm64",
}


class EtcdMember:
    """One process."""

    killed: ClassVar[set[EtcdMember]] = set()
    """These members were killed. A test may start them again for a fixture that outlasts it."""

    def __init__(self, data: Path, address: str, inside: Sequence[str], scheme: str) -> None:
        self.data = data
        self.inside = list(inside)
        self.url = f"{scheme}://{address}:{free_port()}"
        self.peer_url = f"http://{address}:{free_port()}"
        self.flags: list[str] = []
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Without waiting for it."""
        urls = [f"--{flag}={self.url}" for flag in ("listen-client-urls", "advertise-client-urls")]
        with self.data.with_suffix(".log").open("ab") as log:
            self.process = subprocess.Popen(
                [*self.inside, "etcd", *urls, f"--listen-peer-urls={self.peer_url}", *self.flags],
                env=ENVIRON,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait(READY_TIMEOUT_S)
            self.process = None
            self.killed.add(self)

    @contextmanager
    def stopped(self) -> Iterator[None]:
        process = self.process
        assert process is not None
        process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            process.send_signal(signal.SIGCONT)


class Etcd:
    """All members; a context manager that starts and ends them."""

    def __init__(
        self,
        folder: Path,
        *flags: str,
        places: Mapping[str, Sequence[str]] | None = None,
        tls: bool = False,
    ) -> None:
        """Prepare the members.

        Args:
            folder: for their data, logs and certificates.
            flags: more for each.
            places: the address of each member, and what runs a program there. One on the loopback.
            tls: clients need a certificate.
        """
        require("etcd")
        folder.mkdir(parents=True, exist_ok=True)
        places = places or {"127.0.0.1": ()}
        self.folder, self._tls = folder, tls
        self.members = [
            EtcdMember(folder / f"e{n}", address, inside, "https" if tls else "http")
            for n, (address, inside) in enumerate(places.items())
        ]
        if len(places) == 1:  # It needs no election, and shall not wait for one.
            flags = ("--heartbeat-interval=10", "--election-timeout=100", *flags)
        if tls:
            make_certificates(folder, list(places))
            flags += ("--client-cert-auth", f"--trusted-ca-file={folder}/ca.pem")
            flags += (f"--cert-file={folder}/server.pem", f"--key-file={folder}/server.key")
        for member in self.members:
            member.flags = [*self._place_of(member), *flags]

    def _place_of(self, member: EtcdMember) -> list[str]:
        everyone = ",".join(f"{each.data.name}={each.peer_url}" for each in self.members)
        return [
            f"--name={member.data.name}",
            f"--data-dir={member.data}",
            f"--initial-cluster={everyone}",
            f"--initial-advertise-peer-urls={member.peer_url}",
        ]

    def __enter__(self) -> Etcd:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """Start those that do not run; return when there is a majority."""
        for member in self.members:
            if member.process is None:
                member.start()
        self.ctl("member", "list")

    def kill(self) -> None:
        for member in self.members:
            member.kill()

    def settings(self, first: int = 0) -> dict[str, str]:
        """For a daemon, which asks this member first."""
        urls = [each.url for each in self.members]
        first %= len(urls)
        found = {"engine": "etcd", "endpoints": ",".join(urls[first:] + urls[:first])}
        if self._tls:
            files = {"ca_bundle": "ca.pem", "certificate": "client.pem", "key": "client.key"}
            found |= {key: str(self.folder / name) for key, name in files.items()}
        return {f"store.{key}": value for key, value in found.items()}

    def config(self, **changes: object) -> StoreConfig:
        """For a store."""
        found = {key.removeprefix("store."): value for key, value in self.settings().items()}
        return StoreConfig(**{**found, **changes})

    def ctl(self, *arguments: str) -> str:
        """What etcdctl prints; it is repeated until it succeeds."""
        flags = [f"--endpoints={','.join(each.url for each in self.members)}"]
        if self._tls:
            files = {"cacert": "ca.pem", "cert": "client.pem", "key": "client.key"}
            flags += [f"--{flag}={self.folder / name}" for flag, name in files.items()]
        deadline = time.monotonic() + READY_TIMEOUT_S
        while True:
            done = subprocess.run(
                [*self.members[0].inside, "etcdctl", *flags, *arguments],
                env=ENVIRON,
                capture_output=True,
                text=True,
                timeout=READY_TIMEOUT_S,
                check=False,
            )
            if done.returncode == 0 or "has been compacted" in done.stderr:
                return done.stdout
            assert time.monotonic() < deadline, done.stderr
            time.sleep(0.1)

    def keys(self, prefix: str) -> list[str]:
        return self.ctl("get", "--prefix", "--keys-only", prefix).split()

    def compact(self) -> None:
        """Forget all history."""
        revision = json.loads(self.ctl("get", "-w", "json", "none"))["header"]["revision"]
        self.ctl("compact", "--physical", str(revision))

    def free(self) -> None:
        """What its administrator does when it is over its quota."""
        self.compact()
        self.ctl("defrag")
        self.ctl("alarm", "disarm")

    def restore(self, snapshot: Path) -> None:
        """Go back to what ``etcdctl snapshot save`` wrote."""
        self.kill()
        for member in self.members:
            shutil.rmtree(member.data)
            self.ctl("snapshot", "restore", str(snapshot), *self._place_of(member))
        self.start()


def make_certificates(folder: Path, addresses: Sequence[str]) -> None:
    """ca.pem, and NAME.pem with NAME.key for ``server`` and ``client``; none has a common name."""
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("ca", "server", "client")}
    names = {
        name: x509.Name([x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, name)]) for name in keys
    }
    places = x509.SubjectAlternativeName(
        [x509.IPAddress(ipaddress.ip_address(a)) for a in addresses]
    )
    issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(keys["ca"].public_key())
    for name, key in keys.items():
        is_ca = name == "ca"
        usage = x509.KeyUsage(True, False, False, False, False, is_ca, False, False, False)
        certificate = (
            x509.CertificateBuilder(
                names["ca"], names[name], key.public_key(), x509.random_serial_number()
            )
            .not_valid_before(now - day)
            .not_valid_after(now + 7 * day)
            .add_extension(x509.BasicConstraints(is_ca, None), critical=True)
            .add_extension(usage, critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
            .add_extension(issuer, critical=False)
            .add_extension(places, critical=False)
            .sign(keys["ca"], hashes.SHA256())
        )
        pem = serialization.Encoding.PEM
        (folder / f"{name}.pem").write_bytes(certificate.public_bytes(pem))
        (folder / f"{name}.key").write_bytes(
            key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        )
