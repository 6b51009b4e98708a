"""Joining in a real browser, on a host whose certificate that browser does not trust."""

import json
import os
import re
import subprocess
import sys
from contextlib import contextmanager

import pytest
from playwright.sync_api import Error as BrowserError
from playwright.sync_api import expect

from tests.browser import TIMEOUT_MS, Tab, act, open_browser, violations
from tests.daemon_process import DaemonProcess
from tests.oidc_provider import CLIENT_ID, SECRET, installed, provider

pytestmark = pytest.mark.takes_turns

LOOKS = [(1280, "light"), (390, "dark")]
ORIGIN = "https://127.0.0.1:7900"


@pytest.fixture(scope="module")
def _package():
    installed()


@pytest.fixture(scope="module")
def lab(tmp_path_factory, _package, _own_network):
    settings = {"api.listen": "0.0.0.0:7900", "peer.advertise": "127.0.0.1"}
    with DaemonProcess(tmp_path_factory.mktemp("data"), **settings) as made:
        yield made


@pytest.fixture(scope="module")
def chromium(lab):
    with open_browser() as made:
        yield made


@contextmanager
def new_page(chromium, *, accepts_warning=True, **options):
    with chromium.new_context(ignore_https_errors=accepts_warning, **options) as context:
        context.set_default_timeout(TIMEOUT_MS)
        page, errors = context.new_page(), []
        page.on("pageerror", lambda error: errors.append(str(error)))
        yield page
        assert errors == []


def invite(lab, name):
    return json.loads(lab.hostctl("user", "invite", name, "--json").stdout)["items"][0]


def test_lines_for_a_terminal_come_with_the_command_for_windows(lab):
    windows = invite(lab, "wim")["windows_command"].rpartition(" ")[0]
    assert windows in lab.hostctl("user", "invite", "wim", "--laptop").stderr


@pytest.mark.parametrize("is_pasted", [False, True])
def test_a_link_is_enough_for_hostctl_on_the_labs_own_certificate(lab, tmp_path, is_pasted):
    link = invite(lab, "ida")["url"]
    forged = re.sub(r"[0-9a-f]{64}", "0" * 64, link)

    def hostctl(*words, stdin=""):
        environ = {"HOME": str(tmp_path), "PATH": os.environ["PATH"]}
        command = [sys.executable, "-m", "hostd.cli", *words]
        return subprocess.run(
            command,
            input=stdin,
            env=environ,
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )

    def login(given):
        return hostctl("login", ORIGIN, stdin=given) if is_pasted else hostctl("login", given)

    assert "its CA has the fingerprint" in login(forged).stderr
    assert "logged in as ida" in login(link).stderr
    assert "ida" in hostctl("whoami").stdout


def test_an_invitation_signs_the_browser_in_once_and_shows_the_line(lab, chromium):
    link = invite(lab, "ada")["url"]
    with new_page(chromium) as scanner:  # Opening the link does not use it up.
        scanner.goto(link)
        expect(scanner.get_by_role("button", name="Accept the invitation")).to_be_visible()
        assert violations(scanner, "invitation", LOOKS) == {}
    with new_page(chromium) as page:
        page.goto(link)
        page.get_by_role("button", name="Accept the invitation").click()
        expect(page.get_by_role("heading", name="Welcome, ada")).to_be_visible()
        expect(page.locator("pre")).to_contain_text(f"{ORIGIN}/client.sh | sh -s -- hostd_")
        assert (page.url, violations(page, "welcome", LOOKS)) == (f"{ORIGIN}/join", {})
        page.goto(ORIGIN)
        expect(page.locator("button.person")).to_contain_text("ada")
    with new_page(chromium) as page:
        page.goto(link)
        page.get_by_role("button", name="Accept the invitation").click()
        expect(page.get_by_role("alert")).to_contain_text("was used already")


def test_a_visitor_with_windows_gets_its_line_and_can_ask_for_the_other(lab, chromium):
    with new_page(chromium, user_agent="Mozilla/5.0 (Windows NT 10.0; Win64; x64)") as page:
        page.goto(invite(lab, "zoe")["url"])
        page.get_by_role("button", name="Accept the invitation").click()
        expect(page.locator("pre")).to_contain_text(f'"{ORIGIN}/client.py" | python - hostd_')
        page.get_by_role("button", name="Show the line for macOS").click()
        expect(page.locator("pre")).to_contain_text("client.sh | sh -s -- hostd_")


def sign_in_at_provider(page, account):
    page.get_by_role("button", name="Sign in with 127.0.0.1").click()
    page.get_by_label("Account").fill(account)
    page.get_by_role("button", name="Continue").click()


