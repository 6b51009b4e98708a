"""Two hosts that clients ask for streams of tokens. The stand-in engine runs on the first."""

import asyncio
import json
import shutil
import ssl
import tempfile
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import psutil

from hostd.carrier.client import PROGRAM
from tests.cluster.guests import stop_together
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import give_base_image, wait_for
from tests.daemon_process import CACHE, DaemonProcess, free_port
from tests.fakes import token_engine
from tests.model_lab import serve
from tests.unix_accounts import Person, person

MODEL = "lab/tokens"
ROUTE = "/v1/chat/completions"


@dataclass
class TokenLab:
    near: DaemonProcess
    far: DaemonProcess
    ada: Person
    context: ssl.SSLContext | None

    def new_key(self):
        return self.ada.run("model", "key").stdout.strip()


def question(tokens, prompt="hi"):
    messages = [{"role": "user", "content": prompt}]
    return json.dumps({"model": MODEL, "messages": messages, "stream": True, "max_tokens": tokens})


def web_port(host):
    return int(host.settings["web.listen"].rpartition(":")[2])


def children_with(host, text):
    """Return the daemon's descendants that have this text in their command line."""
    found = []
    for each in psutil.Process(host.process.pid).children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if text in " ".join(each.cmdline()):
                found.append(each)
    return found


def carriers_of(host):
    return children_with(host, PROGRAM)


@contextmanager
def token_lab(*, with_tls):
    def daemon(data_dir):
        peer = f"127.0.0.1:{free_port()}"
        # hostd takes 127.1 for a name, and so speaks TLS on the loopback.
        web = f"{'127.1' if with_tls else '127.0.0.1'}:{free_port()}"
        listen = {"web.listen": web, "api.listen": f"127.0.0.1:{free_port()}", "peer.listen": peer}
        return DaemonProcess(data_dir, **listen, **{"peer.advertise": peer})

    with ExitStack() as stack:
        directory = Path(tempfile.mkdtemp(prefix="tokens-", dir=CACHE))
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        near, far = daemon(directory / "near"), daemon(directory / "far")
        for each in (near, far):
            each.data_dir.mkdir()
        asyncio.run(give_base_image(near.data_dir))
        stack.callback(stop_together, [near, far])
        near.start()
        far.start()
        token = near.client().request("POST", "/api/v1/host-tokens", {})["token"]
        order = {"address": near.settings["peer.listen"], "token": token}
        far_id = far.client().request("POST", "/api/v1/join", order)["id"]
        wait_for("its restart", lambda: host_id_of(far) == far_id)
        near.hostctl("host", "cordon", far_id).check_returncode()
        ada = stack.enter_context(person(near, "ada"))
        ada.run("volume", "create", "engines").check_returncode()
        ada.run("volume", "put", "engines", token_engine.__file__, "e.py").check_returncode()
        command = "--engine", "command", "--cpu", 0.5, "--", 'exec python "$MODEL_PATH"'
        serve(ada, "volume:engines/e.py", "--name", MODEL, *command)
        context = None
        if with_tls:
            context = ssl.create_default_context(cafile=near.data_dir / "pki/ca.crt")
        yield TokenLab(near, far, ada, context)
