"""Notifications about jobs, from the rows of their events to local HTTP and SMTP servers."""

from __future__ import annotations

import asyncio
import datetime
import email
import email.policy
import json
import ssl
import threading
import time
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from hostd.cli.group import run_command_line
from hostd.clock import SystemClock
from hostd.config import APIConfig, Config, MailConfig, load
from hostd.control.notify import notifier
from hostd.control.notify.file_alerts import raise_alert
from hostd.control.notify.mail import send_mail
from hostd.control.notify.notify_targets import check_notify, targets_for
from hostd.errors import ConfigError, InvalidError
from hostd.ids import HostId, new_id
from hostd.model.jobs import JobProgram, JobTerms
from hostd.peer.trust import Trust
from hostd.sdk.client import Client
from hostd.store.notifications import Event, SetNotifyDefault
from hostd.store.work.jobs import AddJob, ChangeJobs, JobStatus, LeadJobs
from tests.daemon_process import free_port
from tests.state_host import Alone, StateHost

HOOK, MAIL = "https://hooks.lab.example/a?b=c", "ada@lab.example"
ALL = ["succeeded", "failed", "cancelled", "preempted"]


@pytest.mark.parametrize(
    ("texts", "default", "told"),
    [
        ([], [], {}),
        ([], [MAIL], {MAIL: ALL}),
        (["none"], [MAIL], {}),
        ([HOOK], [MAIL], {HOOK: ALL}),
        ([f"end=slack:{HOOK}"], [], {f"slack:{HOOK}": ALL[:3]}),
        ([f"failure,preemption=mailto:{MAIL}"], [], {MAIL: ["failed", "preempted"]}),
        ([f"failure={MAIL}", MAIL], [], {MAIL: ALL}),
        (["preemption"], [f"failure={MAIL}"], {MAIL: ["preempted"]}),
    ],
)
def test_who_is_told_of_what(texts, default, told):
    found = {}
    for event in ALL:
        for target in targets_for(event, texts, default):
            found.setdefault(target.text, []).append(event)
    assert found == told


@pytest.mark.parametrize(
    ("texts", "words"),
    [
        (["ada"], "no event and no address"),
        ([""], "no address"),
        (["end="], "no address"),
        ([f"start={MAIL}"], "'start' is no event"),
        ([f"{MAIL}\nBcc: bob@lab.example"], "no address"),
        (["ftp://lab.example/"], "not http"),
        (["https://lab.example:port/"], "not http"),
        (["https:///a"], "not http"),
        (["none", HOOK], "cannot be given with"),
        ([MAIL], "knows no mail server"),
        (["http://127.0.0.1:1/"], "no public IPv4 address"),
        (["slack:http://localhost:1/"], "no public IPv4 address"),
    ],
)
def test_a_target_that_cannot_work_is_refused(texts, words):
    with pytest.raises(InvalidError, match=words):
        check_notify(Config(), texts)


@pytest.mark.parametrize(
    "flags",
    [
        {"mail.server": "smtp"},
        {"mail.sender": ""},
        {"mail.user": "hostd"},
        {"mail.user": "hostd", "mail.password_file": "/p", "mail.security": "none"},
    ],
)
def test_mail_settings_are_checked(flags):
    with pytest.raises(ConfigError, match=r"mail\."):
        load(flags={"mail.server": "smtp:25", "mail.sender": MAIL, **flags}, environ={})


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == "/hangs":
            self.server.goes_on.wait(60)
        is_refused = self.path in self.server.refused
        self.server.got.append((self.path, body, is_refused))
        with suppress(OSError):
            self.send_response(500 if is_refused else 200)
            self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def web():
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.got, server.refused, server.goes_on = [], set(), threading.Event()
        server.url = f"http://127.0.0.1:{server.server_port}"
        server.taken = lambda path: [b for p, b, refused in server.got if p == path and not refused]
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.goes_on.set()
        server.shutdown()


@pytest.fixture(autouse=True)
def _asks_no_resolver(monkeypatch):
    monkeypatch.setattr("socket.getfqdn", lambda name="": name)


class Mailbox(list):
    async def handle_RCPT(self, _server, _session, envelope, address, _options):
        if address.startswith("unknown@"):
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server, _session, envelope):
        message = email.message_from_bytes(envelope.content, policy=email.policy.default)
        self.append((envelope.rcpt_tos, message))
        return "250 OK"


@contextmanager
def smtp_server(**options):
    box, port = Mailbox(), free_port()
    server = Controller(box, "127.0.0.1", port, server_hostname="smtp", ready_timeout=60, **options)
    server.start()
    try:
        yield box, f"127.0.0.1:{port}"
    finally:
        server.stop()


