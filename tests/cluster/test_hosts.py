"""Three real hosts as one computer. Faults come last; each test leaves all hosts running."""

from __future__ import annotations

import asyncio
import json
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import aiohttp
import psutil
import pytest
from blake3 import blake3
from playwright.sync_api import expect

import hostd
from hostd.functions.adoption import CLAIM_S
from hostd.sdk.client import Client
from tests.browser import Tab, act, browser_of
from tests.bundle import bundle_of
from tests.cluster import jobs
from tests.cluster.lab import make_environment, wait_for
from tests.daemon_process import DaemonProcess

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.main_path]

PROGRAMS = Path(__file__).parent / "programs"
sys.path.insert(0, str(PROGRAMS))

ENDS = [DaemonProcess.kill9, pytest.param(DaemonProcess.stop, marks=pytest.mark.long)]


@pytest.fixture(scope="module", autouse=True)
def _all_hosts_vote(lab):
    """Each suite begins with another test of this module, and most of them end a host."""
    lab.wait_safe()


@pytest.fixture
def use(monkeypatch):
    """Point the SDK of this process at a host."""

    def point(host: DaemonProcess) -> None:
        monkeypatch.setenv("HOSTD_SOCKET", str(host.socket))

    return point


def test_any_host_answers_with_the_same_state(lab):
    seen = [
        {
            each["id"]: each["address"]
            for each in host.client().request("GET", "/api/v1/hosts")["items"]
        }
        for host in lab.hosts
    ]
    assert seen[0] == seen[1] == seen[2]
    assert len(seen[0]) == 3
    label = lab.hosts[2].hostctl("host", "label", next(iter(seen[0])), "rack=a")
    assert label.returncode == 0, label.stderr
    assert "rack=a" in lab.hosts[1].hostctl("host", "list").stdout


def test_leadership_moves_on_request_and_one_host_may_die(lab):
    wait_for(
        "three voters",
        lambda: "any 1 of 3 voters may die" in lab.hosts[2].hostctl("cluster", "check").stdout,
    )
    before = lab.leader()
    member = before.client().request("GET", "/api/v1/cluster/leader")["member"]
    asked = next(host for host in lab.hosts if host is not before)
    moved = asked.hostctl("cluster", "transfer-leader")
    assert moved.returncode == 0, moved.stderr
    assert member not in moved.stdout
    wait_for("the cluster", lambda: lab.is_whole(asked))


def listed(host, what):
    return host.client().request("GET", f"/api/v1/{what}")["items"]


def containers(host):
    """Those that take inputs. The program wants five with a core each: no two hosts have so many."""
    shown = host.client().request("GET", "/api/v1/containers")["items"]
    return [each for each in shown if each["state"] in ("idle", "busy")]


async def converse(path):
    """The subprotocol that an app chose, and the code with which it closed."""
    connector = aiohttp.UnixConnector(str(path))
    async with (
        aiohttp.ClientSession(connector=connector) as session,
        session.ws_connect("http://x/web/where-dev/", protocols=["chat"]) as socket,
    ):
        await socket.send_str("end")
        await socket.receive()
        return socket.protocol, socket.close_code


def test_map_started_on_a_follower_runs_on_several_hosts(lab, use):
    import spread

    use(lab.hosts[2])
    with spread.app.run():
        wait_for("all containers", lambda: len(containers(lab.hosts[1])) >= 5)
        got = list(spread.square.map(range(300), kwargs={"seconds": 0.02}))
        assert got == [n * n for n in range(300)]
        by_host = {each["host_id"]: each for each in containers(lab.hosts[1])}
        assert len(by_host) == 3
        # A command in a container of each host, asked from one of them.
        for each in by_host.values():
            done = lab.hosts[1].hostctl("exec", each["id"], "--", "echo", "here")
            assert (done.returncode, done.stdout) == (0, "here\n"), done.stderr
        # Web requests: through any host, to a container on any host.
        for host in lab.hosts:
            web = Client(socket_path=str(host.run_dir / "web.sock"))
            assert web.read("/web/where-dev/") == b"from a container"
            web.close()
            assert asyncio.run(converse(host.run_dir / "web.sock")) == ("chat", 4001)
        drained = next(host_id for host_id in by_host if host_id != host_id_of(lab.leader()))
        assert lab.hosts[1].hostctl("host", "drain", drained).returncode == 0
        wait_for(
            "the host is empty",
            lambda: (
                drained
                not in {
                    each["host_id"]
                    for each in lab.hosts[1].client().request("GET", "/api/v1/containers")["items"]
                }
            ),
        )
        assert spread.square.remote(3) == 9
        assert lab.hosts[1].hostctl("host", "uncordon", drained).returncode == 0


