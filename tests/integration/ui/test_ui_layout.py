"""With long names, no control of any page is covered or out of reach, on a desk and on a phone.

With ``HOSTD_TEST_PICTURES=DIRECTORY``, the test leaves a picture of each page in both themes there.
"""

import json
import os
import re

import pytest
from playwright.sync_api import expect

from tests.daemon_process import ROOT
from tests.support.ui_actions import Things
from tests.support.ui_pages import pages

NAME = "a-very-long-name-that-somebody-has-found-to-be-descriptive-0001"
USER = "maximiliane.von-hohenlohe-langenburg@physics.university.example"
WIDTHS = (1280, 390)
UNREACHABLE = """() => {
  const problems = [];
  if (document.documentElement.scrollWidth > innerWidth) problems.push("the page is too wide");
  const controls = "a[href], button, input:not(.unseen), select, textarea, label.button, summary";
  for (const control of document.querySelectorAll(`:is(main, nav, .top) :is(${controls})`)) {
    if (!control.checkVisibility({ contentVisibilityAuto: false })) continue;
    // Figures may be more than a screen holds, so their headings may need scrolling sideways.
    if (control.closest(".results th, .sideways") && control.textContent !== "State") continue;
    if (control.closest(".results") && control.closest("th") && innerWidth < 500) continue;
    scrollTo(0, control.getBoundingClientRect().top + scrollY - innerHeight / 2);
    const box = control.getClientRects()[0];
    const name = (control.textContent || control.ariaLabel || control.type).trim().slice(0, 30);
    // A long link is cut at its end, and a button must be whole.
    const isText = control.matches("a:not(.button), .link-like");
    const xs = isText ? [box.left + Math.min(8, box.width / 2)] : [box.left + 4, box.right - 4];
    for (const x of xs) {
      const top = document.elementFromPoint(x, box.top + box.height / 2);
      if (!top) problems.push(`${name} is off the screen`);
      else if (!control.contains(top)) problems.push(`${name} is hidden by ${top.tagName}`);
    }
  }
  for (const frame of document.querySelectorAll(".table-frame:has(td > button:not(.link-like))")) {
    if (frame.scrollWidth > frame.clientWidth + 1) problems.push(`${frame.ariaLabel} scrolls`);
  }
  scrollTo(0, 0);
  return [...new Set(problems)];
}"""
OFTEN_WRONG = ("users", "sweep", "schedules", "tokens", "events", "queue", "secrets", "long-volume")


@pytest.fixture(scope="module")
def addresses(host, tmp_path_factory):
    """Fill the lists with long names, and return the addresses of all pages."""
    found = pages(host)
    things = Things(host, directory := tmp_path_factory.mktemp("long"))
    things.name = NAME
    things.ask("POST", "/invitations", {"people": [{"name": USER}]})
    things.ask("POST", "/tokens", {"user": USER, "name": NAME})
    things.ask("PATCH", f"/shares/users/{USER}", {"weight": 2})
    things.ask("POST", "/proxy-tokens", {"name": NAME, "environments": ["main"]})
    things.ask("PUT", "/secrets", {"name": NAME, "env": {NAME.upper().replace("-", "_"): "1"}})
    things.ask("POST", "/workspaces", {"name": NAME[:37] + "end", "image_id": things.image})
    things.object("dict")
    volume = things.volume()
    things.ask("POST", f"/sharing/{volume.split('/')[2]}", {"access": "read", "grantees": [USER]})
    (directory / f"{NAME}{NAME}.txt").write_text("text")
    host.hostctl("volume", "put", NAME, str(directory / f"{NAME}{NAME}.txt"), check=True)
    ids, waiting = things.deploy(), things.waiting_job()
    script = "for n in 1 2; do echo epoch $n val_loss 0.$n{learning_rate} val_acc 0.{seed}$n; done"
    each = ("--each", "learning_rate=1,2", "--each", "seed=1,2", "--each", f"model={NAME}")
    words = ("--no-files", "--wait", "--cpu=0.05", "--name", f"{NAME[:-1]}2", *each)
    host.hostctl("submit", *words, f"{script} # {{model}}", check=True)
    sweep = things.ask("GET", f"/jobs/{NAME[:-1]}2")["id"]
    return found | {
        "queue": "/queue?all=1",
        "waiting-job": waiting,
        "sweep": f"/jobs/{sweep}",
        "sweep-attempts": f"/jobs/{sweep}?tab=attempts",
        "two-runs": f"/compare?jobs={sweep}_0,{sweep}_1",
        "long-app": f"/apps/{ids['app']}",
        "long-function": f"/apps/{ids['app']}/work",
        "schedule": f"/schedules/{ids['daily']}",
        "long-volume": volume,
        "volume-versions": f"{volume}?tab=versions",
        "earlier-version": f"{volume}?version=1",
    }


@pytest.mark.parametrize("is_whole", [False, pytest.param(True, marks=pytest.mark.long)])
def test_every_control_can_be_reached(tab, addresses, is_whole):
    one, found, pictures = tab(), {}, os.environ.get("HOSTD_TEST_PICTURES")
    for name in addresses if is_whole else OFTEN_WRONG:
        page = one.open(addresses[name])
        expect(page.locator(".waiting")).to_have_count(0)
        if name == "sweep":
            expect(page.get_by_role("region", name="runs")).to_be_visible()
        for width in WIDTHS:
            page.set_viewport_size({"width": width, "height": 800})
            for _ in range(6):  # A table takes a frame for each step in which it makes room.
                page.evaluate("new Promise(requestAnimationFrame)")
            if problems := page.evaluate(UNREACHABLE):
                found[f"{name} at {width}"] = problems
            for scheme in ("light", "dark") if pictures else ():
                page.emulate_media(color_scheme=scheme)
                page.screenshot(path=f"{pictures}/{name}-{width}-{scheme}.png", full_page=True)
    assert found == {}, json.dumps(found, indent=1)


def test_the_audit_log_names_the_actor_on_a_phone(tab):
    page = tab(viewport={"width": 390, "height": 800}).open("/events")
    expect(page.get_by_role("cell", name="root (socket)").first).to_be_in_viewport(ratio=1)


def test_the_addresses_cover_the_pages_of_a_host_without_a_cloud(addresses):
    patterns = re.findall(r'\["(/[^"]*)", \(\) => import', (ROOT / "ui/app.js").read_text())
    paths = [each.partition("?")[0] for each in addresses.values()]
    missing = {
        each
        for each in patterns
        if not any(re.fullmatch(re.sub(r":\w+", "[^/]+", each), path) for path in paths)
    }
    without_menu = {"/login", "/login/callback", "/join", "/endpoints/:label/open"}
    assert missing == without_menu | {"/jobs", "/cloud/:id", "/builds/:id"}
