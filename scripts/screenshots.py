"""Pictures of the web UI for the documentation, from a real host that did real work.

Its GPUs are simulated.

python -m scripts.screenshots [--to docs/ui] [--width 1200]
"""

from __future__ import annotations

import argparse
import asyncio
import base64
import struct
import tempfile
import time
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import Browser, Page

from tests.browser import Tab, open_browser
from tests.cluster.lab import give_base_image
from tests.daemon_process import CACHE, DaemonProcess, free_port
from tests.gpu_lab import Users, give_gpus
from tests.support.sweep import REPORT_VALIDATION, run_sweep
from tests.unix_accounts import person

ROOT = Path(__file__).resolve().parent.parent
BYTES_MAX = 60_000
IN_DARK = 6
README_WIDTH = 1360
LARGER = {"job": {"height": 960}, "curves": {"height": 960}, "queue": {"width": README_WIDTH}}
"""These pages need more room to show their subject."""
WORK_S = 20
"""The charts of the overview show the last minutes: something must have happened in them."""

PROGRAM = """
import hostd, random, time
image = hostd.Image.debian_slim().pip_install("numpy")
app = hostd.App("sweep")

@app.function(image=image, cpu=0.25, max_containers=4)
def fit(seed: int) -> float:
    import numpy
    time.sleep(random.Random(seed).uniform(0.05, 0.4))
    print(f"seed {seed}: loss {random.Random(seed).gauss(0.3, 0.05):.4f}", flush=True)
    return float(numpy.random.default_rng(seed).normal(size=100_000).mean())

@app.function(image=image)
def report(path: str) -> str:
    return open(path).read()

@app.local_entrypoint()
def main(count: int = 100):
    print(sum(fit.map(range(count))))
"""

PAGES = """
import hostd
app = hostd.App("reports")

@app.function(schedule=hostd.Cron("0 8 * * 1-5", timezone="Europe/Berlin"))
def report(): ...

@app.function()
@hostd.web_server(8000)
def pages():
    import subprocess
    subprocess.Popen(["python3", "-m", "http.server", "8000"])
"""


def pages(host: DaemonProcess) -> dict[str, str]:
    """Name of a picture to the address of its page."""
    client = host.client()

    def first(path: str) -> str:
        return str(client.request("GET", f"/api/v1/{path}")["items"][0]["id"])

    calls = client.request("GET", "/api/v1/calls?limit=200&function=fit")["items"]
    call = next(each for each in calls if each["start"] == "cold" and each["state"] == "succeeded")
    a_map = next(each for each in calls if each["inputs_total"] > 1)
    container = client.request("GET", f"/api/v1/containers/{call['container_id']}")
    image, images = container["image_id"], client.request("GET", "/api/v1/images")["items"]
    containers = client.request("GET", "/api/v1/containers")["items"]
    running = next(each["id"] for each in containers if each["function"] == "fit")
    job = first("jobs?name=resnet")
    return {
        "overview": "/",
        "queue": "/queue?all=1",
        "job": f"/jobs/{job}",
        "call": f"/calls/{call['id']}",
        "image": f"/images/{image}?tab=tree&path=/usr/lib",
        "hosts": "/hosts",
        "welcome": "/welcome",
        "apps": "/apps",
        "calls": "/calls",
        "timeline": "/calls?tab=timeline",
        "inputs": f"/calls/{a_map['id']}?tab=inputs",
        "logs": f"/calls/{a_map['id']}?tab=logs",
        "container": f"/containers/{running}?tab=processes",
        "sandbox": f"/sandboxes/{first('sandboxes')}?tab=files&path=/etc",
        "schedules": "/schedules",
        "endpoints": "/endpoints",
        "overlap": "/images/overlap?images=" + ",".join(each["id"] for each in images[:3]),
        "volume": f"/volumes/{first('objects?kind=volume')}",
        "objects": "/objects",
        "secrets": "/secrets",
        "host": f"/hosts/{first('hosts')}?tab=containers",
        "gpus": "/gpus",
        "curves": f"/jobs/{job}?tab=curves",
        "sweep": f"/jobs/{first('jobs?name=rates&all=1')}",
        "usage": "/usage",
        "events": "/events",
        "admin": "/admin",
        "settings": "/admin?tab=settings",
        "shares": "/admin?tab=shares",
    }


@contextmanager
def work(host: DaemonProcess, seconds: float) -> Iterator[None]:
    """Runs that succeed, one that fails, and one that goes on while the pictures are taken."""
    with tempfile.TemporaryDirectory() as directory:
        program = Path(directory) / "sweep.py"
        program.write_text(PROGRAM)
        first = host.hostctl("run", f"{program}::fit", "1", timeout_s=600)
        assert first.returncode == 0, first.stderr
        host.hostctl("run", f"{program}::report", "results.csv")
        with person(host, "dana") as dana:
            run_sweep(host, Path(directory) / "sweep", report=REPORT_VALIDATION, env=dana.env)
        Users(host, Path(directory) / "lab").fill_queue()
        site = Path(directory) / "pages.py"
        site.write_text(PAGES)
        (Path(directory) / "table.csv").write_text("seed,loss\n1,0.31\n2,0.29\n")
        for command in (
            ("deploy", str(site)),
            ("secret", "create", "openai", "API_KEY=sk-not-shown"),
            ("dict", "create", "settings"),
            ("volume", "create", "results"),
            ("volume", "put", "results", f"{directory}/table.csv"),
            ("user", "add", "alice", "--role", "admin"),
            ("token", "create", "--user", "bob", "--for", "laptop"),
            ("sandbox", "create", "--name", "play", "--timeout-s", "3600"),
        ):
            done = host.hostctl(*command)
            assert done.returncode == 0, done.stderr
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            done = host.hostctl("run", str(program), "--count", "60")
            assert done.returncode == 0, done.stderr
        running = host.begin("run", str(program), "--count", "5000")
        try:
            while "fit" not in host.hostctl("ps").stdout:
                time.sleep(0.1)
            time.sleep(6)  # Three points of the charts.
            yield
        finally:
            running.terminate()
            running.wait(60)