def test_queues_and_volumes_are_shared_by_all_hosts(lab, use):
    import sharing

    one, two = lab.hosts[0].client(), lab.hosts[2].client()
    queue = hostd.Queue.from_name("shared", create_if_missing=True, client=one)
    assert queue.len() == 0
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(hostd.Queue.from_name("shared", client=two).get, timeout=60)
        queue.put("through another host")
        assert waiting.result(60) == "through another host"
    use(lab.hosts[1])
    with sharing.app.run():
        assert all(sharing.note.map(range(6)))
    for client in (one, two):
        volume = hostd.Volume.from_name("notes", client=client)
        assert sorted(entry.path for entry in volume.listdir("/")) == list("012345")
        assert b"".join(volume.read_file("5")) == b"lab" * 1000


GREETS = """
import socket
server = socket.create_server(("", 7))
print("listening", flush=True)
server.accept()[0].send(b"!")
"""


@pytest.mark.extended
def test_sandboxes_run_on_several_hosts_and_outlive_a_leader(lab, use, tmp_path):
    """All is asked of one host, about a sandbox that is neither there nor on the leader."""
    import sharing

    asked, leader = lab.hosts[1], lab.leader()
    use(asked)
    near = {host_id_of(asked), host_id_of(leader)}
    wait_for("reports of all hosts", lambda: all(each["usage"] for each in listed(asked, "hosts")))
    made, hosts = [], {}
    while near.issuperset(hosts.values()):
        assert len(made) < 16, hosts
        made.append(hostd.Sandbox.create("sleep", "600", isolation="runc"))
        hosts = {each["id"]: each["host_id"] for each in listed(asked, "sandboxes")}
    far = made[-1]
    with far.open("/tmp/note", "w") as file:
        file.write("from outside")
    assert far.exec("cat", "/tmp/note").stdout.read() == "from outside"
    copy = hostd.Sandbox.create("cat", "/tmp/note", image=far.snapshot_filesystem())
    assert (copy.wait(), copy.stdout.read()) == (0, "from outside")
    with sharing.app.run():
        assert sharing.read_in_sandbox.remote(far.object_id, "/tmp/note") == "from outside"
    lines = iter(far.exec("python3", "-c", GREETS).stdout)
    assert next(lines) == "listening\n"
    with ExitStack() as stack:
        output = tmp_path / "forward"
        follow(stack, asked, output, "forward", far.object_id, "7", "--local-port", "0")
        address, port = wait_for("a port", output.read_text).split(":")
        with socket.create_connection((address, int(port)), 60) as connection:
            assert connection.recv(1) == b"!"
    assert list(lines) == []

    assert asked.hostctl("cluster", "transfer-leader").returncode == 0
    wait_for("another leader", lambda: lab.leader() is not leader)
    assert far.exec("cat", "/tmp/note").stdout.read() == "from outside"
    for each in made:
        each.terminate()
    wait_for("the cluster", lambda: lab.is_whole(asked))


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.extended
def test_inputs_of_a_lost_host_run_elsewhere_without_a_retry(lab, use, end):
    import spread

    leader = lab.leader()
    use(leader)
    victim = next(host for host in lab.hosts if host is not leader)
    victim_id = victim.client().request("GET", "/api/v1/status")["host_id"]
    with spread.app.run():
        results: list[int] = []

        def run() -> None:
            results.extend(spread.square.map(range(200), kwargs={"seconds": 0.1}))

        thread = threading.Thread(target=run)
        thread.start()
        wait_for(
            "the host works",
            lambda: any(
                each["host_id"] == victim_id and each["inputs_done"] for each in containers(leader)
            ),
        )
        end(victim)
        thread.join(60)
        assert results == [n * n for n in range(200)]
    victim.start()
    wait_for("the host is back", lambda: lab.is_whole(leader))


