"""Scripts on other machines: a real SSH server in this process, which runs what it is told."""

from __future__ import annotations

import fcntl
import io
import socket
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import paramiko
import pytest

from hostd.cloud.bootstrap import bootstrap
from hostd.cloud.bootstrap.boot import BootError
from hostd.cloud.bootstrap.lab_key import lab_key_of
from hostd.cloud.bootstrap.session import Session, connect
from hostd.cloud.bootstrap.ssh import Login, run_script
from hostd.cloud.bootstrap.ssh_client import fingerprint_of
from hostd.cloud.bootstrap.user_data import Keys, new_keys
from hostd.errors import AuthError, ConnectionError, ExecutionError, InvalidError
from hostd.store import Sealer

PASSWORD = "right"
SECRET_KEY = "ab" * 32
LAB_KEY = lab_key_of(Sealer(SECRET_KEY))
ASKING_SUDO = f"""#!/bin/sh
if [ "$1" = -n ]; then echo 'sudo: a password is required'; exit 1; fi
for try in 1 2 3; do
    read -r given || break
    echo "$given" >>"$0.tries"
    if [ "$given" = {PASSWORD} ]; then shift 4; exec "$@"; fi
done
echo 'sudo: incorrect password attempt'; exit 1
"""


class Machine(paramiko.ServerInterface):
    """Lets every user in by password or by one key, and runs their commands."""

    def __init__(self) -> None:
        self.key = paramiko.ECDSAKey.generate()
        self.authorized: paramiko.PKey | None = None
        self.methods = "publickey,password"
        self.inside: list[str] = []
        """What runs a command on this machine."""
        self.commands: list[str] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._serve, daemon=True).start()

    def close(self) -> None:
        self._listener.close()

    def _serve(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            transport = paramiko.Transport(connection)
            transport.add_server_key(self.key)
            try:
                transport.start_server(server=self)
            except (paramiko.SSHException, EOFError, OSError):  # the client has hung up
                transport.close()

    def check_auth_password(self, username, password):
        is_right = password == PASSWORD and "password" in self.methods
        return paramiko.AUTH_SUCCESSFUL if is_right else paramiko.AUTH_FAILED

    def check_auth_publickey(self, username, key):
        return paramiko.AUTH_SUCCESSFUL if key == self.authorized else paramiko.AUTH_FAILED

    def get_allowed_auths(self, username):
        return self.methods

    def check_channel_request(self, kind, chanid):
        return paramiko.OPEN_SUCCEEDED

    def check_channel_exec_request(self, channel, command):
        self.commands.append(command.decode())
        threading.Thread(target=self._run, args=(channel, command), daemon=True).start()
        return True

    def _run(self, channel, command) -> None:
        script = b""
        while piece := channel.recv(65_536):
            script += piece
        done = subprocess.run(
            [*self.inside, "/bin/sh", "-c", command],
            input=script,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        channel.sendall(done.stdout)
        if done.returncode >= 0:
            channel.send_exit_status(done.returncode)
        channel.close()


@pytest.fixture
def machine(tmp_path, monkeypatch) -> Iterator[Machine]:
    """The caller has an empty home, and no agent."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    machine = Machine()
    yield machine
    machine.close()


def run(machine: Machine, script: str, known: Path, user="root", **options) -> list[str]:
    lines: list[str] = []
    login = Login.parse(f"{user}@127.0.0.1:{machine.port}", **{"password": PASSWORD, **options})
    run_script(login, script, known=known, line=lines.append)
    return lines


@pytest.fixture
def add(machine, tmp_path):
    """Runs a script on the machine, whose key is named."""
    key = fingerprint_of(machine.key)
    return lambda script, **options: run(
        machine, script, tmp_path / "known", fingerprint=key, **options
    )


def refusal(kind, action, *arguments, **options) -> str:
    with pytest.raises(kind) as raised:
        action(*arguments, **options)
    assert raised.value.hint
    return f"{raised.value}; {raised.value.hint}"


def give_sudo(machine: Machine, directory: Path, script: str | None) -> None:
    """Let the machine have a shell and this sudo, and no other program."""
    (directory / "sh").symlink_to("/bin/sh")
    machine.inside = ["env", f"PATH={directory}"]
    if script is not None:
        (directory / "sudo").write_text(script)
        (directory / "sudo").chmod(0o755)


def make_key(home: Path, passphrase: str | None = None) -> paramiko.PKey:
    (home / ".ssh").mkdir(exist_ok=True)
    key = paramiko.ECDSAKey.generate()
    key.write_private_key_file(str(home / ".ssh/id_ecdsa"), passphrase)
    return key


def test_script_runs_and_its_lines_come_back(machine: Machine, tmp_path: Path) -> None:
    known = tmp_path / "ssh" / "known_hosts"
    key = fingerprint_of(machine.key)
    script = "set -- a 'b c'\nprintf '%s\\n' \"$@\"; echo end >&2"
    assert run(machine, script, known, fingerprint=key) == ["a", "b c", "end"]
    # The key is remembered, and the script with its secrets was on no command line.
    assert run(machine, "echo again", known) == ["again"]
    assert machine.commands == ["sh -s", "sh -s"]


def test_unknown_and_wrong_machines_get_nothing(machine: Machine, tmp_path: Path) -> None:
    with pytest.raises(AuthError, match="is not known: SHA256:") as raised:
        run(machine, "echo", tmp_path / "known")
    assert fingerprint_of(machine.key) in str(raised.value.hint)
    with pytest.raises(AuthError, match="not SHA256:other"):
        run(machine, "echo", tmp_path / "known", fingerprint="SHA256:other")
    assert machine.commands == []


def test_failures_say_what_failed(machine: Machine, tmp_path: Path) -> None:
    key = fingerprint_of(machine.key)
    with pytest.raises(AuthError, match="does not let root in"):
        run(machine, "echo", tmp_path / "known", fingerprint=key, password="wrong")
    with pytest.raises(ExecutionError, match="ended with 3"):
        run(machine, "exit 3", tmp_path / "known", fingerprint=key)
    machine.close()
    with pytest.raises(InvalidError, match="names no machine"):
        Login.parse("root@")
    with pytest.raises(ConnectionError, match="cannot be used"):
        run_script(
            Login(user="root", host="127.0.0.1", port=1, password="x"),
            "",
            known=tmp_path / "known",
            line=print,
        )


def test_sudo_gets_the_password_once_for_each_command(machine, add, tmp_path) -> None:
    give_sudo(machine, tmp_path, ASKING_SUDO)
    assert add("echo installed", user="ada") == ["installed"]
    assert not any(PASSWORD in command for command in machine.commands)

    # A key opens the machine, so only sudo sees that the password is wrong. It gets no script.
    machine.authorized, machine.methods = make_key(tmp_path), "publickey"
    (tmp_path / "sudo.tries").unlink()
    said = refusal(AuthError, add, "echo a\necho b", user="ada", password="wrong")
    assert "incorrect password" in said
    assert (tmp_path / "sudo.tries").read_text() == "wrong\n"
    assert "add --password" in refusal(AuthError, add, "echo", user="ada", password=None)
    assert add("echo installed", user="ada") == ["installed"]


@pytest.mark.parametrize(
    "sudo",
    ['shift; exec "$@"', '[ "$1" != -n ] || exit 1; shift 4; exec "$@"'],
    ids=["never asks", "stops asking"],
)
def test_password_that_sudo_does_not_read_is_not_run(machine, add, tmp_path, sudo) -> None:
    give_sudo(machine, tmp_path, f"#!/bin/sh\n{sudo}")
    assert add("echo installed", user="ada") == ["installed"]


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        (None, "install sudo"),
        ("ada is not in the sudoers file.", "name a user whom sudo lets"),
        ("sudo: sorry, you must have a tty to run sudo", "requiretty"),
        ("WARNING: Your password has expired.", "change the expired password"),
    ],
)
def test_refusals_of_sudo_say_what_to_do(machine, add, tmp_path, words, advice) -> None:
    give_sudo(machine, tmp_path, words and f"#!/bin/sh\necho '{words}'; exit 1")
    said = refusal(AuthError, add, "echo", user="ada")
    assert advice in said
    assert (words or "not found") in said


@pytest.mark.root
@pytest.mark.long
def test_real_sudo_takes_the_password(machine, add, tmp_path) -> None:
    for name in ("upper", "work"):
        (tmp_path / name).mkdir()
    layers = f"lowerdir=/etc,upperdir={tmp_path}/upper,workdir={tmp_path}/work"
    mounts = f"mount -t overlay -o {layers} overlay /etc; mount -t tmpfs none /run"
    private = ["unshare", "--mount", "--net", "sh", "-ec", f'{mounts}; exec "$@"', "sh"]
    accounts = f"""useradd -lM ada; useradd -lM bob; printf '%s:{PASSWORD}\\n' ada bob | chpasswd
        echo 'ada ALL=(ALL) ALL' >/etc/sudoers; echo "127.0.0.1 $(uname -n)" >>/etc/hosts"""
    subprocess.run([*private, "sh", "-ec", accounts], check=True, timeout=60)

    def log_in_as(user: str) -> None:
        machine.inside = [
            *private,
            "setpriv",
            f"--reuid={user}",
            f"--regid={user}",
            "--init-groups",
        ]

    log_in_as("ada")
    assert add("id -u; id -u", user="ada") == ["0", "0"]
    machine.authorized = make_key(tmp_path)
    assert "add --password" in refusal(AuthError, add, "id", user="ada", password=None)
    assert "1 incorrect password" in refusal(AuthError, add, "id", user="ada", password="wrong")
    log_in_as("bob")
    assert "not in the sudoers file" in refusal(AuthError, add, "id", user="bob")


def test_refused_logins_say_what_to_do(machine, add, tmp_path) -> None:
    said = refusal(AuthError, add, "echo", password=None, lab_key=LAB_KEY)
    assert "--password" in said
    assert said.endswith(LAB_KEY.public)
    machine.authorized = make_key(tmp_path, "a passphrase")
    assert "passphrase cannot be used" in refusal(AuthError, add, "echo", password=None)
    assert "PermitRootLogin" in refusal(AuthError, add, "echo", password="wrong")
    machine.methods = "password"
    assert "PubkeyAuthentication" in refusal(AuthError, add, "echo", password=None)
    machine.key = paramiko.ECDSAKey.generate()
    assert f"-f {tmp_path}/known" in refusal(AuthError, add, "echo")


@pytest.mark.parametrize("password", [None, PASSWORD])
def test_the_key_that_a_refusal_shows_opens_a_machine_that_takes_only_keys(machine, add, password):
    machine.methods = "publickey"
    said = refusal(AuthError, add, "echo", password=password, lab_key=LAB_KEY, is_guest=True)
    assert "takes no passwords" in said
    assert "--password" not in said
    pasted = said.rpartition(": ")[2]
    machine.authorized = paramiko.hostkeys.HostKeyEntry.from_line(f"machine {pasted}").key
    of_next_leader = lab_key_of(Sealer(SECRET_KEY))
    assert add("echo installed", password=password, lab_key=of_next_leader) == ["installed"]


def test_the_keys_of_root_are_offered_after_that_of_the_lab(machine, add, tmp_path) -> None:
    machine.authorized = make_key(tmp_path)
    assert add("echo installed", password=None, lab_key=LAB_KEY) == ["installed"]


def test_another_lab_has_another_key() -> None:
    assert lab_key_of(Sealer("cd" * 32)).public != LAB_KEY.public


def test_a_guest_whose_sudo_refuses_is_not_told_to_use_a_token(machine, add, tmp_path) -> None:
    give_sudo(machine, tmp_path, None)
    assert "host token" in refusal(AuthError, add, "echo", user="ada")
    assert "host token" not in refusal(AuthError, add, "echo", user="ada", is_guest=True)


def test_error_and_hint_of_the_installer_reach_the_caller(add) -> None:
    script = "echo 'error: tar is not here'; echo 'hint: dnf install tar'; exit 3"
    said = refusal(ExecutionError, add, script)
    assert said.endswith("ended with 3: tar is not here; on 127.0.0.1: dnf install tar")
    assert "ended before the command did" in refusal(ConnectionError, add, "kill 0")


def test_a_wrong_host_key_is_refused_for_a_known_machine_too(machine, add, tmp_path):
    add("true")
    wrong = {"fingerprint": "SHA256:" + "A" * 43}
    said = refusal(AuthError, run, machine, "true", tmp_path / "known", **wrong)
    assert f"is known by the key {fingerprint_of(machine.key)}" in said


def test_machines_that_speak_no_ssh_are_explained(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))

    def said(target: str) -> str:
        options = {"known": tmp_path / "known", "line": print}
        return refusal(ConnectionError, run_script, Login.parse(target), "", **options)

    assert "give the address" in said("gpu..lab")  # No resolver is asked for such a name.
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        port = server.getsockname()[1]
        assert "is sshd running" in said(f"127.0.0.1:{port}")
        server.listen()
        threading.Thread(target=lambda: server.accept()[0].close(), daemon=True).start()
        assert f"try ssh -p {port}" in said(f"127.0.0.1:{port}")


@pytest.mark.parametrize(
    ("target", "place"),
    [
        ("a@gpu2", ("gpu2", 22)),
        ("a@fd00::2", ("fd00::2", 22)),
        ("a@[fd00::2]", ("fd00::2", 22)),
        ("a@[fd00::2]:2222", ("fd00::2", 2222)),
        ("a@gpu2:70000", None),
        ("ssh://gpu2", None),
    ],
)
def test_targets_are_read(target, place) -> None:
    if place is None:
        assert "USER@MACHINE:PORT" in refusal(InvalidError, Login.parse, target)
    else:
        assert (Login.parse(target).host, Login.parse(target).port) == place


async def test_an_instance_is_trusted_by_the_keys_of_its_launch_alone(machine, tmp_path) -> None:
    keys = Keys.parse(new_keys())
    with pytest.raises(BootError, match="not that of this launch"):
        async with connect("127.0.0.1", machine.port, keys):
            pass
    machine.key = paramiko.Ed25519Key(file_obj=io.StringIO(keys.host))
    machine.authorized = make_key(tmp_path)
    with pytest.raises(ConnectionError, match="no login"):
        async with connect("127.0.0.1", machine.port, keys):
            pass
    assert not machine.commands
    machine.authorized = paramiko.Ed25519Key(file_obj=io.StringIO(keys.client))
    async with connect("127.0.0.1", machine.port, keys) as session:
        assert await session.run("the copy", "cat", [b"one ", b"two\n"]) == "one two\n"
        with pytest.raises(BootError, match="the step failed: no disk") as raised:
            await session.run("the step", "echo error: no disk; echo hint: add one; exit 3")
        assert raised.value.hint == "add one"
        with pytest.raises(ConnectionError, match="the connection was lost"):
            await session.run("the step", "kill -9 $$")
    assert not list(tmp_path.rglob("known*"))


def run_here(command, _stdin, output, **_options):
    """Stand in for ``Client.run``. The output arrives while the command runs, byte by byte."""
    with subprocess.Popen(["sh", "-c", command], stdout=subprocess.PIPE, bufsize=0) as shell:
        while piece := shell.stdout.read(1):
            output(piece)
    return shell.returncode


@pytest.fixture
def earlier_step(tmp_path):
    """The open lock of a step that an interrupted command has left running."""
    with (tmp_path / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield lock


async def test_a_step_says_that_it_waits_for_an_earlier_one_and_then_runs(earlier_step) -> None:
    said = []

    def end_earlier_step(text):
        said.append(text)
        earlier_step.close()

    session = Session(SimpleNamespace(run=run_here), say=end_earlier_step)
    script = bootstrap.IN_TURN.replace(bootstrap.LOCK_FILE, earlier_step.name) + "echo done"
    assert (await session.run("a step", script)).endswith("done\n")
    (line,) = said
    assert line.startswith("waiting: an earlier attempt")
    assert await session.run("a step", script) == "done\n"


async def test_the_wait_for_an_earlier_step_ends(earlier_step) -> None:
    script = bootstrap.IN_TURN.replace(bootstrap.LOCK_FILE, earlier_step.name)
    script = script.replace(f"-w {bootstrap.TURN_WAIT_S}", "-w 0.01")
    with pytest.raises(BootError, match="an earlier attempt .* has not ended") as raised:
        await Session(SimpleNamespace(run=run_here)).run("a step", script)
    assert earlier_step.name in raised.value.hint
