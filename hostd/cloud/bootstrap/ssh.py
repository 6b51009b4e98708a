"""Runs the installer as root on another machine, for ``hostctl host add``.

The machine proves itself by its host key, as with ssh(1): one from known_hosts, or the fingerprint
that the caller names, which is then remembered. An unknown key ends the connection before anything
is sent. The script and sudo's password travel as standard input, so they are on no command line.
"""

from __future__ import annotations

import contextlib
import getpass
import hmac
import io
import socket
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import paramiko

from hostd.cloud.bootstrap.lab_key import LabKey
from hostd.cloud.bootstrap.ssh_client import FAILURES, PORT, Client, fingerprint_of, marked
from hostd.errors import AuthError, ConnectionError, Error, ExecutionError, InvalidError

SILENCE_S = 600.0
"""Between two pieces of output: installing packages may be silent for minutes."""
SUDO_ANSWER_S = 60.0
"""sudo may have to ask the site's directory, and it pauses after a wrong password."""
LAST_LINES = 20
"""So many lines of a script's output are searched for its error."""

_SUDO = "sudo -n "
_SCRIPT_MARK = "hostd-script-follows"
_SUDO_WITH_PASSWORD = (
    "sudo -S -k -p '' sh -c"
    f' \'while read -r line; do if [ "$line" = {_SCRIPT_MARK} ]; then exec "$@"; fi; done\' sh '
)
"""It skips its input up to the mark, so a password that sudo has not read is never executed."""
_NOT_FOUND = 127


@dataclass(frozen=True, slots=True, kw_only=True)
class Login:
    """How to get into a machine."""

    user: str
    host: str
    port: int = PORT
    password: str | None = None
    """Used for sudo, and for the login when no key is accepted."""
    fingerprint: str | None = None
    """``SHA256:…`` of the machine's key, when it is not in known_hosts."""
    lab_key: LabKey | None = None
    """This is offered before the keys of this host's root."""
    is_guest: bool = False
    """A guest cannot join with a token, so no refusal may advise that."""

    @classmethod
    def parse(
        cls,
        target: str,
        *,
        password: str | None = None,
        fingerprint: str | None = None,
        lab_key: LabKey | None = None,
        is_guest: bool = False,
    ) -> Login:
        """Read ``user@machine``, ``machine``, ``user@machine:port`` or ``user@[IPv6]:port``.

        Raises:
            InvalidError: it names no machine.
        """
        user, _, place = target.rpartition("@")
        host, colon, port = place.rpartition(":")
        if not colon or (":" in host and not host.endswith("]")):
            host, port = place, str(PORT)
        host = host.removeprefix("[").removesuffix("]")
        is_port = port.isdecimal() and len(port) <= 5 and 0 < int(port) < 2**16
        if not host or host.startswith("-") or not is_port:
            raise InvalidError(
                f"{target!r} names no machine, expected user@machine",
                hint="write USER@MACHINE, or USER@MACHINE:PORT",
            )
        return cls(
            user=user or getpass.getuser(),
            host=host,
            port=int(port),
            password=password,
            fingerprint=fingerprint,
            lab_key=lab_key,
            is_guest=is_guest,
        )


def _check_key(login: Login, key: paramiko.PKey) -> None:
    """Accept the key that the caller named, and no other."""
    found = fingerprint_of(key)
    if login.fingerprint is None:
        raise AuthError(
            f"the key of {login.host} is not known: {found}",
            hint=f"if that is right: add --host-key {found}",
        )
    if not hmac.compare_digest(found, login.fingerprint):
        raise AuthError(
            f"the key of {login.host} is {found}, not {login.fingerprint}",
            hint="a machine has several keys; on it, ssh-keygen -lf FILE shows the fingerprint"
            " of each /etc/ssh/ssh_host_*_key.pub. If none matches, somebody may stand between",
        )