@pytest.mark.parametrize("restarted", ["reader", pytest.param("holder", marks=pytest.mark.long)])
@pytest.mark.extended
def test_reader_of_absent_content_only_waits_while_a_daemon_restarts(lab, use, restarted):
    lab.wait_safe()
    use(lab.leader())
    content = f"for the {restarted}\n".encode() * 1_000
    maker = hostd.Sandbox.create("sleep", "600", isolation="runc")
    with maker.open("/absent", "wb") as file:
        file.write(content)
    sandbox = hostd.Sandbox.create(
        "sleep", "654", image=maker.snapshot_filesystem(), isolation="runc"
    )
    maker.terminate()
    places = {each["id"]: each["host_id"] for each in listed(lab.leader(), "sandboxes")}
    [reader] = [host for host in lab.hosts if host_id_of(host) == places[sandbox.object_id]]
    name = blake3(content).hexdigest()
    copies = {host: host.data_dir / "cas/objects" / name[:2] / name[2:] for host in lab.hosts}
    holder = next(host for host in lab.hosts if host is not reader and copies[host].exists())
    for host in {*lab.hosts} - {holder}:
        copies[host].unlink(missing_ok=True)
    [inside] = [
        p for p in psutil.process_iter(["cmdline"]) if p.info["cmdline"] == ["sleep", "654"]
    ]

    victim = {"reader": reader, "holder": holder}[restarted]
    victim.kill9()
    try:
        with ThreadPoolExecutor() as threads:
            reading = threads.submit(Path(f"/proc/{inside.pid}/root/absent").read_bytes)
            victim.start()
            assert reading.result(60) == content
    finally:
        wait_for("the host is back", lambda: lab.is_whole(victim))
        sandbox.terminate()


@pytest.mark.extended
def test_imported_image_and_snapshot_outlive_the_leader_that_took_them(lab, use, tmp_path):
    leader = lab.leader()
    other = next(host for host in lab.hosts if host is not leader)
    use(other)
    (tmp_path / "files").mkdir()
    (tmp_path / "files/imported").write_bytes(b"imported" * 1_000)
    imported = other.hostctl("image", "import", str(tmp_path / "files")).stdout.split()[0]
    sandbox = hostd.Sandbox.create("sleep", "600", isolation="runc")
    sandbox.exec("sh", "-c", "mkdir /made; yes snapshot | head -1000 > /made/file").wait()
    snapshot = sandbox.snapshot_directory("/made").object_id
    sandbox.terminate()
    leader.kill9()
    try:
        wait_for("another leader", lambda: other.hostctl("image", "list").returncode == 0)
        for image, content in ((imported, "imported" * 1_000), (snapshot, "snapshot\n" * 1_000)):
            exported = other.hostctl("image", "export", image, "--files")
            assert content in exported.stdout, exported.stderr
    finally:
        leader.start()
        wait_for("the host is back", lambda: lab.is_whole(other))


