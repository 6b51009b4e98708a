"""How hostd greets a mail server, and how long it waits for one."""

import asyncio
import socket

import pytest

from hostd.config import MailConfig
from hostd.control.notify import mail
from hostd.control.notify.mail import greeting_name, send_mail
from tests.unit.state.test_notifications import MAIL, smtp_server


@pytest.fixture(autouse=True)
def _asks_no_resolver(monkeypatch):
    monkeypatch.setattr("socket.getfqdn", lambda name="": name)


def send(address, **options):
    config = MailConfig(server=address, sender=MAIL, security="none")
    return send_mail(config, MAIL, "subject", "text", **options)


@pytest.mark.parametrize(
    ("name", "address", "greeting"),
    [
        ("gpu1.lab.example", "192.0.2.1", "gpu1.lab.example"),
        ("gpu1", "192.0.2.1", "[192.0.2.1]"),
        ("gpu_1.lab.example", "192.0.2.1", "[192.0.2.1]"),
        ("localhost.localdomain", "fe80::1%eth0", "[IPv6:fe80::1]"),
    ],
)
def test_greeting_is_a_full_name_or_an_address_literal(name, address, greeting):
    assert greeting_name(name, address) == greeting


@pytest.mark.parametrize(
    ("resolved", "greeting"), [("gpu1.lab.example", "gpu1.lab.example"), ("gpu1", "[127.0.0.1]")]
)
async def test_host_with_a_short_name_does_not_greet_with_it(monkeypatch, resolved, greeting):
    greetings = []

    async def note(_server, session, *_):
        greetings.append(session.host_name)
        return "250 OK"

    monkeypatch.setattr(
        "tests.unit.state.test_notifications.Mailbox.handle_DATA", staticmethod(note)
    )
    with smtp_server() as (_, address):
        monkeypatch.setattr(socket, "gethostname", lambda: "gpu1")
        monkeypatch.setattr(socket, "getfqdn", lambda _: resolved)
        assert await send(address) == ""
    assert greetings == [greeting]


async def test_answers_are_awaited_as_long_as_the_rfc_asks(monkeypatch):
    limits_s, getreply = [], mail.smtplib.SMTP.getreply

    def noting(server):
        limits_s.append(server.sock.gettimeout())
        return getreply(server)

    with smtp_server() as (_, address):
        monkeypatch.setattr(mail.smtplib.SMTP, "getreply", noting)
        assert await send(address) == ""
    assert min(limits_s[:-1]) >= 600  # The last answer is that to QUIT.


async def test_silent_server_holds_no_thread_once_the_sender_has_given_up():
    connections = asyncio.Queue()
    server = await asyncio.start_server(lambda *ends: connections.put_nowait(ends), "127.0.0.1", 0)
    async with server, asyncio.timeout(60):
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        sending = asyncio.ensure_future(send(address))
        reader, writer = await connections.get()
        sending.cancel()
        assert await reader.read() == b""
        writer.close()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        said = await send(f"127.0.0.1:{silent.getsockname()[1]}", within_s=0.01)
    assert said.endswith("has not taken the mail within 0.01 s")
