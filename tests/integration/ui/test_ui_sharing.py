"""Private and shared things in the web UI, for an owner, a teammate, a stranger and a viewer."""

import json
import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.browser import Tab, act, violations
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.unix_accounts import Person, person

Tabs = Callable[..., Tab]
MARK = "marked-7f3a"
APP = """
import hostd
app = hostd.App("report")

@app.function(cpu=0.05, schedule=hostd.Cron("0 8 1 1 *"))
def yearly(): ...

@app.function(cpu=0.05, min_containers={warm})
def greet(fails: bool = False) -> str:
    print("{text}", flush=True)
    if fails:
        raise ValueError("{text}")
    return "{text}"
"""
LISTS = (
    "/ /queue?all=1 /compare /apps /calls /containers /sandboxes /schedules /endpoints /images"
    " /images/overlap /builds /volumes /objects /secrets /models /gpus /hosts /usage"
)


@dataclass
class Lab:
    """Ada owns one of each kind. Bob is in her group, Cleo is not, and Vera is a viewer."""

    people: dict[str, Person]
    ids: dict[str, str]

    def run(self, user: str, *words: str) -> str:
        done = self.people[user].run(*words, timeout_s=600)
        assert done.returncode == 0, done.stderr
        return str(done.stdout.strip())

    def ask(self, method: str, path: str, body: object = None) -> Any:
        return self.people["ada"].ask(method, path, body)

    def share(self, kind: str, access: str, *grantees: str) -> None:
        self.ask("POST", f"/sharing/{self.ids[kind]}", {"access": access, "grantees": grantees})

    def grants(self, kind: str) -> dict[str, str]:
        found = self.ask("GET", f"/sharing/{self.ids[kind]}")["shared_with"]
        return {each["grantee"]: each["access"] for each in found}

    def page_of(self, kind: str) -> str:
        rows = {"dict": "/objects", "queue": "/objects?kind=queue", "secret": "/secrets"}
        plural = "sandboxes" if kind == "sandbox" else f"{kind}s"
        return rows.get(kind) or f"/{plural}/{self.ids[kind]}"


SHARED_KINDS = ("volume", "dict", "queue", "secret", "image", "app", "job", "call", "sandbox")


@pytest.fixture(scope="module")
def host(_own_network: None) -> Iterator[DaemonProcess]:
    with DaemonProcess(shared_data_dir(), **{"api.listen": f"127.0.0.1:{free_port()}"}) as made:
        yield made


def _deploy(lab: Lab, user: str, directory: Path, text: str, warm: int = 0) -> None:
    (directory / "report.py").write_text(APP.format(text=text, warm=warm))
    lab.run(user, "deploy", str(directory / "report.py"))


def _fill(lab: Lab, directory: Path) -> None:
    ids = lab.ids
    _deploy(lab, "ada", directory, "first")
    _deploy(lab, "ada", directory, MARK, warm=1)
    ids["app"] = lab.ask("GET", "/apps")["items"][0]["id"]
    failed = lab.ask("POST", "/call/main/report/greet", {"args": [True], "wait_s": 55})
    assert failed["state"] == "failed"
    ids["call"] = failed["id"]
    ids["container"] = lab.ask("GET", f"/calls/{failed['id']}")["container_id"]
    for kind in ("volume", "dict", "queue", "secret"):
        lab.run("ada", kind, "create", "data", *(["KEY=1"] if kind == "secret" else []))
        ids[kind] = lab.ask("GET", f"/objects?kind={kind}")["items"][0]["id"]
    lab.run("ada", "volume", "put", "data", str(directory / "report.py"), "report.py")
    # A build whose steps an earlier run has cached would not be listed.
    command = f"touch /{MARK} /tmp/{uuid4()}"
    steps = [{"op": "from", "image": "debian_slim"}, {"op": "run", "command": command}]
    build = {"recipe": {"steps": steps}, "name": "tools"}
    *_, built = lab.people["ada"].client.lines("POST", "/api/v1/builds", build)
    ids["image"] = built["image_id"]
    ids["build"] = lab.ask("GET", "/builds")["items"][0]["id"]
    job = "submit", "--no-files", "--cpu=0.01", "--name=train", "--env=RATE=1", "--image=tools"
    ids["job"] = lab.run("ada", *job, "sh", "-c", f"echo {MARK}; exit 3")
    sandbox = {"image_id": ids["image"], "timeout_s": 1_800}
    ids["sandbox"] = lab.ask("POST", "/sandboxes", sandbox)["id"]
    wait_for("the job failed", lambda: lab.ask("GET", f"/jobs/{ids['job']}")["state"] == "failed")