def run_script(login: Login, script: str, *, known: Path, line: Callable[[str], None]) -> None:
    """Run a shell script as root and pass on what it prints. Blocks.

    Args:
        login: the machine, and how to get in.
        script: for sh(1).
        known: file with keys of machines that were accepted before.
        line: gets each line of output.

    Raises:
        AuthError: the machine's key is unknown or wrong, or the login or sudo is refused.
        ConnectionError: it cannot be reached, or was lost.
        ExecutionError: the script failed; field ``exit_code``.
    """
    last = deque[str](maxlen=LAST_LINES)

    def pass_on(text: str) -> None:
        last.append(text)
        line(text)

    with contextlib.closing(client_for(login, known)) as client:
        sudo, preamble = log_in_for_root(client, login, known)
        try:
            status = _run(client, f"{sudo}sh -s", preamble + script, pass_on, SILENCE_S)
        except Error:
            raise
        except (*FAILURES, UnicodeError) as error:
            raise _unusable(login, error) from error
    if status != 0:
        raise _script_failure(login, status, last)


def client_for(login: Login, known: Path) -> Client:
    """Return a client that accepts a known machine, or the one whose key the login names."""
    return Client(partial(_check_key, login), known=known)


def log_in_for_root(client: Client, login: Login, known: Path) -> tuple[str, str]:
    """Log in. Return what must precede a command, and its input, so that root runs it. Blocks.

    Raises:
        AuthError: the machine's key is unknown or wrong, or the login or sudo is refused.
        ConnectionError: it cannot be reached, or was lost.
    """
    try:
        _log_in(client, login, known)
        return _way_to_root(client, login)
    except Error:
        raise
    except (*FAILURES, UnicodeError) as error:
        raise _unusable(login, error) from error


def _log_in(client: Client, login: Login, known: Path) -> None:
    address = login.host, login.port
    name = login.host if login.port == PORT else f"'[{login.host}]:{login.port}'"
    forget = (
        f"if the machine is new, remove its old key as root on {socket.gethostname()}:"
        f" ssh-keygen -R {name}, and the same with -f {known}"
    )
    # paramiko asks ``_check_key`` only about machines that it does not know.
    accepted = client.known_fingerprints(address)
    if login.fingerprint is not None and accepted and login.fingerprint not in accepted:
        raise AuthError(
            f"{login.host} is known by the key {accepted[0]}, not {login.fingerprint}",
            hint=f"check --host-key; {forget}",
        )
    key = None
    if login.lab_key is not None:
        key = paramiko.Ed25519Key(file_obj=io.StringIO(login.lab_key.private))
    try:
        client.log_in(login.user, address, password=login.password, key=key, with_own_keys=True)
    except paramiko.BadHostKeyException as error:
        raise AuthError(
            f"the key of {login.host} has changed to {fingerprint_of(error.key)}",
            hint=f"somebody may stand between; {forget}",
        ) from error
    except paramiko.AuthenticationException as error:
        raise _login_refusal(login, client.login_methods(login.user)) from error


def _login_refusal(login: Login, methods: Collection[str]) -> AuthError:
    """Explain a refused login. Advise only what the machine's methods of login allow."""
    text = f"{login.host} does not let {login.user} in"
    give_key = f"add the lab's key to ~{login.user}/.ssh/authorized_keys there"
    if methods and "publickey" not in methods:
        give_key = f"set PubkeyAuthentication yes for its sshd, and {give_key}"
    if login.is_guest:
        give_key += ", or give it to the provider when you rent the machine"
    if login.lab_key is not None:
        give_key += f": {login.lab_key.public}"
    check = f"check the user's name, and {give_key}"
    if not {"password", "keyboard-interactive"}.intersection(methods):
        note = ", and it takes no passwords" if methods else ""
        return AuthError(f"{text}: it accepts no key of the lab{note}", hint=check)
    if login.password is None:
        keys = f"no key of the lab or of root on {socket.gethostname()}"
        return AuthError(
            f"{text}: it accepts {keys} (a key with a passphrase cannot be used)",
            hint=f"add --password if {login.user} has one; or {give_key}",
        )
    hint = f"check the user and the password; or {give_key}"
    if login.user == "root":
        hint = (
            "sshd usually refuses root's password (PermitRootLogin), so name a user who has sudo;"
            f" or {give_key}"
        )
    return AuthError(f"{text} with that password", hint=hint)


