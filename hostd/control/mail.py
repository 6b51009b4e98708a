"""One mail through the site's SMTP server."""

from __future__ import annotations

import asyncio
import smtplib
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from email.message import EmailMessage
from email.utils import formatdate, make_msgid
from pathlib import Path

from hostd.config import MailConfig

TIMEOUT_S = 10.0
"""For each answer of the server."""
_THREADS = ThreadPoolExecutor(4, "mail")
"""Its own, so that a silent server takes none from the daemon's other work."""


async def send_mail(config: MailConfig, to: str, subject: str, text: str) -> str:
    """Why the server has not taken it; empty when it has."""
    if not config.server:
        return "mail.server is not set on the host that leads"
    message = EmailMessage()
    message["From"], message["To"] = config.sender, to
    message["Subject"] = "".join(each if each.isprintable() else " " for each in subject)
    message["Date"] = formatdate(usegmt=True)
    message["Message-ID"] = make_msgid(domain=config.sender.rpartition("@")[2])
    message["Auto-Submitted"] = "auto-generated"
    message.set_content(text, cte="quoted-printable")
    try:
        await asyncio.get_running_loop().run_in_executor(_THREADS, _send, config, message, to)
    except smtplib.SMTPRecipientsRefused as error:
        return _answered(*error.recipients[to])
    except smtplib.SMTPResponseException as error:
        return _answered(error.smtp_code, error.smtp_error)
    except (OSError, UnicodeError) as error:
        return f"the mail server cannot be used: {error}"
    return ""


def _answered(code: int, text: bytes | str) -> str:
    words = text.decode(errors="replace") if isinstance(text, bytes) else text
    return f"the mail server answered {code} {' '.join(words.split()):.200}"


def _send(config: MailConfig, message: EmailMessage, to: str) -> None:
    host, _, port = config.server.rpartition(":")
    where = host.strip("[]"), int(port), socket.gethostname()
    context = None
    if config.security != "none":
        context = ssl.create_default_context(cafile=config.ca_bundle or None)
    server = (
        smtplib.SMTP_SSL(*where, timeout=TIMEOUT_S, context=context)
        if config.security == "tls"
        else smtplib.SMTP(*where, timeout=TIMEOUT_S)
    )
    with closing(server):
        if config.security == "starttls":
            server.starttls(context=context)
        if config.user:
            server.login(config.user, Path(config.password_file).read_text().rstrip("\r\n"))
        server.send_message(message, config.sender, [to])
        with suppress(OSError):  # It has the mail.
            server.quit()