def test_map_goes_on_when_the_leader_is_killed(lab, use):
    import spread

    leader = lab.leader()
    others = [host for host in lab.hosts if host is not leader]
    use(others[0])
    count = 10_000
    with spread.app.run():
        results: list[int] = []

        def run() -> None:
            results.extend(spread.square.map(range(count)))

        thread = threading.Thread(target=run)
        thread.start()
        wait_for(
            "a part is done",
            lambda: sum(each["inputs_done"] for each in containers(leader)) > count // 10,
        )
        leader.kill9()
        while thread.is_alive():  # A busy machine may be slow, but the map must not stand still.
            done = len(results)
            wait_for("more results", lambda done=done: len(results) > done or not thread.is_alive())
            thread.join(1)
        assert results == [n * n for n in range(count)]
    label = others[1].hostctl("host", "label", "--yes", host_id_of(others[0]), "after=loss")
    assert label.returncode == 0, label.stderr
    leader.start()
    wait_for("the host is back", lambda: lab.is_whole(others[0]))


def follow(stack, host, output, *arguments, stderr=None):
    """Run hostctl beside the test; it writes to a file."""
    command = [sys.executable, "-m", "hostd.cli", *arguments]
    with output.open("wb") as file:
        process = stack.enter_context(
            subprocess.Popen(command, env=host.environ, stdout=file, stderr=stderr)
        )
    stack.callback(process.kill)
    return process


def choose(lab, chosen):
    """Let the functions of ``placed.py`` run there."""
    for host in lab.hosts:
        labels = {"place": "chosen" if host is chosen else ""}
        host.client().request("PATCH", f"/api/v1/hosts/{host_id_of(host)}", {"labels": labels})


def numbers_in(text):
    whole = text.split("\n")[:-1]
    return [int(line.split()[1]) for line in whole if line.startswith("number ")]


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.extended
def test_work_on_a_chosen_host_and_its_followers_outlive_the_leader(lab, tmp_path, end):
    lab.wait_safe()
    leader = lab.leader()
    asked, chosen = (host for host in lab.hosts if host is not leader)
    client = asked.client()
    choose(lab, chosen)
    deployed = asked.hostctl("deploy", str(PROGRAMS / "placed.py"))
    assert deployed.returncode == 0, deployed.stderr
    call = hostd.Function.from_name("placed", "count_until", client=client).spawn(end.__name__)
    made = json.loads(asked.hostctl("endpoint", "token", "create", "--json").stdout)
    token = f"{made['id']}.{made['secret']}"
    reported = asked.hostctl("call", "placed.report", '["all well"]', "--spawn").stdout.strip()
    assert asked.hostctl("attach", reported).stdout == "8\n"
    outputs = [tmp_path / "logs", tmp_path / "attach"]
    with ExitStack() as stack:
        followers = [
            follow(stack, asked, outputs[0], "logs", "-f", "--tail=9999", call.object_id),
            follow(stack, asked, outputs[1], "attach", call.object_id),
        ]
        wait_for("lines", lambda: all(len(numbers_in(each.read_text())) > 5 for each in outputs))
        [container] = [each for each in containers(asked) if each["function"] == "count_until"]
        assert container["host_id"] == host_id_of(chosen)
        end(leader)
        seen = max(numbers_in(each.read_text())[-1] for each in outputs)
        wait_for(
            "more lines",
            lambda: all(numbers_in(each.read_text())[-1] > seen + 3 for each in outputs),
        )
        with closing(Client(socket_path=str(asked.run_dir / "web.sock"), token=token)) as web:
            assert web.read("/web/placed/") == b"here"
        asked.hostctl("calls", "get", reported, "report.txt", str(tmp_path / "report"))
        assert (tmp_path / "report").read_text() == "all well"
        hostd.Dict.from_name("orders", client=client)[end.__name__] = True
        assert [each.wait(60) for each in followers] == [0, 0]
    assert outputs[1].read_text().split()[-1] == container["id"]
    for numbers in (numbers_in(each.read_text()) for each in outputs):
        assert numbers == sorted(set(numbers))
    leader.start()
    wait_for("the host is back", lambda: lab.is_whole(asked))
    kept = numbers_in("".join(f"{line.text}\n" for line in call.logs.fetch()))
    assert (kept[0], kept[-1]) == (0, numbers[-1]), "the parts of both leaders"
    assert asked.hostctl("app", "stop", "placed").returncode == 0


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.extended
def test_a_run_outlives_the_host_that_it_asked_and_ends_with_its_client(lab, tmp_path, end):
    lab.wait_safe()
    leader = lab.leader()
    asked, chosen = (host for host in lab.hosts if host is not leader)
    choose(lab, chosen)
    output = tmp_path / "run"
    with ExitStack() as stack:
        run = follow(stack, asked, output, "run", f"{PROGRAMS}/placed.py::count_until", "never")
        wait_for("lines", lambda: len(numbers_in(output.read_text())) > 3)
        end(asked)
        asked.start()
        seen = len(numbers_in(output.read_text()))
        wait_for("more lines", lambda: len(numbers_in(output.read_text())) > seen + 3)
        run.kill()
    numbers = numbers_in(output.read_text())
    assert numbers == sorted(set(numbers)), "it began anew"
    wait_for("its end", lambda: not containers(leader), deadline_s=CLAIM_S / 2)