def _unusable(login: Login, error: Exception) -> ConnectionError:
    """Explain why no SSH connection came about, or why it ended."""
    leader = socket.gethostname()
    if isinstance(error, socket.gaierror | UnicodeError):
        hint = f"{leader} must resolve that name, and reads no ~/.ssh/config: give the address"
    elif isinstance(error, TimeoutError | paramiko.ssh_exception.NoValidConnectionsError):
        hint = f"is sshd running there, and may {leader} reach it? USER@MACHINE:PORT names a port"
    else:
        hint = f"try ssh -p {login.port} {login.user}@{login.host} as root on {leader}"
    why = str(error) or "the connection was closed"
    return ConnectionError(f"{login.host}:{login.port} cannot be used: {why}", hint=hint)


def _way_to_root(client: Client, login: Login) -> tuple[str, str]:
    """Return the words that run a command as root, and the input that must precede its own.

    Each way is tried without a script first. After a wrong password, sudo would take the script's
    lines for further attempts, which can lock the account.
    """
    if login.user == "root":
        return "", ""
    said: list[str] = []
    status = _run(client, f"{_SUDO}sh -s", "", said.append, SUDO_ANSWER_S)
    if status == 0:
        return _SUDO, ""
    if login.password is not None and status != _NOT_FOUND:
        said.clear()
        password = f"{login.password}\n"
        status = _run(client, f"{_SUDO_WITH_PASSWORD}sh -s", password, said.append, SUDO_ANSWER_S)
        if status == 0:
            return _SUDO_WITH_PASSWORD, f"{password}{_SCRIPT_MARK}\n"
    raise _sudo_refusal(login, status, said)


def _sudo_refusal(login: Login, status: int, said: list[str]) -> AuthError:
    words = " ".join(" ".join(said[-3:]).split())[:300] or f"it ended with {status}"
    by_hand = "or run the line of hostctl host token on the machine as root"
    if login.is_guest:
        by_hand = "or add the line of hostctl host key to ~root/.ssh/authorized_keys, and name root"
    if status == _NOT_FOUND:
        hint = f"install sudo there, {by_hand}"
    elif "expired" in words:
        hint = f"log in there and change the expired password of {login.user}, so that sudo works"
    elif "must have a tty" in words:
        hint = f"turn sudo's requiretty off for {login.user}, {by_hand}"
    elif login.password is None:
        hint = f"add --password if sudo asks {login.user} for one, name another user, {by_hand}"
    else:
        hint = f"name a user whom sudo lets run any command with their own password, {by_hand}"
    return AuthError(f"sudo on {login.host} refuses {login.user}: {words}", hint=hint)


def _script_failure(login: Login, status: int, last: Collection[str]) -> ExecutionError:
    """Make an error of the script's last ``error:`` and ``hint:`` lines."""
    errors, hints = marked(last, "error"), marked(last, "hint")
    why = "; ".join(errors or list(last)[-1:])
    hint = f"on {login.host}: {hints[-1]}" if hints else None
    return ExecutionError(
        f"the installer on {login.host} ended with {status}{why and f': {why:.500}'}",
        hint=hint or "remove the cause there, then run this command again",
        exit_code=status,
    )


def _run(
    client: Client, command: str, text: str, line: Callable[[str], None], silence_s: float
) -> int:
    """Run a command with a text as its input, pass on its lines, and return its exit status."""
    rest = b""

    def split(piece: bytes) -> None:
        nonlocal rest
        *whole, rest = (rest + piece).split(b"\n")
        for each in whole:
            line(each.decode(errors="replace"))

    try:
        return client.run(command, [text.encode()], split, silence_s=silence_s)
    except TimeoutError as error:
        raise ConnectionError(
            f"the machine was silent for {silence_s:.0f} s",
            hint="log in there, and see with ps axf what sudo or the installer waits for",
        ) from error
    finally:
        if rest:
            line(rest.decode(errors="replace"))
