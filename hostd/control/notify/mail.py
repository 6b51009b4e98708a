"""One mail through the site's SMTP server."""

from __future__ import annotations

import asyncio
import re
import smtplib
import socket
import ssl
from contextlib import closing, suppress
from email.message import EmailMessage
from email.utils import formatdate, make_msgid
from pathlib import Path

from hostd.config import MailConfig
from hostd.idle.threads import ShrinkingThreads

CONNECT_TIMEOUT_S = 15.0
ANSWER_TIMEOUT_S = 600.0
"""The limit for each answer. RFC 5321 §4.5.3.2 asks for 5 minutes, and for 10 after the message:
servers delay their greeting and scan mail, and a sender that gives up early sends it twice."""
QUIT_TIMEOUT_S = 5.0
DELIVERY_TIMEOUT_S = 1_800.0
"""The limit for one mail, including the wait for a thread."""
_DOMAIN = re.compile(r"(?!localhost|.*\.localdomain$)([a-z0-9-]+\.)+[a-z][a-z0-9-]*", re.I | re.A)
_THREADS = ShrinkingThreads(4, "mail")
"""Its own, so that a silent server takes none from the daemon's other work."""


async def send_mail(
    config: MailConfig, to: str, subject: str, text: str, *, within_s: float | None = None
) -> str:
    """Return why the server has not taken the mail; empty when it has.

    Args:
        within_s: a shorter limit than DELIVERY_TIMEOUT_S, for a caller who waits for the result.
    """
    if not config.server:
        return "mail.server is not set on the host that leads"
    message = EmailMessage()
    message["From"], message["To"] = config.sender, to
    message["Subject"] = "".join(each if each.isprintable() else " " for each in subject)
    message["Date"] = formatdate(usegmt=True)
    message["Message-ID"] = make_msgid(domain=config.sender.rpartition("@")[2])
    message["Auto-Submitted"] = "auto-generated"
    message.set_content(text, cte="quoted-printable")
    delivery, limit_s = _Delivery(config), within_s or DELIVERY_TIMEOUT_S
    limit = asyncio.timeout(limit_s)
    try:
        async with limit:
            await asyncio.get_running_loop().run_in_executor(
                _THREADS, delivery.deliver, message, to
            )
    except smtplib.SMTPRecipientsRefused as error:
        return _answered(*error.recipients[to])
    except smtplib.SMTPResponseException as error:
        return _answered(error.smtp_code, error.smtp_error)
    except (OSError, UnicodeError) as error:
        why = f"it has not taken the mail within {limit_s:g} s" if limit.expired() else error
        return f"the mail server cannot be used: {why}"
    finally:
        delivery.abort()  # A thread that waits for a silent server would delay the daemon's exit.
    return ""


def _answered(code: int, text: bytes | str) -> str:
    words = text.decode(errors="replace") if isinstance(text, bytes) else text
    return f"the mail server answered {code} {' '.join(words.split()):.200}"


def greeting_name(name: str, address: str) -> str:
    """Return what EHLO says: the name if it is fully qualified, or else the address as a literal.

    RFC 5321 §4.1.1.1 allows nothing else, and many servers refuse a short name.
    """
    literal = f"[IPv6:{address.partition('%')[0]}]" if ":" in address else f"[{address}]"
    return name if _DOMAIN.fullmatch(name) else literal


class _Delivery(smtplib.SMTP):
    """One connection to the server. ``deliver`` blocks, and another thread may ``abort`` it."""

    def __init__(self, config: MailConfig) -> None:
        super().__init__(local_hostname="unknown")  # The name is chosen once it is connected.
        host, _, port = config.server.rpartition(":")
        self._host, self._port = host.strip("[]"), int(port)  # starttls checks ``_host``.
        self._config = config
        self._is_aborted = False
        self._handle: socket.socket | None = None
        """A duplicate of the socket, which stays valid when TLS takes over the original."""

    def abort(self) -> None:
        """Make ``deliver`` fail at once, unless it is done."""
        self._is_aborted = True
        if self._handle is not None:
            with suppress(OSError):  # The connection is closed already.
                self._handle.shutdown(socket.SHUT_RDWR)

    def deliver(self, message: EmailMessage, to: str) -> None:
        """Connect, log in, and hand the message over."""
        config = self._config
        context = None
        if config.security != "none":
            context = ssl.create_default_context(cafile=config.ca_bundle or None)
        self.sock = socket.create_connection((self._host, self._port), CONNECT_TIMEOUT_S)
        with closing(self), self.sock.dup() as self._handle:
            if self._is_aborted:
                return
            self.sock.settimeout(ANSWER_TIMEOUT_S)
            own = socket.gethostname()
            name = own if "." in own else socket.getfqdn(own)
            self.local_hostname = greeting_name(name, self.sock.getsockname()[0])
            if context is not None and config.security == "tls":
                self.sock = context.wrap_socket(self.sock, server_hostname=self._host)
            code, greeting = self.getreply()
            if code != 220:
                raise smtplib.SMTPConnectError(code, greeting)
            if config.security == "starttls":
                self.starttls(context=context)
            if config.user:
                password = config.password or Path(config.password_file).read_text().rstrip("\r\n")
                self.login(config.user, password)
            self.send_message(message, config.sender, [to])
            with suppress(OSError):  # The server has the mail.
                self.sock.settimeout(QUIT_TIMEOUT_S)
                self.quit()