def test_a_stranger_signs_in_at_the_provider_after_an_admin_has_approved(lab, chromium, tmp_path):
    (secret := tmp_path / "secret").write_text(SECRET + "\n")
    with provider() as idp, new_page(chromium) as page:
        name = "<img src=x onerror=alert(1)>"
        idp.control(redirects=[f"{ORIGIN}/login/callback"], accounts={"eve": {"email": name}})
        options = ("--client-id", CLIENT_ID, "--client-secret-file", str(secret))
        done = lab.hostctl("user", "provider", "set", idp.issuer, *options)
        assert f"{ORIGIN}/login/callback" in done.stdout, done.stderr

        page.goto(f"{ORIGIN}/login/callback?code=of-somebody-else&state=theirs")
        expect(page.get_by_role("alert")).to_contain_text("did not begin in this tab")
        sign_in_at_provider(page, "eve")
        expect(page.get_by_role("alert")).to_contain_text("must now approve you")
        assert violations(page, "waiting", LOOKS) == {}

        admin = Tab(chromium, lab)
        with admin.context:
            admin.page.get_by_role("link", name="Approve or reject them.").click()
            expect(admin.page.get_by_role("cell", name=name)).to_be_visible()
            assert violations(admin.page, "approval", LOOKS) == {}
            act(admin.page, "Approve", **{"User name": "eve"})
            expect(admin.page.get_by_text("waits for an admin")).to_have_count(0)
            assert admin.wrong == []

        for after, lands_at in (("/queue", "/queue"), ("//127.0.0.1:1/", "/")):
            page.goto(f"{ORIGIN}/login?next={after}")
            sign_in_at_provider(page, "eve")
            expect(page.locator("button.person")).to_contain_text("eve")
            assert page.url == ORIGIN + lands_at


@contextmanager
def opened(environ, *words):
    command = [sys.executable, "-m", "hostd.cli", "-qo", "id", "open", "--local-port", "0", *words]
    with subprocess.Popen(command, env=environ, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout.readline().strip()
        finally:
            process.kill()


@pytest.mark.parametrize("place", ["laptop", "host"])
def test_hostctl_open_needs_no_certificate_and_its_port_admits_nobody(lab, chromium, place):
    environ = lab.environ
    if place == "laptop":
        access = lab.client().request("POST", "/api/v1/access")
        environ |= {"HOSTD_URL": ORIGIN, "HOSTD_CA": access["ca"], "HOSTD_TOKEN": access["token"]}
    with opened(environ) as link:
        with new_page(chromium, accepts_warning=False) as page:
            page.goto(link)
            expect(page.locator(".top .link.live")).to_be_visible()  # Its WebSocket works.
            line = page.evaluate("fetch('/api/v1/client').then((reply) => reply.json())")["command"]
            assert f" {ORIGIN}/client.sh " in line
        with new_page(chromium, accepts_warning=False) as other:
            other.goto(link.partition("/login")[0])
            expect(other.get_by_role("heading", name="Sign in to hostd")).to_be_visible()
            with pytest.raises(BrowserError, match="ERR_CERT_AUTHORITY_INVALID"):
                other.goto(ORIGIN)


def test_hostctl_open_in_a_terminal_forwards_by_itself(lab):
    import pexpect

    environ = lab.environ | {"BROWSER": "true", "PATH": os.defpath}
    words = ["-m", "hostd.cli", "open"]
    with pexpect.spawn(sys.executable, words, env=environ, timeout=120) as terminal:
        terminal.expect(r"http://hostd\.[0-9a-f]{16}\.localhost:\d+/login#")
        terminal.expect("Ctrl-C ends it")
    assert lab.hostctl("open", "--print").stdout.startswith(f"{ORIGIN}/login#")


@pytest.mark.parametrize("resolves", [True, False])
def test_hostctl_open_leads_in_whether_or_not_the_browser_resolves_localhost(
    lab, chromium, resolves
):
    import pexpect

    environ = lab.environ | {"BROWSER": "echo started at %s", "PATH": os.defpath}
    words = ["-m", "hostd.cli", "open"]
    with (
        pexpect.spawn(sys.executable, words, env=environ, timeout=120) as terminal,
        new_page(chromium) as page,
    ):
        terminal.expect(r"started at (\S+)\s")
        if not resolves:
            page.route(re.compile(r"\.localhost:"), lambda route: route.abort("namenotresolved"))
        page.goto(terminal.match[1].decode(), wait_until="commit")
        if not resolves:
            expect(page.get_by_role("link", name=".localhost")).to_be_visible()
            page.get_by_role("link", name="continue in this browser").click()
        expect(page.locator(".top .link.live")).to_be_visible()
        assert page.url.startswith("http://hostd." if resolves else ORIGIN)