QUANTISE = """async (source) => {
  const image = await createImageBitmap(await (await fetch(source)).blob());
  const canvas = new OffscreenCanvas(image.width, image.height);
  canvas.getContext("2d").drawImage(image, 0, 0);
  const { data } = canvas.getContext("2d").getImageData(0, 0, image.width, image.height);
  const counts = new Map();
  const keys = new Uint32Array(data.length / 4);
  for (let at = 0; at < keys.length; at++) {
    const key = (data[at * 4] << 16) | (data[at * 4 + 1] << 8) | data[at * 4 + 2];
    keys[at] = key;
    counts.set(key, (counts.get(key) ?? 0) + 1);
  }
  const colors = [...counts].sort((a, b) => b[1] - a[1]).slice(0, 64).map(([key]) => key);
  const parts = (key) => [key >> 16, (key >> 8) & 255, key & 255];
  const nearest = new Map();
  for (const key of counts.keys()) {
    const mine = parts(key);
    let [best, least] = [0, Infinity];
    colors.forEach((color, index) => {
      const away = parts(color).reduce((sum, part, at) => sum + (part - mine[at]) ** 2, 0);
      if (away < least) [best, least] = [index, away];
    });
    nearest.set(key, best);
  }
  const text = (bytes) => bytes.reduce((all, byte) => all + String.fromCharCode(byte), "");
  const pixels = new Uint8Array(keys.length).map((_, at) => nearest.get(keys[at]));
  return [image.width, image.height, btoa(text(colors.flatMap(parts))), btoa(text(pixels))];
}"""


def shrink(page: Page, picture: bytes) -> bytes:
    """The picture with its 64 most frequent colours: a third of the size, and nobody sees it."""
    source = "data:image/png;base64," + base64.b64encode(picture).decode()
    width, height, colors, pixels = page.evaluate(QUANTISE, source)
    rows = base64.b64decode(pixels)
    lines = b"".join(b"\0" + rows[y * width : (y + 1) * width] for y in range(height))

    def chunk(kind: bytes, data: bytes) -> bytes:
        end = struct.pack(">I", zlib.crc32(kind + data))
        return struct.pack(">I", len(data)) + kind + data + end

    return b"".join(
        (
            b"\x89PNG\r\n\x1a\n",
            chunk(b"IHDR", struct.pack(">IIBBBBB", width, height, 8, 3, 0, 0, 0)),
            chunk(b"PLTE", base64.b64decode(colors)),
            chunk(b"IDAT", zlib.compress(lines, 9)),
            chunk(b"IEND", b""),
        )
    )


def picture_for_readme(page: Page) -> bytes:
    """Return the sweep's page down to the last row of its table, which must have no warning."""
    size = page.viewport_size
    results = page.get_by_role("region", name="Results")
    assert "Ranked by the highest val_acc" in results.inner_text()
    assert "Warning" not in page.inner_text("main")
    page.set_viewport_size({"width": README_WIDTH, "height": 1200})
    page.wait_for_timeout(500)  # The charts are drawn again for the new width.
    table = results.locator("table").last.bounding_box()
    height = table["y"] + table["height"] + 16
    picture = page.screenshot(clip={"x": 0, "y": 0, "width": README_WIDTH, "height": height})
    page.set_viewport_size(size)
    return picture


def take(browser: Browser, host: DaemonProcess, folder: Path, width: int) -> None:
    """Each page in light, the most important ones in dark too."""
    plain = browser.new_page()
    for scheme in ("light", "dark"):
        size = {"width": width, "height": 760}
        tab = Tab(browser, host, color_scheme=scheme, viewport=size)
        member = Tab(browser, host, user="bob", color_scheme=scheme, viewport=size)
        for number, (name, address) in enumerate(pages(host).items()):
            if scheme == "dark" and number >= IN_DARK:
                break
            page = (member if name in ("overview", "welcome") else tab).open(address)
            page.set_viewport_size(size | LARGER.get(name, {}))
            page.wait_for_timeout(1_500)  # Charts are drawn after their data came.
            path = folder / f"{name}-{scheme}.png"
            picture = picture_for_readme(page) if name == "sweep" else page.screenshot()
            path.write_bytes(shrink(plain, picture))
            assert path.stat().st_size <= BYTES_MAX, f"{path}: {path.stat().st_size} bytes"
        tab.context.close()
        member.context.close()


def main() -> None:
    """Make them all."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--to", type=Path, default=ROOT / "docs" / "ui")
    parser.add_argument("--width", type=int, default=1200)
    parser.add_argument("--work-s", type=float, default=WORK_S)
    options = parser.parse_args()
    options.to.mkdir(parents=True, exist_ok=True)
    listen = {name: f"127.0.0.1:{free_port()}" for name in ("api.listen", "web.listen")}
    with tempfile.TemporaryDirectory(dir=CACHE) as directory:
        asyncio.run(give_base_image(Path(directory)))
        host = DaemonProcess(Path(directory), **listen)
        give_gpus(host, Path(directory) / "simulated")
        with (
            host,
            work(host, options.work_s),
            open_browser() as browser,
        ):
            take(browser, host, options.to, options.width)


if __name__ == "__main__":
    main()
