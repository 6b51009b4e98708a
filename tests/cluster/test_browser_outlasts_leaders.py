"""A browser on a follower gets whole logs and files, although the leader dies in the middle."""

import hashlib
import os

import pytest
from playwright.sync_api import expect

from tests.browser import Tab, browser_of
from tests.cluster.jobs import host_id_of

pytestmark = pytest.mark.long

LINES = 20
SCRIPT = f"seq {LINES}; until [ -e /tmp/go ]; do sleep 0.2; done; seq {LINES + 1} {2 * LINES}"
BEGIN = """async (address) => {
  window.reader = (await fetch(address)).body.getReader();
  window.parts = [(await reader.read()).value];
}"""
"""Reads the first bytes. The rest is more than the buffers hold, so the host still sends it."""
FINISH = """async () => {
  for (let read = await reader.read(); !read.done; read = await reader.read()) parts.push(read.value);
  const digest = await crypto.subtle.digest("SHA-256", await new Blob(parts).arrayBuffer());
  return [...new Uint8Array(digest)].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}"""


def downloaded(page, link):
    with page.expect_download() as download:
        page.get_by_role("link", name=link).click()
    return download.value.path().read_bytes()


def test_a_log_and_a_download_go_on_through_a_change_of_leader(lab, tmp_path):
    leader = lab.leader()
    asked, other = (host for host in lab.hosts if host is not leader)
    (source := tmp_path / "weights.bin").write_bytes(content := os.urandom(96 << 20))
    volume = asked.hostctl("-o", "id", "volume", "create", "models", check=True).stdout.strip()
    asked.hostctl("volume", "put", "models", str(source), check=True)
    lab.wait_for_copies()
    words = ("--no-files", "--cpu=0.1", "--host", host_id_of(other), SCRIPT)
    job = asked.hostctl("submit", *words, check=True).stdout.strip()
    numbers = [str(each + 1) for each in range(2 * LINES)]
    with browser_of(asked, tmp_path) as browser:
        log, files = Tab(browser, asked).open(f"/jobs/{job}"), Tab(browser, asked)
        lines = log.locator(".lines .stdout span")
        expect(lines).to_have_text(numbers[:LINES], timeout=180_000)
        page = files.open(f"/volumes/{volume}?file=weights.bin")
        page.evaluate(BEGIN, page.get_by_role("link", name="Download").get_attribute("href"))

        leader.kill9()
        lab.leader()
        assert page.evaluate(FINISH) == hashlib.sha256(content).hexdigest()
        other.hostctl("exec", job, "touch", "/tmp/go", check=True)
        expect(lines).to_have_text(numbers, timeout=180_000)
        text = downloaded(log, "Download the log").decode()
        assert [each for each in text.splitlines() if each.isdigit()] == numbers
        assert downloaded(page, "Download") == content