SERVED = """
import hostd
app = hostd.App("served")
@app.function()
@hostd.wsgi_app(label="served", requires_proxy_auth=False)
def site():
    return lambda environ, begin: begin("200 OK", []) and [b"%s"]
"""


@pytest.mark.long
def test_serve_outlives_the_leader_and_brings_changes_to_the_next(lab, tmp_path):
    lab.wait_safe()
    leader = lab.leader()
    asked = next(host for host in lab.hosts if host is not leader)
    file = tmp_path / "app" / "served.py"
    file.parent.mkdir()
    file.write_text(SERVED % "first")
    with ExitStack() as stack, closing(Client(socket_path=str(asked.run_dir / "web.sock"))) as web:

        def shows(text):
            assert serving.poll() is None
            return web.read("/web/served-dev/") == text

        serving = follow(
            stack, asked, tmp_path / "out", "serve", str(file), stderr=subprocess.STDOUT
        )
        wait_for("its address", lambda: (tmp_path / "out").read_text().partition("C ends\n")[2])
        wait_for("the first version", lambda: shows(b"first"))
        leader.kill9()
        stack.callback(leader.start)
        wait_for("the same with another leader", lambda: shows(b"first"))
        file.write_text(SERVED % "second")
        wait_for("the change", lambda: shows(b"second"))
    wait_for("the host is back", lambda: lab.is_whole(asked))


WAITS = """
import hostd, time
app = hostd.App("waits")
@app.function(cpu=1.5)
def waits(_): time.sleep(600)
@app.local_entrypoint()
def main(): list(waits.map(range(3)))
"""


@pytest.mark.long
def test_a_follower_shows_every_page_and_what_is_on_other_hosts(lab, tmp_path):
    leader = lab.leader()
    asked, other = (host for host in lab.hosts if host is not leader)
    (tmp_path / "waits.py").write_text(WAITS)
    running = other.begin("run", str(tmp_path / "waits.py"))
    try:
        with browser_of(asked, tmp_path) as browser:
            tab = Tab(browser, asked)
            page = tab.open("/")
            expect(page.get_by_role("link", name="of 3 hosts up")).to_contain_text("3")
            for section in page.locator("nav.places a:not(.brand)").all():
                section.click()
                expect(section).to_have_attribute("aria-current", "true")
                for link in page.locator("nav.section a").all() or [section]:
                    link.click()
                    expect(page.locator("h1")).to_contain_text(link.inner_text())
                    expect(page.get_by_role("status", name="Loading")).to_have_count(0)
                    expect(page.locator(".failure")).to_have_count(0)

            page = tab.open("/hosts")
            page.get_by_role("button", name="Add a host").click()
            page.locator("dialog").get_by_role("button", name="Add a host").click()
            expect(page.locator("dialog.once pre")).to_contain_text("join")
            page.get_by_role("button", name="Done").click()
            [token] = [each["id"] for each in listed(leader, "host-tokens") if each["uses_left"]]
            row = tab.open("/admin?tab=tokens").get_by_role("row").filter(has_text=token)
            row.get_by_role("button", name="Revoke").click()
            expect(row).to_have_count(0)

            page = tab.open(f"/hosts/{host_id_of(other)}?tab=checks")
            page.get_by_role("button", name="Show all").click()
            expect(page.locator(".checks")).to_contain_text("cgroup")
            there = wait_for(
                "a container on the third host",
                lambda: [
                    each["id"]
                    for each in containers(leader)
                    if each["host_id"] == host_id_of(other) and each["state"] == "busy"
                ],
            )
            page = tab.open(f"/containers/{there[0]}?tab=processes")
            expect(page.get_by_role("row").filter(has_text="boot.py").first).to_be_visible()
            assert tab.wrong == []
    finally:
        running.terminate()
        running.wait(60)


