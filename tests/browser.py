"""A real browser for tests, screenshots and benchmarks of the web UI."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from importlib.resources import files
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from playwright.sync_api import Browser, ConsoleMessage, Page, Request, expect, sync_playwright

from tests.daemon_process import DaemonProcess
from tests.support.programs import require

TIMEOUT_MS = 90_000
"""Slow machines are no failures."""
AXE = (files("axe_playwright_python") / "axe.min.js").read_text()


def chromium() -> str:
    """The browser's program; the headless shell takes half the processor time of the whole one."""
    return require("chromium-headless-shell", "chromium", "google-chrome")


@contextmanager
def open_browser(wrapper: Path | None = None, flags: Sequence[str] = ()) -> Iterator[Browser]:
    """Chromium; ``wrapper`` is a program that starts it elsewhere, such as in a network namespace."""
    path = chromium()
    expect.set_options(timeout=TIMEOUT_MS)
    with sync_playwright() as playwright:
        args = [*flags, "--no-sandbox"] if os.geteuid() == 0 else list(flags)
        made = playwright.chromium.launch(executable_path=wrapper or path, args=args)
        try:
            yield made
        finally:
            made.close()


def browser_of(host: DaemonProcess, directory: Path) -> AbstractContextManager[Browser]:
    """Chromium in the network of a host."""
    program = directory / "chromium"
    program.write_text(f'#!/bin/sh\nexec {" ".join(host.prefix)} {chromium()} "$@"\n')
    program.chmod(0o755)
    return open_browser(program)


class Tab:
    """One signed-in page; notes errors and requests to anywhere else."""

    def __init__(
        self,
        browser: Browser,
        host: DaemonProcess,
        *,
        role: str = "admin",
        user: str = "",
        **options: Any,
    ) -> None:
        status = host.client().request("GET", "/api/v1/status")
        scheme, port = status["url"].partition(":")[0], status["listen"].rpartition(":")[2]
        self.base = f"{scheme}://127.0.0.1:{port}"
        self.context = browser.new_context(ignore_https_errors=True, **options)
        self.context.set_default_timeout(TIMEOUT_MS)
        self.page = self.context.new_page()
        self.wrong: list[str] = []
        self.page.on("pageerror", lambda error: self.wrong.append(str(error)))
        self.page.on("console", self._note)
        self.page.on("request", self._check)
        who = {"user": user} if user else {"role": role}
        link = host.client().request("POST", "/api/v1/session/links", who)
        self.page.goto(self.base + link["path"])
        self.page.wait_for_selector("nav.places")

    def _note(self, message: ConsoleMessage) -> None:
        # A page may ask once more for what was just deleted; it says so, and that is all right.
        was_deleted = "404" in message.text and "/api/v1/" in message.location["url"]
        if message.type == "error" and not was_deleted:
            self.wrong.append(message.text)

    def _check(self, request: Request) -> None:
        if urlsplit(request.url).scheme != "data" and not request.url.startswith(self.base):
            self.wrong.append(f"a request went to {request.url}")

    def open(self, path: str) -> Page:
        self.page.goto(self.base + path)
        self.page.wait_for_selector("main h1")
        return self.page


def violations(page: Page, name: str, looks: list[tuple[int, Any]]) -> dict[str, list[str]]:
    """What axe finds in each width and colour scheme; the page must fit the width."""
    expect(page.locator(".waiting")).to_have_count(0)
    page.evaluate(AXE)
    found = {}
    for width, scheme in looks:
        page.set_viewport_size({"width": width, "height": 900})
        page.emulate_media(color_scheme=scheme)
        result = page.evaluate("axe.run({resultTypes: ['violations']})")
        found |= {
            f"{name}, {width}, {scheme}: {each['id']}": [n["target"] for n in each["nodes"]]
            for each in result["violations"]
        }
        fits = page.evaluate("document.documentElement.scrollWidth <= innerWidth")
        assert fits, f"{name} is wider than {width}"
    return found


def act(page, name, *, typed="", row="", timeout_ms=None, **fields):
    """Press a button, in the row with a text if one is given; fill in its dialog and confirm."""
    place = page.get_by_role("row").filter(has_text=row) if row else page.locator("main")
    place.get_by_role("button", name=name, exact=True).first.click()
    dialog = page.locator("dialog")
    expect(dialog).to_be_visible()
    for label, value in fields.items():
        dialog.get_by_label(label).fill(value)
    if typed:
        dialog.get_by_label("to confirm").fill(typed)
    dialog.get_by_role("button", name=name, exact=True).click()
    expect(dialog.get_by_role("button", name=name, exact=True)).to_have_count(0, timeout=timeout_ms)
