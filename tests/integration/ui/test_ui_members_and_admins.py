"""The menu, first steps, models and the admin's tabs, as a member and as an admin use them."""

import json
import re
import urllib.request
from contextlib import closing
from urllib.parse import urljoin

import pytest
from playwright.sync_api import expect

from hostd.sdk.client import Client
from tests.browser import Tab, act, violations
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.fakes import model_engine
from tests.gpu_lab import give_gpus
from tests.model_lab import serve
from tests.unix_accounts import person

MARKUP = "<img src=x onerror=document.title='owned'>"
PHONE = {"width": 390, "height": 800}
ADMINS_TABS = ("invitations", "workspaces", "shares", "settings", "storage")
ADDRESSES_OF_0_3 = {
    "/": "My work",
    "/jobs": "Queue",
    "/welcome": "First steps",
    "/objects": "Dicts and queues",
    "/gpus": "GPUs",
    "/admin?tab=tokens": "Admin",
    "/admin?tab=members": "Admin",
    **{
        f"/{name.lower()}": name
        for names in (
            "Queue Workspaces Apps Calls Containers Sandboxes Schedules Endpoints Images",
            "Builds Volumes Secrets Hosts Cloud Usage Events Admin",
        )
        for name in names.split()
    },
}


@pytest.fixture(scope="module")
def host(tmp_path_factory, _own_network):
    ports = {f"{name}.listen": f"127.0.0.1:{free_port()}" for name in ("api", "web")}
    made = DaemonProcess(shared_data_dir(), **ports, **{"limits.results_days": 14})
    give_gpus(made, tmp_path_factory.mktemp("gpus"))
    with made:
        yield made


@pytest.fixture(scope="module")
def api(host):
    return lambda method, path, body=None: host.client().request(method, f"/api/v1{path}", body)


@pytest.fixture(scope="module")
def ada(host):
    with person(host, "ada") as made:
        yield made


@pytest.fixture(scope="module")
def image(ada):
    build = {"recipe": {"steps": [{"op": "from", "image": "debian_slim"}]}, "name": "plain"}
    return list(ada.client.lines("POST", "/api/v1/builds", build))[-1]["image_id"]


@pytest.fixture(scope="module")
def _model(ada):
    ada.run("volume", "create", "engines").check_returncode()
    ada.run("volume", "put", "engines", model_engine.__file__, "e.py").check_returncode()
    command = "--engine", "command", "--", f'exec python "$MODEL_PATH" "{MARKUP}"'
    serve(ada, "volume:engines/e.py", "--name", "lab/chat", "--cpu", "0.1", *command)


def send(page, prompt):
    page.get_by_label("Prompt").fill(prompt)
    page.get_by_role("button", name="Send").dblclick()  # It must count as one turn.


def test_a_member_has_eight_entries_and_every_old_address_works(tab, ada):
    one = tab(user="ada")
    menu = ["My work", "Workspaces", "Queue", "Models", "Apps", "Data", "Hosts", "Usage"]
    expect(one.page.locator("nav.places a:not(.brand)")).to_have_text(menu)
    for address, title in ADDRESSES_OF_0_3.items():
        page = one.open(address)
        expect(page.locator("h1")).to_have_text(title)
        expect(page.locator(".waiting, .failure")).to_have_count(0)
    expect(one.open("/admin?tab=settings").locator(".empty")).to_contain_text("Only admins")


def test_first_steps_make_a_workspace_and_a_job_and_an_admin_stops_the_workspace(tab, ada, image):
    one = tab(user="ada")
    page = one.open("/welcome")
    page.get_by_role("button", name="New workspace").click()
    page.get_by_label("Name").fill("thesis")
    page.get_by_label("Cores").fill("0.1")
    page.get_by_label("Image").select_option("plain")
    page.locator("dialog").get_by_role("button", name="New workspace").click()
    expect(page.locator(".first .state").first).to_contain_text("done")
    act(page, "New job", Command=f'echo "{MARKUP}" $(ls /dev/nvidia[0-9] | wc -l)', GPUs="2")
    expect(page.locator(".lines")).to_contain_text(f"{MARKUP} 2")
    expect(one.open("/").locator(".queue")).to_contain_text("<img src=x")
    expect(page.locator("main img")).to_have_count(0)
    expect(page.get_by_role("row").filter(has_text="thesis")).to_contain_text("running")

    act(tab().open("/admin?tab=workspaces"), "Stop", row="ada/thesis")
    assert ada.ask("GET", "/workspaces/thesis")["state"] == "stopped"