@pytest.fixture(scope="module")
def _lab(host: DaemonProcess, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    roles = {"ada": "user", "bob": "user", "cleo": "user", "vera": "viewer"}
    with ExitStack() as stack:
        lab = Lab(
            {name: stack.enter_context(person(host, name, e)) for name, e in roles.items()}, {}
        )
        host.client().request("PATCH", "/api/v1/cluster/policy", {"ownership": True})
        host.client().request("PATCH", "/api/v1/shares/groups/vision", {})
        for name in ("ada", "bob"):
            host.client().request("PATCH", f"/api/v1/shares/users/{name}", {"group": "vision"})
        _fill(lab, tmp_path_factory.mktemp("ada"))
        yield lab


@pytest.fixture
def lab(_lab: Lab) -> Lab:
    """The lab, in which nothing is shared."""
    for kind in SHARED_KINDS:
        _lab.share(kind, "none")
    return _lab


def button(place: Page | Locator, name: str) -> Locator:
    return place.get_by_role("button", name=name, exact=True)


def settle(page: Page) -> None:
    """Wait until the page's parts have their answers. A refused request then fails the test."""
    expect(page.locator(".waiting")).to_have_count(0)
    page.wait_for_timeout(300)
    expect(page.locator(".waiting, .failure, .toast.bad")).to_have_count(0)


@pytest.mark.long
def test_one_dialog_shares_every_kind_in_the_words_of_hostctl(tab: Tabs, lab: Lab) -> None:
    ada = tab(user="ada")
    for kind in SHARED_KINDS:
        page = ada.open(lab.page_of(kind))
        button(page, "Share").click()
        dialog = page.locator("dialog")
        expect(dialog).to_contain_text("It is shared with nobody")
        dialog.get_by_label("User name").fill("cleo")
        button(dialog, "Share").click()
        expect(dialog.get_by_role("listitem")).to_contain_text(["cleo (read)"])
        assert lab.grants(kind) == {"cleo": "read"}, kind

        dialog.get_by_role("combobox", name="With").select_option("@vision")
        dialog.get_by_label("To change").check()
        words = shlex.split(dialog.locator("code").inner_text())
        lab.run("ada", *words[1:])
        expect(dialog.get_by_role("listitem")).to_contain_text(["@vision (change)", "cleo (read)"])
        manual = " ".join(lab.run("ada", *words[1:3], "--help").split())
        for level in dialog.locator("label:has([type=radio])").all():
            assert level.inner_text().partition(" may ")[2].removesuffix(".") in manual, kind

        button(dialog, "Remove cleo").click()
        expect(dialog.get_by_role("listitem")).to_have_count(1)
        assert lab.grants(kind) == {"@vision": "change"}, kind
        button(dialog, "Remove all").click()
        expect(dialog).to_contain_text("It is shared with nobody")
        assert lab.grants(kind) == {}, kind


def test_the_dialog_shows_present_values_notes_and_errors(tab: Tabs, lab: Lab) -> None:
    lab.run("ada", "job", "share", "train", "--with", "bob", "--change", "--variables")
    ada = tab(user="ada", bypass_csp=True)
    page = ada.open(lab.page_of("job"))
    dialog = page.locator("dialog")
    button(page, "Share").click()
    dialog.get_by_label("User name").fill("bob")
    expect(dialog.get_by_label("To change")).to_be_checked()
    expect(dialog.get_by_label("values of its variables")).to_be_checked()
    dialog.get_by_label("To read").check()
    found = violations(page, "dialog", [(390, "dark"), (1400, "light")])
    assert found == {}, json.dumps(found, indent=1)
    button(dialog, "Back").click()
    assert lab.grants("job") == {"bob": "change"}

    button(page, "Share").click()
    expect(dialog.get_by_label("User name")).to_have_value("")
    dialog.get_by_label("User name").fill("nobody-here")
    button(dialog, "Share").click()
    expect(dialog.get_by_role("alert")).to_contain_text("nobody-here")
    dialog.get_by_role("combobox", name="With").select_option(label="the lab")
    button(dialog, "Share").click()
    expect(dialog.get_by_role("listitem").first).to_contain_text("the lab (read)")
    expect(dialog.get_by_role("alert")).to_have_count(0)
    expect(page.locator(".facts").first).to_contain_text("bob (change, with variables)")

    host_policy = lab.people["ada"].daemon.client()
    host_policy.request("PATCH", "/api/v1/cluster/policy", {"ownership": False})
    try:
        button(dialog, "Share").click()
        expect(dialog.get_by_role("status")).to_contain_text("Note: all is shared in this lab")
    finally:
        host_policy.request("PATCH", "/api/v1/cluster/policy", {"ownership": True})


@pytest.mark.parametrize("user", ["cleo", pytest.param("vera", marks=pytest.mark.long)])
def test_a_colleagues_private_things_have_calm_pages(tab: Tabs, lab: Lab, user: str) -> None:
    one = tab(user=user)
    for path in LISTS.split():
        page = one.open(path)
        settle(page)
        assert MARK not in page.content(), path
    expect(one.open("/queue?all=1").get_by_role("row", name="train")).to_contain_text("(private)")
    page.keyboard.press("/")
    page.get_by_role("combobox").fill("greet function")
    page.get_by_role("option", name="ada/report.greet").click()
    expect(page.locator(".private")).to_contain_text("This function is private")

    through = {"container": "app", "build": "image"}
    for kind in ("job", "app", "call", "container", "build", "volume", "image", "sandbox"):
        page = one.open(f"{lab.page_of(kind)}?tab=logs")
        shared = through.get(kind, kind)
        target = "data" if kind == "volume" else lab.ids[shared]
        command = f"{'calls' if kind == 'call' else shared} share {target} --with {user}"
        expect(page.locator(".private")).to_contain_text(f"This {kind} is private, and ada can")
        expect(page.locator(".private code")).to_have_text(f"hostctl {command}")
        settle(page)
        expect(page.locator(".command, .lines, .page-head button")).to_have_count(0)
        assert MARK not in page.content(), kind


@pytest.mark.long
def test_the_command_on_a_private_page_opens_it(tab: Tabs, lab: Lab) -> None:
    cleo = tab(user="cleo")
    contents = {
        "job": MARK,
        "call": MARK,
        "container": MARK,
        "image": MARK,
        "volume": "report.py",
        "sandbox": "Isolation",
    }
    for kind, text in contents.items():
        page = cleo.open(lab.page_of(kind))
        lab.run("ada", *shlex.split(page.locator(".private code").inner_text())[1:])
        expect(page.locator("main")).to_contain_text(text)
        expect(page.locator(".private")).to_have_count(0)
        settle(page)


@pytest.mark.long
@pytest.mark.parametrize("user", ["cleo", "vera"])
def test_a_reader_opens_every_tab_without_a_refusal(tab: Tabs, lab: Lab, user: str) -> None:
    for kind in SHARED_KINDS:
        lab.share(kind, "read")
    one = tab(user=user)
    for kind in (*SHARED_KINDS, "container"):
        page = one.open(lab.page_of(kind))
        settle(page)
        for each in page.get_by_role("tab").all():
            each.click()
            settle(page)
    settle(one.open(f"{lab.page_of('app')}/greet?tab=try"))
    settle(one.open("/images"))


@pytest.mark.long
def test_a_refused_request_is_not_repeated(tab: Tabs, lab: Lab) -> None:
    cleo, refused = tab(user="cleo"), list[str]()
    cleo.page.on("response", lambda each: refused.append(each.url) if each.status == 403 else None)
    page = cleo.open(f"/compare?jobs={lab.ids['job']}")
    expect(page.locator(".failure")).to_contain_text("ada can share it")
    expect(page.get_by_role("button", name="Remove train")).to_be_visible()
    expect(page.get_by_label("Add a job")).not_to_contain_text("ada")
    for _ in range(4):  # The page's header asks for the hosts at each notice.
        with page.expect_response("**/api/v1/hosts"):
            pass
    assert 1 <= len(refused) <= 2, "once as an open job, and once as an ended one"
    cleo.wrong[:] = [each for each in cleo.wrong if "403" not in each]


@pytest.mark.long
def test_buttons_follow_the_access(tab: Tabs, lab: Lab) -> None:
    for kind in SHARED_KINDS:
        lab.share(kind, "read", "cleo")
        lab.share(kind, "change", "@vision")
    app = lab.page_of("app")
    of_changers_and_owners = {
        f"{app}?tab=versions": (["Stop", "Go back"], ["Share"]),
        f"{app}/greet": (["Scale"], []),
        "/schedules": (["Run now", "Pause"], []),
        "/queue?all=1&q=train": (["Rerun"], []),
        lab.page_of("job"): (["Rerun", "Change and resubmit"], ["Share", "Keep"]),
        lab.page_of("container"): (["Stop"], []),
        lab.page_of("sandbox"): (["End", "Snapshot"], ["Share"]),
        lab.page_of("image"): (["Delete"], ["Share"]),
        lab.page_of("volume"): (["Remove"], ["Share", "Delete", "Change kind"]),
        "/secrets": (["Replace"], ["Share", "Delete"]),
        "/objects": ([], ["Share", "Delete"]),
    }
    for user in ("bob", "cleo"):
        one = tab(user=user)
        for path, (of_changers, of_owners) in of_changers_and_owners.items():
            page = one.open(path)
            settle(page)
            for name in of_changers:
                expect(button(page, name)).to_be_enabled(enabled=user == "bob")
            for name in of_owners:
                expect(button(page, name)).to_be_disabled()
        page = one.open(f"{lab.page_of('container')}?tab=files")
        expect(page.locator("main")).to_contain_text("only ada and operators")

    bob = tab(user="bob")
    page = bob.open(lab.page_of("job"))
    button(page, "Change and resubmit").click()
    expect(page.locator("dialog").get_by_label("Retries")).to_be_visible()
    expect(page.locator("dialog textarea")).to_have_count(0)
    button(page, "Back").click()
    act(page, "Change and resubmit", **{"Time limit": "2"})
    assert lab.ask("GET", f"/jobs/{lab.ids['job']}")["time_s"] == 7_200
    button(bob.open("/schedules"), "Pause").click()
    expect(button(page, "Resume")).to_be_enabled()
    bob.open(lab.page_of("sandbox")).get_by_label("Command").fill("ls /")
    button(page, "Run").click()
    expect(page.locator(".commands")).to_contain_text(MARK)


def test_a_colleagues_namesake_is_called_and_named_exactly(
    tab: Tabs, lab: Lab, tmp_path: Path
) -> None:
    _deploy(lab, "cleo", tmp_path, "of cleo")
    lab.run("cleo", "volume", "create", "data")
    try:
        lab.share("app", "read", "cleo")
        lab.share("volume", "read", "cleo")
        cleo = tab(user="cleo")
        page = cleo.open(f"{lab.page_of('app')}/greet?tab=try")
        button(page, "Call").click()
        expect(page.locator(".try pre")).to_have_text(f'"{MARK}"')
        words = shlex.split(page.locator(".as-command code").inner_text().replace("JSON", "[]"))
        assert MARK in lab.run("cleo", *words[1:])
        expect(cleo.open(lab.page_of("volume")).locator("tbody")).to_contain_text("report.py")
        words = shlex.split(page.locator(".as-command code").inner_text())
        assert "report.py" in lab.run("cleo", *words[1:])

        button(cleo.open("/queue"), "New job").click()
        dialog = page.locator("dialog")
        dialog.get_by_label("ada/data (read-only)").check()
        dialog.get_by_label("data", exact=True).check()
        expect(dialog).to_contain_text("--volume ada/data:/mnt/ada-data:ro")
        script = "ls /mnt/ada-data; touch /mnt/data/own /mnt/ada-data/other"
        dialog.get_by_label("Command").fill(script)
        button(dialog, "New job").click()
        expect(page.locator(".lines")).to_contain_text("report.py")
        expect(page.locator(".lines")).to_contain_text("other': Read-only file system")
        expect(page.locator(".lines")).not_to_contain_text("own'")
    finally:
        lab.run("cleo", "app", "stop", "report", "--yes")
        lab.run("cleo", "volume", "delete", "data", "--yes")


@pytest.mark.long
def test_the_printed_call_works_for_an_owner_whose_name_has_a_dot(
    tab: Tabs, lab: Lab, host: DaemonProcess, tmp_path: Path
) -> None:
    with person(host, "d.knuth") as lab.people["d.knuth"]:
        _deploy(lab, "d.knuth", tmp_path, "of knuth")
        lab.run("d.knuth", "app", "share", "report", "--with", "bob")
        [app] = [e["id"] for e in lab.ask("GET", "/apps")["items"] if e["owner"] == "d.knuth"]
        try:
            page = tab(user="bob").open(f"/apps/{app}/greet?tab=try")
            command = "hostctl call d.knuth/report.greet JSON -e main"
            expect(page.locator(".as-command code")).to_have_text(command)
            assert "of knuth" in lab.run("bob", *command.replace("JSON", "[]").split()[1:])
            assert "greet" in lab.run("bob", "function", "show", "d.knuth/report.greet")
        finally:
            lab.run("d.knuth", "app", "stop", "report", "--yes")


def test_no_form_preselects_a_colleagues_image(tab: Tabs, lab: Lab) -> None:
    lab.ask("POST", f"/sandboxes/{lab.ids['sandbox']}/snapshot")
    admin = tab()
    for path, kind in (("/queue", "job"), ("/workspaces", "workspace"), ("/sandboxes", "sandbox")):
        page = admin.open(path)
        button(page, f"New {kind}").click()
        image = page.locator("dialog").get_by_label("Image")
        expect(image).to_contain_text("ada/tools")
        expect(image.locator("option:checked")).to_contain_text("Debian with Python")
        expect(page.locator("dialog .ticks")).to_have_count(0)