@pytest.mark.long
def test_the_page_of_a_follower_outlives_the_leader(lab, tmp_path):
    """What was shown stays while nobody leads; then the page is live again and can change things."""
    leader = lab.leader()
    asked, other = (host for host in lab.hosts if host is not leader)
    with browser_of(asked, tmp_path) as browser:
        tab = Tab(browser, asked)
        page = tab.open("/")
        expect(page.locator(".host", has_text="ready")).to_have_count(3)
        page.get_by_role("link", name="Hosts", exact=True).click()
        rows = page.locator("tbody tr")
        expect(rows.filter(has_text="ready")).to_have_count(3)
        leads = rows.filter(has=page.get_by_role("cell", name="leader", exact=True))
        address = f"{leader.settings['peer.advertise']}:"
        expect(leads).to_contain_text(address)

        # An election may be over before anybody looks. (No wait_for_function: the page's security
        # policy forbids the eval with which it looks a second time.)
        page.evaluate(
            """() => new MutationObserver(() => {
                 if (document.querySelector(".top .connecting"))
                   document.documentElement.dataset.wasConnecting = "yes";
               }).observe(document.body, {subtree: true, childList: true, attributes: true})"""
        )
        known = ids_of_calls(asked)
        assert known
        leader.kill9()
        expect(page.locator("html[data-was-connecting]")).to_be_attached()
        expect(rows).to_have_count(3)
        expect(leads).not_to_contain_text(address)
        expect(rows.filter(has_text="unreachable")).to_contain_text(address)

        page.get_by_role("link", name="Data", exact=True).click()
        page.get_by_role("link", name="Secrets", exact=True).click()
        page.get_by_role("button", name="New secret").click()
        page.get_by_label("Name").fill("after-loss")
        page.get_by_label("Variables").fill("KEY=1")
        page.locator("dialog").get_by_role("button", name="New secret").click()
        expect(rows.filter(has_text="after-loss")).to_be_visible()
    kept = other.client().request("GET", "/api/v1/secrets")["items"]
    assert [each["keys"] for each in kept if each["name"] == "after-loss"] == [["KEY"]]
    leader.start()
    wait_for("the host is back", lambda: lab.is_whole(asked))
    wait_for("what it knew of the past", lambda: known <= ids_of_calls(asked))


def ids_of_calls(host):
    return {each["id"] for each in host.client().request("GET", "/api/v1/calls?limit=50")["items"]}


def host_id_of(host):
    return host.client().request("GET", "/api/v1/status")["host_id"]


@pytest.mark.extended
def test_a_leader_that_was_stopped_does_not_answer_with_the_past(lab):
    """It wakes up with a request, and does not know that another one has taken over."""
    lab.wait_safe()
    leader = lab.leader()
    other = next(host for host in lab.hosts if host is not leader)
    entries = hostd.Dict.from_name("past", create_if_missing=True, client=other.client())
    entries["key"] = "old"
    there = hostd.Dict.from_id(entries.object_id, client=leader.client())
    assert there["key"] == "old"
    leader.process.send_signal(signal.SIGSTOP)
    with ThreadPoolExecutor(1) as pool:
        try:
            entries["key"] = "new"
            found = pool.submit(there.get, "key")
            wait_for("the request is sent", found.running)
        finally:
            leader.process.send_signal(signal.SIGCONT)
        assert found.result(60) == "new"
    wait_for("the host is back", lambda: lab.is_whole(other))