class Lab:
    """A state with jobs' events, and the leader's loop over it."""

    def __init__(self, host, box):
        self.host, self.box = host, box

    def propose(self, command):
        return self.host.do(self.host.parts.store.propose(command))

    def tell(self, event, *notify, owner="ada", reason="", times=1):
        job = AddJob(
            at_us=1, id=new_id("fc"), name="train", owner=owner, environment="main", layers=(),
            terms=JobTerms(), program=JobProgram(notify=notify), status=JobStatus(exit_status=3),
        )  # fmt: skip
        self.propose(job)
        notices = ((job.id, event, reason),) * times
        self.propose(ChangeJobs(at_us=7, epoch=self.propose(LeadJobs(at_us=1)), notices=notices))
        return job.id

    def rows(self, table):
        reader = self.host.parts.store._reader
        return self.host.do(reader.rows(f"SELECT count(*) FROM {table}"))[0][0]

    def run_until(self, condition=None):
        """By default until nothing is left to send."""
        condition = condition or (lambda: not self.rows("job_notices") + self.rows("notifications"))

        async def begin():
            return asyncio.create_task(self.host.control.notifier.notify_owners())

        async def end():
            task.cancel()
            await asyncio.wait([task])
            assert task.cancelled()

        task, deadline_s = self.host.do(begin()), time.monotonic() + 60
        try:
            while not condition():
                assert time.monotonic() < deadline_s and not task.done()  # noqa: PT018
                time.sleep(0.01)
        finally:
            self.host.do(end())


@pytest.fixture
def lab(tmp_path, monkeypatch):
    monkeypatch.setattr(notifier, "LOOK_S", 0.005)
    monkeypatch.setattr(notifier, "DELAYS_US", (1_000,) * 7)
    monkeypatch.setattr(Alone, "hosts", {}, raising=False)
    with smtp_server() as (box, address):
        config = Config(
            data_dir=tmp_path,
            run_dir=tmp_path,
            api=APIConfig(callback_networks="127.0.0.1"),
            mail=MailConfig(server=address, sender="hostd@lab.example", security="none"),
        )
        with StateHost(tmp_path, config=config) as host:
            yield Lab(host, box)


def test_each_kind_of_target_gets_its_form_and_users_text_stays_text(lab, web):
    reason = "<!channel> & größe\r\nBcc: bob@lab.example\n."
    job_id = lab.tell("failed", f"{web.url}/json", f"slack:{web.url}/slack", MAIL, reason=reason)
    lab.run_until()
    line = f"Job train ({job_id}) failed: <!channel> & größe Bcc: bob@lab.example ."
    escaped = line.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    text = f"{escaped}\nhostctl job show {job_id}"
    assert web.taken("/slack") == [{"mrkdwn": False, "text": text}]
    assert web.taken("/json") == [
        {"event": "failed", "job_id": job_id, "name": "train", "owner": "ada", "reason": reason,
         "exit_status": 3, "at_us": 7, "subject": "job", "text": text},
    ]  # fmt: skip
    [(to, mail)] = lab.box
    assert (to, mail["Subject"], mail["Bcc"]) == ([MAIL], "[hostd] Job train failed", None)
    assert mail.get_content().splitlines()[0] == line


def test_many_events_are_a_digest_for_people_and_nothing_for_nobody(lab, web):
    lab.propose(SetNotifyDefault(at_us=1, owner="ada", targets=(MAIL,)))
    lab.tell("cancelled", owner="bob", times=10_000)
    lab.tell("cancelled", times=2_500)
    lab.tell("failed")
    lab.tell("preempted", f"{web.url}/json", times=40)
    lab.run_until()
    [(_, mail)] = lab.box
    assert mail["Subject"] == "[hostd] Jobs: 1 failed, 2,500 cancelled"
    assert "and 2,471 more" in mail.get_content()
    assert [each["exit_status"] for each in web.taken("/json")] == [None] * 40


def test_trimmed_attempts_are_told_to_those_who_want_ends_or_failures(lab, web):
    event = Event("trimmed", new_id("fc"), "train", "ada", "the disk was short", None, 7)
    notify = f"failure={MAIL}", f"end={web.url}/end", f"preemption={web.url}/other"
    lab.host.do(raise_alert(lab.host.parts.store, SystemClock(), "key", event, notify, 1))
    lab.run_until()
    [(_, mail)] = lab.box
    assert "has lost the files of earlier attempts" in mail["Subject"]
    assert "the disk was short" in mail.get_content()
    assert [(path, body["event"]) for path, body, _ in web.got] == [("/end", "trimmed")]