@pytest.mark.usefixtures("_model")
def test_a_models_answer_streams_stays_text_and_counts_as_the_members_use(tab):
    page = tab(user="ada").open("/models")
    send(page, "hello")
    expect(page.locator(".answer")).to_have_text(f"{MARKUP}!")
    expect(page.locator("main img")).to_have_count(0)
    use = page.get_by_role("region", name="use").get_by_role("cell")
    expect(use).to_have_text(["lab/chat", "ada", "1", "5", "2"])
    send(page, "hold")
    expect(page.locator(".answer")).to_have_text([f"{MARKUP}!", MARKUP])
    models = page.get_by_role("region", name="models")
    expect(models).to_contain_text("1 request running")
    page.get_by_role("button", name="Stop").click()
    expect(models).to_contain_text("0 requests running")
    send(page, "repeat")
    turns = f"user: hello|assistant: {MARKUP}!|user: hold|assistant: {MARKUP}|user: repeat!"
    expect(page.locator(".answer").nth(2)).to_have_text(turns)
    page.get_by_role("button", name="New chat").click()
    send(page, "repeat")
    expect(page.locator(".answer")).to_have_text(["user: repeat!"])


@pytest.mark.usefixtures("_model")
@pytest.mark.long
def test_a_key_from_the_page_opens_the_address_on_the_page(tab):
    page = tab(user="ada").open("/models")
    page.get_by_role("button", name="New key").click()
    env = dict(re.findall(r"export (\w+)=(\S+)", page.locator("dialog pre").inner_text()))
    headers = {"Authorization": f"Bearer {env['OPENAI_API_KEY']}"}
    request = urllib.request.Request(f"{env['OPENAI_BASE_URL']}/models", headers=headers)
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(request, timeout=60) as answer:
        assert [each["id"] for each in json.load(answer)["data"]] == ["lab/chat"]


@pytest.mark.usefixtures("_model")
@pytest.mark.long
def test_an_engine_that_refuses_or_dies_is_shown_as_an_error(tab):
    one = tab(user="ada")
    page = one.open("/models")
    send(page, "refuse")
    expect(page.get_by_role("alert")).to_contain_text("the prompt is too long")
    send(page, "die")
    expect(page.get_by_role("alert")).to_contain_text("in the middle of this answer")
    one.wrong.clear()  # The browser notes the refusal.


def test_an_admin_changes_and_resets_a_setting_whose_value_stays_text(tab, host):
    one = tab()
    page = one.open("/admin?tab=settings")

    def press(key, button, value=None):
        entry = page.locator("li", has=page.get_by_text(key, exact=True))
        entry.get_by_role("button", name=button).click()
        if value is not None:
            page.get_by_label("Value").fill(value)
        page.locator("dialog").get_by_role("button", name=button).click()
        return entry.locator("> div:not(.actions)").last

    expect(press("mail.user", "Change", MARKUP)).to_contain_text(MARKUP)
    expect(page.locator("main img")).to_have_count(0)
    expect(press("mail.user", "Reset")).to_contain_text("default")
    expect(press("limits.results_days", "Change", "4w")).to_contain_text("(command line): 14")
    assert re.search(r"results_days +28 ", host.hostctl("cluster", "settings").stdout)
    press("limits.job_days", "Change", "3651")
    expect(page.get_by_role("alert")).to_contain_text("expected 0 to 3650")
    page.close()  # The question about the value's effect may be refused later.
    one.wrong.clear()  # The browser notes the refusal.


def test_a_shorter_retention_shows_what_it_deletes_before_it_is_set(tab):
    page = tab().open("/admin?tab=settings")
    effect = {"deletes": 2, "text": "it deletes 2 finished jobs"}  # This lab has no old jobs.
    page.route(re.compile(r"job_days/effect\?value=1w$"), lambda route: route.fulfill(json=effect))
    entry = page.locator("li", has=page.get_by_text("limits.job_days", exact=True))
    entry.get_by_role("button", name="Change").click()
    page.get_by_label("Value").fill("1w")
    expect(page.locator("dialog")).to_contain_text(effect["text"])


def test_an_admin_invites_people_and_sees_who_has_not_accepted(tab, host, api):
    page = tab().open("/admin?tab=invitations")
    act(page, "Invite people", **{"User names": "bob, cleo"})
    links = dict(map(str.split, page.locator("dialog pre").inner_text().splitlines()))
    page.get_by_role("button", name="Done").click()
    api("POST", "/invitations/accept", {"code": links["bob"].partition("#")[2]})
    expect(page.locator("tbody strong")).to_have_text(["cleo"])
    (token,) = (each for each in api("GET", "/tokens")["items"] if each["user"] == "bob")
    assert token["expires_at_us"] > token["created_at_us"] + 80 * 86_400e6