def test_jobs_keep_their_processes_when_the_leader_restarts_or_is_killed(lab):
    """``test_running_work.py`` has the faults that take longer."""
    lab.wait_safe()
    works = [jobs.submit(lab, host) for host in lab.hosts]
    jobs.restart(lab.leader())
    jobs.assert_untouched(lab, works)
    leader = lab.leader()
    leader.kill9()
    leader.start()
    jobs.assert_untouched(lab, works)
    for work in works:
        work.finish(leader)
        assert [each["outcome"] for each in work.shown(leader)["attempts"]] == ["succeeded"]


@pytest.mark.long
def test_the_leader_leaves_and_joins_again(lab, use):
    """Its work, vote and content go to the others; it comes back as a new host."""
    import spread

    lab.wait_safe()
    leader = lab.leader()
    others = [host for host in lab.hosts if host is not leader]
    known_as = host_id_of(leader)
    use(others[0])
    with spread.app.run():
        running = spread.square.spawn(7, seconds=3)
        said = lab.hostd(leader, "leave")
        assert running.get(60) == 49
    assert "this host has left" in said
    wait_for(
        "a cluster of its own",
        lambda: [known_as] != ids_of_hosts(leader) and len(ids_of_hosts(leader)) == 1,
    )
    assert "nothing to leave" in lab.hostd(leader, "leave")
    wait_for("two hosts", lambda: len(ids_of_hosts(others[0])) == 2)
    with spread.app.run():
        assert spread.square.remote(3) == 9
    lab.join(leader)
    wait_for("the host is back", lambda: lab.is_whole(leader))
    assert known_as not in ids_of_hosts(leader)


@pytest.mark.long
def test_a_removed_host_says_so_and_may_join_again(lab, tmp_path):
    """The leader hands over and is removed, both in the web UI of another host."""
    lab.wait_safe()
    gone = lab.leader()
    asked = next(host for host in lab.hosts if host is not gone)
    with browser_of(asked, tmp_path) as browser:
        tab = Tab(browser, asked)
        act(tab.open("/admin?tab=members"), "Let it lead")
        wait_for("another leader", lambda: lab.leader() is not gone and lab.is_whole(asked))
        page = tab.open(f"/hosts/{host_id_of(gone)}")
        names = {each["id"]: each["name"] for each in listed(asked, "hosts")}
        act(page, "Remove", typed=names[host_id_of(gone)])
    wait_for(
        "it knows",
        lambda: "was removed from its cluster" in gone.hostctl("host", "list").stderr,
    )
    lab.join(gone)
    wait_for("the host is back", lambda: lab.is_whole(gone))


def ids_of_hosts(host):
    return [each["id"] for each in listed(host, "hosts")]


@pytest.mark.long
def test_hosts_switch_their_version_together_while_calls_run(lab, use, tmp_path):
    import spread

    lab.wait_safe()
    make_environment(lab.programs, "9.9.9")
    bundle = tmp_path / "new.whl"
    bundle.write_bytes(bundle_of("9.9.9"))
    leader = lab.leader()
    asked = next(host for host in lab.hosts if host is not leader)

    use(asked)
    with spread.app.run():
        running = spread.square.spawn(7, seconds=10)
        done = asked.hostctl("upgrade", "apply", str(bundle), timeout_s=400)
        assert done.returncode == 0, done.stderr
        assert running.get(60) == 49
    assert {each["version"] for each in listed(asked, "hosts")} == {"9.9.9"}
    again = asked.hostctl("upgrade", "apply")
    assert "0 hosts" in again.stdout, again.stderr