def test_a_message_outlives_a_restart_and_a_hanging_target_delays_nobody(lab, web, monkeypatch):
    monkeypatch.setattr(notifier, "DELAYS_US", (1_000,) * 100_000)
    web.refused.add("/later")
    lab.tell("succeeded", f"{web.url}/hangs", owner="bob")
    job_id = lab.tell("succeeded", f"{web.url}/later")
    lab.run_until(lambda: lab.host.do(notifier.undelivered(lab.host.parts.store, "ada")))
    lab.host.restart()
    [waiting] = lab.host.do(notifier.undelivered(lab.host.parts.store, "ada"))
    assert (waiting.job_id, waiting.is_given_up) == (job_id, False)
    web.refused.clear()
    lab.run_until(lambda: lab.rows("notifications") == 1)
    assert {each["job_id"] for each in web.taken("/later")} == {job_id}
    assert web.taken("/hangs") == []


def test_default_failures_and_test_by_the_commands(lab, web, capsys, monkeypatch):
    def hostctl(who, *arguments, status=0):
        monkeypatch.setenv("HOSTD_TOKEN", tokens[who])
        assert run_command_line(["notify", *arguments]) == status
        return "".join(capsys.readouterr())

    def events():
        return json.dumps(root.request("GET", "/api/v1/events"))

    tokens = {}
    with closing(Client(socket_path=str(lab.host.socket))) as root:
        for name in ("ada", "bob"):
            root.request("POST", "/api/v1/users", {"name": name})
            tokens[name] = root.request("POST", "/api/v1/tokens", {"user": name})["token"]
        monkeypatch.delenv("HOSTD_SOCKET", raising=False)
        monkeypatch.setenv("HOSTD_URL", lab.host.url)
        assert "no default" in hostctl("ada", "test", status=InvalidError.exit_status)
        assert "no address" in hostctl("ada", "set", "failure", status=InvalidError.exit_status)
        assert "/k3f9" in hostctl("ada", "set", f"failure={web.url}/k3f9", MAIL)
        assert hostctl("ada", "test").count("sent") == 2
        assert (web.taken("/k3f9")[0]["event"], len(lab.box)) == ("test", 1)
        assert "550 no such user" in hostctl("ada", "test", "unknown@lab.example", status=1)

        web.refused.add("/k3f9")
        job_id = lab.tell("failed", times=2)
        lab.run_until(lambda: "Give up" in events())
        assert len(web.got) == 1 + 8
        lost = f"{job_id} and 1 more to webhook at 127.0.0.1: the receiver answered 500"
        assert lost in hostctl("ada", "show")
        assert "k3f9" not in events()
    assert hostctl("bob", "show").split() == ["default", "none"]
    assert hostctl("ada", "unset").split()[:2] == ["default", "none"]


@pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore:Requiring AUTH")
@pytest.mark.parametrize("security", ["starttls", "tls"])
async def test_mail_goes_over_checked_tls_with_a_login(tmp_path, security):
    now = datetime.datetime.now(datetime.UTC)
    trust = Trust.found(tmp_path / "pki", new_id("cl"), HostId(new_id("ho")), now)
    (tmp_path / "ca").write_text(trust.ca_certificate)
    (tmp_path / "own").write_text("".join(trust.certificate_for_people(["127.0.0.1"], now)))
    (tmp_path / "password").write_text("right\n")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "own")

    def log_in(_server, _session, _envelope, _mechanism, given):
        return AuthResult(success=tuple(given) == (b"hostd", b"right"), handled=False)

    def send(address, ca="ca"):
        config = MailConfig(
            server=address, sender=MAIL, security=security, user="hostd",
            password_file=str(tmp_path / "password"), ca_bundle=ca and str(tmp_path / ca),
        )  # fmt: skip
        return send_mail(config, MAIL, "one\r\nBcc: bob@lab.example", "text")

    is_later = security == "starttls"
    options = {"tls_context" if is_later else "ssl_context": context, "auth_require_tls": is_later}
    with smtp_server(authenticator=log_in, auth_required=True, **options) as (box, address):
        assert await send(address) == ""
        assert "CERTIFICATE_VERIFY_FAILED" in await send(address, ca="")
        (tmp_path / "password").write_text("wrong\n")
        assert "answered 535" in await send(address)
    assert [mail["Subject"] for _, mail in box] == ["one  Bcc: bob@lab.example"]
    with smtp_server() as (box, address):
        assert "cannot be used" in await send(address)
    assert box == []
