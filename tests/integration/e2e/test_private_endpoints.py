"""A web endpoint asks who you are: tokens, printed links, browsers, and each person's address."""

import asyncio
import json
import re

import aiohttp
import pytest
from playwright.sync_api import expect

from hostd.errors import AlreadyExistsError, PermissionDeniedError
from tests.browser import open_browser
from tests.support.endpoint_lab import NAMES, endpoint_lab, fetch

pytestmark = pytest.mark.main_path

PROGRAM = """
import json, urllib.error, urllib.request, hostd
app = hostd.App("{name}")

async def answer(scope, receive, send):
    if scope["type"] == "websocket":
        await receive()
        await send(dict(type="websocket.accept"))
        while (message := await receive())["type"] == "websocket.receive":
            await send(dict(type="websocket.send", text=message["text"]))
    elif scope["type"] == "http":
        size, more = 0, True
        while more:
            message = await receive()
            size, more = size + len(message.get("body", b"")), message.get("more_body")
        seen = dict(app="{name}", size=size, path=scope["path"], query=scope["query_string"].decode())
        seen["headers"] = [b": ".join(each).decode() for each in scope["headers"]]
        headers = [(b"content-type", b"text/plain")]
        await send(dict(type="http.response.start", status=200, headers=headers))
        await send(dict(type="http.response.body", body=json.dumps(seen).encode()))

@app.function(cpu=0.05)
@hostd.concurrent(max_inputs=20)
@hostd.asgi_app({options})
def page():
    return answer

@app.function(cpu=0.05)
def visit(label: str):
    from hostd.sdk.web_relay import offer
    offer(url := page.get_web_url().split("/web/")[0] + "/web/" + label + "/")
    try:
        return urllib.request.urlopen(url).status
    except urllib.error.HTTPError as error:
        return error.code
"""
BOARD = PROGRAM.format(name="board", options="custom_domains=['board.apps.test']")
ECHO = """(url) => new Promise((done) => {
  const socket = new WebSocket(url.replace("http", "ws"));
  socket.onopen = () => socket.send("echo");
  socket.onmessage = (message) => done(message.data);
  socket.onerror = () => done("refused");
})"""
UPLOAD = """() => fetch("up", {method: "POST", body: new Uint8Array(3e6)}).then((r) => r.json())"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    folder = tmp_path_factory.mktemp("programs")
    with endpoint_lab(folder, **{"web.custom_domains": "apps.test"}) as made:
        made.printed = made.deploy("ada", BOARD)[0]
        made.board = f"{made.web}/web/board-page/"
        made.deploy("eve", PROGRAM.format(name="open", options="requires_proxy_auth=False"))
        yield made


@pytest.fixture(scope="module")
def browser():
    with open_browser(flags=[f"--host-resolver-rules={NAMES}"]) as opened:
        yield opened


def seen_by_app(page):
    expect(page.locator("body")).to_contain_text('"headers"')
    return json.loads(page.locator("pre").inner_text())


@pytest.mark.parametrize(
    ("who", "status"), [("ada", 200), ("olga", 200), ("eve", 403), ("vic", 403)]
)
def test_a_token_opens_the_endpoint_for_its_owner_and_operators(lab, who, status):
    assert fetch(lab.board, lab.bearer(who))[0] == status


def test_only_an_endpoint_that_says_so_is_public(lab):
    assert [fetch(each)[0] for each in (lab.board, f"{lab.web}/web/open-page/")] == [401, 200]


def test_doctor_lists_the_public_endpoints(lab):
    checks = {each["id"]: each["found"] for each in lab.root("GET", "/doctor")["items"]}
    assert checks["public-endpoints"].endswith(": open-page (eve's app open)")


def test_a_refusal_names_the_owner_and_the_command_that_shares(lab):
    problem = json.loads(fetch(lab.board, lab.bearer("eve"))[1])
    assert "belongs to ada" in problem["detail"]
    assert re.search(r"hostctl app share \S+ --with eve", problem["hint"])


def test_a_proxy_auth_token_opens_what_its_maker_may_open(lab):
    def status(who):
        token = lab.ask(who, "POST", "/proxy-tokens", {})
        return fetch(lab.board, {"Modal-Key": token["id"], "Modal-Secret": token["secret"]})[0]

    assert [status("ada"), status("eve")] == [200, 403]


def test_a_printed_link_works_repeatedly_and_the_app_does_not_see_it(lab):
    code = lab.printed.split("/")[-2]
    answers = [fetch(lab.printed + rest) for rest in ("", "x?a=1", "/x")]
    assert [json.loads(text)["path"] for _, text in answers] == [
        f"/web/board-page/{rest}" for rest in ("", "x", "x")
    ]
    assert not any(code[-20:] in text for _, text in answers)


def test_a_link_opens_nothing_else(lab):
    lab.deploy("ada", PROGRAM.format(name="second", options=""))
    assert fetch(lab.printed.replace("board-page", "second-page"))[0] == 401
    code = lab.printed.split("/")[-2].removeprefix("_hostd-")
    own_page = {"Origin": lab.api, "Content-Type": "application/json"}
    assert (
        fetch(f"{lab.api}/api/v1/session", own_page, json.dumps({"code": code}).encode())[0] == 401
    )


def test_a_link_ends_with_the_token_that_has_printed_it(lab):
    token = lab.new_token("ada")
    link = lab.ask(token["token"], "POST", "/endpoints/board-page/links")["url"]
    assert fetch(link)[0] == 200
    lab.root("DELETE", f"/tokens/{token['id']}")
    assert fetch(link)[0] == 401


def test_a_stranger_gets_no_link(lab):
    with pytest.raises(PermissionDeniedError, match="belongs to ada"):
        lab.ask("eve", "POST", "/endpoints/board-page/links")


def test_code_in_a_container_opens_its_owners_endpoints_and_no_others(lab):
    def status(who, app):
        call = {"args": ["board-page"], "wait_s": 55}
        return lab.ask(who, "POST", f"/call/main/{app}/visit", call)["result"]

    assert [status("ada", "board"), status("eve", "open")] == [200, 403]


def test_sharing_with_the_lab_lets_users_in_but_no_viewers(lab):
    lab.share("share", "board-page")
    statuses = [fetch(lab.board, lab.bearer(who))[0] for who in ("eve", "vic")]
    lab.share("unshare", "board-page")
    assert statuses == [200, 403]


@pytest.mark.parametrize("who", ["bo", "vic"])
def test_sharing_lets_somebody_in_and_unsharing_closes_their_websocket(lab, who):
    async def converse():
        async with (
            aiohttp.ClientSession(headers=lab.bearer(who)) as session,
            session.ws_connect(lab.board) as socket,
        ):
            await socket.send_str("echo")
            assert await socket.receive_str(timeout=60) == "echo"
            await asyncio.to_thread(lab.share, "unshare", "board-page", who)
            await socket.receive(timeout=60)
            return socket.closed

    lab.share("share", "board-page", who)
    assert asyncio.run(converse())
    assert fetch(lab.board, lab.bearer(who))[0] == 403


def test_a_second_owner_of_a_name_gets_an_address_of_their_own(lab):
    [link] = lab.deploy("bo", PROGRAM.format(name="board", options=""))
    assert link.startswith(f"{lab.web}/web/board-page-bo/")
    assert lab.root("GET", "/endpoints/board-page")["custom_urls"]  # It is still ada's.


def test_a_teammates_deploy_keeps_the_address(lab):
    lab.deploy("ada", PROGRAM.format(name="team", options="label='ours'"))
    lab.share("share", "ours", "bo", "--change")
    [link] = lab.deploy("bo", PROGRAM.format(name="team", options="label='ours', rate_limit=9"))
    assert (link.split("/")[4], fetch(link)[0]) == ("ours", 200)


def test_a_generated_label_never_takes_a_colleagues_address_and_is_kept(lab):
    def deploy(who, app, function, **web):
        spec = {"name": function, "image_id": image, "module": "m", "qualname": "f"}
        functions = [{**spec, "web": {"kind": "asgi", **web}}]
        untested = {"name": app, "functions": functions, "wait_s": 0}  # The module does not exist.
        made = lab.ask(who, "POST", "/deployments", untested)
        listed = lab.root("GET", "/endpoints")["items"]
        return next((e["id"], e["app_id"]) for e in listed if e["app_id"] == made["app"]["id"])

    app_id = lab.root("GET", "/endpoints/board-page")["app_id"]
    image = lab.root("GET", f"/apps/{app_id}")["functions"][0]["image_id"]
    first, first_app = deploy("ada", "a-b", "c")
    assert (first, deploy("ada", "a", "b-c")[0]) == ("a-b-c", "a-b-c-ada")
    lab.root("POST", f"/apps/{first_app}/stop")
    assert deploy("ada", "a", "b-c", rate_limit=5)[0] == "a-b-c-ada"
    with pytest.raises(AlreadyExistsError, match="board-page belongs to ada's app board"):
        deploy("ada", "third", "f", label="board-page")
    assert deploy("ada", "third", "f", address="board-page")[0] == "third-f"


def test_each_persons_undeployed_app_has_an_address_of_its_own(lab):
    for who in ("bo", "ada"):
        program = PROGRAM.format(name="draft", options="label='draft'")
        program += "@app.local_entrypoint()\ndef main():\n    print(page.get_web_url())\n"
        assert f"/web/draft-{who}-dev/" in lab.run(who, "run", lab.write(program) + "::main").stdout


@pytest.mark.parametrize(
    "address", ["127.0.0.1:{}/web/board-page", "board.apps.test:{}", "lab.test:{}/web/board-page"]
)
def test_a_browser_is_led_to_sign_in_and_back(lab, browser, address):
    page = lab.tab(browser)
    page.goto(f"http://{address.format(lab.port)}/deep/page?a=1&b=%2F")
    lab.sign_in(page, "ada")
    seen = seen_by_app(page)
    assert (seen["path"].endswith("/deep/page"), seen["query"]) == (True, "a=1&b=%2F")
    assert "WyJ" not in json.dumps(seen) + page.url + page.evaluate("document.cookie")
    assert page.evaluate(UPLOAD)["size"] == 3_000_000
    assert page.evaluate(ECHO, page.url) == "echo"


def test_a_printed_link_lets_a_browser_in_and_leaves_its_address(lab, browser):
    page = lab.tab(browser)
    page.goto(lab.printed)
    assert seen_by_app(page)["app"] == "board"
    assert page.url == f"http://board-page.localhost:{lab.port}/"


def test_the_web_ui_leads_a_signed_in_browser_in(lab, browser):
    page = lab.tab(browser, "ada")
    page.goto(f"{lab.api}/endpoints")
    with page.context.expect_page() as opened:
        page.get_by_role("link", name="board-page", exact=True).click()
    assert seen_by_app(opened.value)["app"] == "board"


def test_a_strangers_browser_is_told_whom_to_ask(lab, browser):
    page = lab.tab(browser, "eve")
    page.goto(lab.board)
    expect(page.locator("main")).to_contain_text("belongs to ada")


def test_a_cookie_ends_with_the_token_behind_the_session(lab, browser):
    token = lab.new_token("ada")
    page = lab.tab(browser, token["token"])
    page.goto(lab.board)
    seen_by_app(page)
    lab.root("DELETE", f"/tokens/{token['id']}")
    assert page.evaluate("fetch('.').then((r) => r.status)") == 401


@pytest.mark.parametrize("name", ["127.0.0.1", "lab.test"])
def test_another_apps_page_cannot_use_the_cookie(lab, browser, name):
    page = lab.tab(browser)
    page.goto(lab.printed.replace("127.0.0.1", name))
    assert seen_by_app(page)["path"] == "/"
    private = page.url
    page.goto(f"http://{name}:{lab.port}/web/open-page/")
    seen = seen_by_app(page)
    assert (seen["path"], "hostd" in json.dumps(seen["headers"])) == ("/", False)
    with page.expect_response(private) as answer:
        options = "{mode: 'no-cors', credentials: 'include', method: 'POST'}"
        page.evaluate(f"void fetch('{private}', {options})")
    assert answer.value.status == 401
    assert page.evaluate(ECHO, private) == "refused"
    assert page.goto(f"{private}web/open-page/").status == 404


def test_an_endpoints_own_port_leads_a_browser_to_sign_in_and_back(lab, browser):
    page = lab.tab(browser)
    page.goto(lab.printed.replace("127.0.0.1", "lab.test"))
    seen_by_app(page)
    bookmark = f"{page.url}deep?a=1"
    assert fetch(bookmark.replace("lab.test", "127.0.0.1"))[0] == 401
    page = lab.tab(browser)
    page.goto(bookmark)
    lab.sign_in(page, "ada")
    seen = seen_by_app(page)
    assert (seen["path"], seen["query"]) == ("/deep", "a=1")


def test_apps_that_share_an_origin_are_kept_apart_by_a_secret_path(lab, browser):
    origin = f"http://lab.test:{lab.port}"
    page = lab.tab(browser)
    page.route("**/_hostd-probe/*", lambda route: route.abort())  # As a firewall would.
    page.goto(lab.printed.replace(lab.web, origin))
    expect(page.locator("main")).to_contain_text("Ask an admin to open the ports")
    assert seen_by_app(page)["app"] == "board"
    secret = re.fullmatch(rf"{origin}/web/board-page/_hostd-(\w{{24}})/", page.url)[1]
    page.evaluate("location.href = '/web/open-page/_hostd-shared/'")
    expect(page.locator("body")).to_contain_text('"app": "open"')
    assert secret not in json.dumps(seen_by_app(page)) + page.evaluate("document.referrer")
    assert secret not in page.evaluate("navigation.entries().map((each) => each.url).join()")
    assert page.evaluate("fetch('/web/board-page/').then((r) => r.status)") == 401
    assert page.evaluate(ECHO, f"{origin}/web/board-page/") == "refused"
    worker = {"Service-Worker": "script", "Sec-Fetch-Mode": "same-origin"}
    assert fetch(f"{lab.web}/web/open-page/worker.js", worker)[0] == 403