def test_demoting_an_admin_lists_their_members_and_the_events_can_be_searched(tab, host, api):
    api("POST", "/users", {"name": "boss", "role": "admin"})
    token = api("POST", "/tokens", {"user": "boss"})["token"]
    page = tab().open("/admin?tab=users")
    with closing(Client(url=urljoin(page.url, "/").rstrip("/"), token=token)) as boss:
        made = boss.request("POST", "/api/v1/invitations", {"people": [{"name": "dora"}]})
    api("POST", "/invitations/accept", {"code": made["items"][0]["code"]})
    row = page.get_by_role("row").filter(has=page.locator("strong", has_text="boss"))
    row.get_by_role("button", name="Change role").click()
    page.locator("dialog select").select_option("user")
    page.locator("dialog").get_by_role("button", name="Change role").click()
    expect(page.locator(".notes")).to_contain_text("review dora (user)")

    page.goto(urljoin(page.url, "/events"))
    page.get_by_label("About a person or thing").press_sequentially("boss")
    page.get_by_label("Text", exact=True).press_sequentially("role from")
    expect(page.locator("tbody tr:has(.clipped)")).to_have_count(1)
    expect(page.locator("tbody")).to_contain_text("changed user boss: role from admin to user")
    page.get_by_label("Before").fill("2020-01-31")
    expect(page.locator("main")).to_contain_text("No event matches")


@pytest.mark.long
def test_an_admin_sets_a_share_and_lifts_one_cap(tab, api):
    page = tab().open("/admin?tab=shares")
    act(page, "Set a share", **{"or @group": "@vision", "Weight": "2", "at once": "0"})
    expect(page.get_by_role("row").filter(has_text="@vision")).to_contain_text("at most 0 GPUs")
    act(page, "Change", row="@vision", **{"at once": ""})
    [rule] = [each["rule"] for each in api("GET", "/shares")["items"] if each["name"] == "vision"]
    assert rule["gpus_max"] is None
    assert rule["weight"] == 2


def test_the_queue_shows_the_whole_reason_on_a_phone(tab, ada, image):
    job = {"name": "later", "image_id": image, "command": ["true"], "is_held": True}
    first = ada.ask("POST", "/jobs", job | {"name": "a-long-preparation-of-the-data-set"})
    wanted = job | {"is_held": False, "dependency": f"afterok:{first['id']}"}
    ada.ask("POST", "/jobs", wanted)
    page = tab(user="ada", viewport=PHONE).open("/queue?q=later")
    [waiting] = ada.ask("GET", "/jobs?name=later")["items"]
    reason = page.get_by_text(waiting["remark"] or waiting["reason"])
    expect(reason).to_be_in_viewport(ratio=1)
    assert reason.evaluate("cell => cell.scrollHeight <= cell.clientHeight")


@pytest.mark.long
def test_hosts_show_their_driver_on_a_phone_too(tab, api):
    page = tab(viewport=PHONE).open("/hosts")
    shown = page.get_by_text("compute capability")
    expect(shown).to_be_in_viewport()
    gpu = api("GET", "/gpus")["items"][0]
    words = "driver {driver_version}, CUDA {cuda_version}, compute capability {compute_capability}"
    expect(shown).to_have_text(words.format(**gpu))


@pytest.mark.long
def test_storage_shows_the_copies_and_the_last_backup(browser, tmp_path):
    """It has a host of its own, whose backup is small."""
    settings = {"api.listen": "127.0.0.1:0", "runtime.subnet": "10.118.0.0/16"}
    with DaemonProcess(tmp_path / "data", **settings) as empty:
        one = Tab(browser, empty)
        with one.context:
            page = one.open("/admin?tab=storage")
            facts = page.locator(".facts div")
            expect(facts.filter(has_text="Copies of each").locator("dd")).to_have_text("1")
            expect(page.locator("main")).to_contain_text("The lab makes no backups")
            (destination := tmp_path / "backups").mkdir()
            plan = {
                "destination": str(destination),
                "passphrase": "a long passphrase",
                "every_s": 0,
            }
            empty.client().request("PATCH", "/api/v1/backups", plan)
            page.get_by_role("button", name="Back up now").click()
            expect(facts.filter(has_text="Last backup").locator("time")).to_be_visible()


@pytest.mark.long
@pytest.mark.usefixtures("_model")
def test_the_pages_can_be_read_by_all_when_they_have_content(tab, api):
    api("GET", "/cluster/copies?fresh=1")  # The page gets an error until the first count.
    found = {}
    for user, paths in (
        ("ada", ("/", "/welcome", "/models")),
        ("", [f"/admin?tab={each}" for each in ADMINS_TABS]),
    ):
        one = tab(user=user, bypass_csp=True)
        for path in paths:
            found |= violations(one.open(path), path, [(1400, "light"), (390, "dark")])
    assert found == {}, json.dumps(found, indent=1)
