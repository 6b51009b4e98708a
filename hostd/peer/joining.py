"""How a machine becomes a host of a cluster.

    joining machine                                    any host of the cluster
      TLS to the hosts' port, trusts nothing yet
      GET /ca.crt                       ──────────▶    CA certificate
      the CA's key hash is the token's, and the CA
      signed the key of this very TLS session
      POST /join {token, signing request} ────────▶    the leader signs; one command checks the
                                                       token, counts its use, records the host
      writes join.json              ◀──────────────    certificate, cluster, who else is there

The daemon applies ``join.json`` when it starts next, before it opens its state: what the machine
had as a cluster of one is put aside. Its private key never leaves it.
"""

from __future__ import annotations

import http.client
import json
import os
import shutil
import socket
import ssl
from pathlib import Path

import msgspec

from hostd import __version__
from hostd.errors import (
    ConflictError,
    ConnectionError,
    Error,
    InternalError,
    VersionMismatchError,
    from_problem,
)
from hostd.ids import HostId
from hostd.peer.token import JoinToken
from hostd.peer.trust import (
    CA_CERTIFICATE,
    CA_KEY,
    HOST_CERTIFICATE,
    HOST_KEY,
    Trust,
    key_text,
    new_key,
    signing_request,
    verify_pinned,
    write_secret,
)
from hostd.store.location import state_path

PORT = 7901
TIMEOUT_S = 20.0
REPLY_BYTES_MAX = 4 * 2**20
PENDING = "join.json"
PKI = "pki"
CLOUD_CREDENTIALS = "cloud-credentials"
SHARED_BY_ALL = ("api-token", "container-key", "secret-key")
"""Files in the data directory that every host of a cluster has."""
LEAVING = "leaving"
"""An empty file: this host has handed over what it had, and belongs to no cluster any more."""
HOSTS = "hosts.json"
"""Where the others were when this host joined: its own state does not know them yet."""


class JoinRequest(msgspec.Struct, frozen=True, kw_only=True):
    """What a machine says that wants to join."""

    token_id: str
    secret: str
    signing_request: str
    name: str
    address: str
    """Where the other hosts can dial it."""
    engine: str = "embedded"
    """Its ``store.engine``."""
    version: str = ""
    """The version of its hostd."""


class JoinReply(msgspec.Struct, frozen=True, kw_only=True):
    """What it must know from now on."""

    cluster_id: str
    host_id: HostId
    role: str
    certificate: str
    hosts: dict[HostId, str]
    """Where the others are."""
    files: dict[str, str] = {}
    """Secrets that all hosts of this role share, by their path in the data directory."""
    name: str = ""
    """Its name in the cluster: its host name, with a number if another host has that."""


class Pending(msgspec.Struct, frozen=True, kw_only=True):
    """Content of ``join.json``."""

    reply: JoinReply
    ca_certificate: str
    key: str


def parse_address(text: str) -> tuple[str, int]:
    """``host``, ``host:port`` or ``[v6]:port``; the port is 7901 by default."""
    name, colon, port = text.rpartition(":")
    is_port = port.isdecimal() and len(port) <= 5
    if not colon or not is_port or (":" in name and not name.endswith("]")):
        return text.strip("[]"), PORT
    return name.strip("[]"), int(port)


