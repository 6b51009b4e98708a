"""A lab with several people, for the tests of private web endpoints."""

import re
import urllib.error
import urllib.request
from contextlib import closing, contextmanager

from hostd.sdk.client import Client
from tests.browser import TIMEOUT_MS
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir

ROLES = {"ada": "user", "bo": "user", "eve": "user", "vic": "viewer", "olga": "operator"}
NAMES = "MAP *.test 127.0.0.1"
"""A rule for Chromium's resolver. It stands for the DNS of a lab."""


class EndpointLab:
    """A daemon, and a token for each of its people."""

    def __init__(self, daemon, folder):
        self.daemon, self._folder = daemon, folder
        self.api = f"http://{daemon.settings['api.listen']}"
        self.web = f"http://{daemon.settings['web.listen']}"
        self.port = daemon.settings["web.listen"].rpartition(":")[2]
        self.tokens = {}
        for name, role in ROLES.items():
            self.root("POST", "/users", {"name": name, "role": role})
            self.tokens[name] = self.new_token(name)["token"]

    def root(self, method, path, body=None):
        return self.daemon.client().request(method, f"/api/v1{path}", body)

    def new_token(self, name):
        return self.root("POST", "/tokens", {"user": name})

    def ask(self, who, method, path, body=None):
        """Ask the API as a person, or with a token."""
        with closing(Client(url=self.api, token=self.tokens.get(who, who))) as client:
            return client.request(method, f"/api/v1{path}", body)

    def run(self, who, *words):
        env = {"HOSTD_URL": self.api, "HOSTD_TOKEN": self.tokens.get(who, who)}
        return self.daemon.hostctl(*words, env=env, timeout_s=800)

    def write(self, source):
        program = self._folder / "program.py"
        program.write_text(source)
        return str(program)

    def deploy(self, who, source):
        """Deploy a program, and return the addresses that are printed."""
        done = self.run(who, "deploy", self.write(source))
        assert done.returncode == 0, done.stderr
        return re.findall(r"http://\S+", done.stdout)

    def share(self, verb, label, grantee="", *options):
        """Let ada ``share`` or ``unshare`` the app of an endpoint, by default with the lab."""
        app_id = self.root("GET", f"/endpoints/{label}")["app_id"]
        done = self.run(
            "ada", "app", verb, app_id, *(["--with", grantee] if grantee else []), *options
        )
        assert done.returncode == 0, done.stderr

    def bearer(self, who):
        return {"Authorization": f"Bearer {self.tokens[who]}"}

    def tab(self, browser, who=""):
        """Return a page of a new browser, in which somebody has signed in to the web UI."""
        context = browser.new_context()
        context.set_default_timeout(TIMEOUT_MS)
        page = context.new_page()
        if who:
            page.goto(f"{self.api}/login")
            self.sign_in(page, who)
            page.wait_for_selector("nav.places")
        return page

    def sign_in(self, page, who):
        page.get_by_label("Token").fill(self.tokens.get(who, who))
        page.get_by_role("button", name="Sign in").click()


@contextmanager
def endpoint_lab(folder, **settings):
    ports = {name: f"127.0.0.1:{free_port()}" for name in ("api.listen", "web.listen")}
    with DaemonProcess(shared_data_dir(), **ports, **settings) as daemon:
        yield EndpointLab(daemon, folder)


def fetch(url, headers=None, data=None):
    """Return the status and the text of an answer, as a program without cookies gets it."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(urllib.request.Request(url, data, headers or {}), timeout=120) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()