def advertised_address(listen: str, host: str) -> str:
    """``host:port`` for others: the host's own port unless one is named."""
    name, colon, port = host.rpartition(":")
    if colon and port.isdigit() and (":" not in name or name.endswith("]")):
        return host
    port = listen.rpartition(":")[2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def own_address(toward: str) -> str:
    """The address that this machine uses for traffic to another one; sends nothing."""
    # TEST-NET-1 gives the address of the default route.
    return source_address(parse_address(toward or "192.0.2.1")[0]) or socket.gethostname()


def source_address(name: str) -> str:
    """This machine's address on the route to a host; empty when there is no route."""
    family = socket.AF_INET6 if ":" in name else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((name, PORT))
            return str(probe.getsockname()[0])
        except OSError:
            return ""


def require_engine(own: str, clusters: str) -> None:
    """Refuse, by ConflictError, a machine whose ``store.engine`` is not the cluster's."""
    if own != clusters:
        raise ConflictError(
            f"the cluster has store.engine {clusters}, the machine that joins has {own}",
            hint="give it the cluster's [store] settings in /etc/hostd/hostd.toml, restart hostd,"
            " and join again",
        )


def require_release(version: str) -> None:
    """Refuse, by VersionMismatchError, a machine that does not run the lab's release."""
    if version != __version__:
        raise VersionMismatchError(
            f"the cluster runs hostd {__version__}, and the machine that joins has"
            f" {version or 'another release':.40}",
            hint="the command that hostctl host token prints installs the cluster's release",
        )


def request_join(
    address: str, token: JoinToken, *, listen: str, advertise: str = "", engine: str = "embedded"
) -> Pending:
    """Ask a cluster for admission. Blocks.

    Args:
        address: of any host of the cluster.
        listen: where this machine will listen for hosts.
        advertise: its address for them; empty: the one that it reaches the cluster from.
        engine: its ``store.engine``.

    Raises:
        AuthError: the cluster refused, or is not the one that made the token.
        ConflictError: it has the other engine.
        ConnectionError: nobody answers at the address.
    """
    name, there = parse_address(address)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # Nothing is known about the cluster yet: ``verify_pinned`` below takes the place of this check.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    connection = http.client.HTTPSConnection(name, there, timeout=TIMEOUT_S, context=context)
    try:
        connection.connect()
        sock = connection.sock
        assert isinstance(sock, ssl.SSLSocket)
        leaf = sock.getpeercert(binary_form=True)
        connection.request("GET", "/ca.crt")
        ca_certificate = _content(connection).decode("ascii", "replace")
        verify_pinned(leaf or b"", ca_certificate, token.ca_pin)
        if connection.sock is not sock:
            raise ConnectionError("the connection ended after its server was checked")
        key = new_key()
        request = JoinRequest(
            token_id=token.id,
            secret=token.secret,
            signing_request=signing_request(key),
            name=socket.gethostname(),
            address=advertised_address(listen, advertise or sock.getsockname()[0]),
            engine=engine,
            version=__version__,
        )
        connection.request("POST", "/join", msgspec.json.encode(request))
        reply = msgspec.json.decode(_content(connection), type=JoinReply)
    except Error:
        raise
    except (OSError, http.client.HTTPException) as error:
        raise ConnectionError(
            f"no host answers at {name}:{there}: {error}",
            hint="is it the hosts' port (7901), and open in the firewall?",
        ) from error
    finally:
        connection.close()
    return Pending(reply=reply, ca_certificate=ca_certificate, key=key_text(key))


def _content(connection: http.client.HTTPSConnection) -> bytes:
    response = connection.getresponse()
    content = response.read(REPLY_BYTES_MAX)
    if response.status == http.client.OK:
        return content
    try:
        raise from_problem(json.loads(content))
    except ValueError:
        raise InternalError(f"the host answered with HTTP status {response.status}") from None


def save_pending(data_dir: Path, pending: Pending) -> None:
    """Keep what the cluster answered until the daemon starts."""
    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_secret(data_dir / PENDING, msgspec.json.encode(pending).decode())


def apply_pending(data_dir: Path) -> Pending | None:
    """Become the host that the cluster admitted; None when nothing is pending.

    Called with the data directory locked and the state closed. May be repeated after a crash.
    """
    path = data_dir / PENDING
    if not path.exists():
        return None
    pending = msgspec.json.decode(path.read_bytes(), type=Pending)
    _put_state_aside(data_dir, "before-join")
    files = dict(pending.reply.files)
    for name, text in files.items():
        if name != f"{PKI}/{CA_KEY}":
            write_secret(data_dir / name, text)
    write_secret(data_dir / "host-id", pending.reply.host_id + "\n")
    write_secret(data_dir / HOSTS, msgspec.json.encode(pending.reply.hosts).decode())
    pki = {
        CA_CERTIFICATE: pending.ca_certificate,
        HOST_KEY: pending.key,
        HOST_CERTIFICATE: pending.reply.certificate,
    }
    if (ca_key := files.get(f"{PKI}/{CA_KEY}")) is not None:
        pki[CA_KEY] = ca_key
    (data_dir / PKI / CA_KEY).unlink(missing_ok=True)
    Trust.store(data_dir / PKI, pki)
    path.unlink()
    return pending


def mark_leaving(data_dir: Path) -> None:
    """Let the next start of the daemon begin a cluster of one."""
    write_secret(data_dir / LEAVING, "")


def apply_leaving(data_dir: Path) -> bool:
    """Become a cluster of one again; False when this host has not left.

    Called as ``apply_pending`` is. What only hosts of the cluster may know is deleted; the old
    state stays beside the new one, without the key to its secrets.
    """
    mark = data_dir / LEAVING
    if not mark.exists():
        return False
    _put_state_aside(data_dir, "before-leave")
    for name in (*SHARED_BY_ALL, HOSTS, "host-id"):
        (data_dir / name).unlink(missing_ok=True)
    for name in (PKI, CLOUD_CREDENTIALS):
        shutil.rmtree(data_dir / name, ignore_errors=True)
    mark.unlink()
    return True


def _put_state_aside(data_dir: Path, why: str) -> None:
    directory = state_path(data_dir).parent
    for older in directory.glob(f"state.db.{why}*"):
        older.unlink()  # SQLite would take an older WAL for that of the newer file.
    (directory / "state.db.ballast").unlink(missing_ok=True)
    for old in directory.glob("state.db*"):
        if not old.name.startswith("state.db.before"):
            os.replace(old, directory / old.name.replace("state.db", f"state.db.{why}", 1))
