"""Programs written for Modal, started in the ways that their authors start them."""

import json
import os
import site
import subprocess
import sys
import sysconfig
import textwrap
import venv
from pathlib import Path

import pytest

import hostd
from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT, DaemonProcess, free_port, shared_data_dir
from tests.gpu_lab import give_gpus


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    """With four GPUs of 80 GB, and web endpoints."""
    ports = {name: f"127.0.0.1:{free_port()}" for name in ("web.listen", "api.listen")}
    running = DaemonProcess(shared_data_dir(), **ports)
    give_gpus(running, tmp_path_factory.mktemp("gpus"))
    with pytest.MonkeyPatch.context() as patch, running as process:
        patch.setenv("HOSTD_SOCKET", str(process.socket))
        yield process


class Laptop:
    """A virtual environment that has hostd, and a project's directory."""

    def __init__(self, daemon, directory: Path) -> None:
        self.project, self.home = directory / "project", directory / "venv"
        venv.create(self.home, symlinks=True)
        self.packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(self.home)}))
        (self.packages / "hostd.pth").write_text("\n".join([str(ROOT), *site.getsitepackages()]))
        self.env = {**daemon.environ, "PATH": f"{self.home}/bin:{os.defpath}", "PYTHONPATH": ""}
        self.project.mkdir()

    def write(self, name: str, text: str) -> None:
        path = self.project / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(textwrap.dedent(text))

    def sh(self, line: str, status: int = 0) -> subprocess.CompletedProcess:
        done = subprocess.run(
            line.replace("hostctl", "python -m hostd.cli"), shell=True, env=self.env,
            cwd=self.project, capture_output=True, text=True, timeout=300,
        )  # fmt: skip
        assert done.returncode == status, done.stdout + done.stderr
        return done


@pytest.fixture
def laptop(daemon, tmp_path):
    return Laptop(daemon, tmp_path)


def test_the_name_and_its_meanings_reach_every_place_where_the_program_runs(laptop):
    laptop.write("mylib/__init__.py", "VALUE = 7")
    laptop.write("enter.sh", 'export ENTERED=yes\nexec "$@"\n')
    laptop.write("jobs/__init__.py", "raise SystemExit('a script is no part of its package')")
    laptop.write("jobs/beside.py", "")
    laptop.write("jobs/s.py", """
        import os, subprocess, sys, time, urllib.request
        import modal, mylib

        def prepare():
            open("/prepared", "w").write(modal.__name__)

        image = (
            modal.Image.debian_slim().add_local_python_source("mylib", copy=True)
            .run_function(prepare).add_local_file("enter.sh", "/enter.sh", copy=True)
            .entrypoint(["/bin/sh", "/enter.sh"])
        )
        app = modal.App("places", image=image)

        def child(code):
            return subprocess.check_output([sys.executable, "-c", code], text=True).strip()

        @app.function()
        def look():
            said = child("import yarl, modal, mylib; print(modal.is_local(), mylib.VALUE)")
            return open("/prepared").read(), os.environ["ENTERED"], said

        @app.function(timeout=0.1, startup_timeout=120)
        def slow():
            time.sleep(600)

        @app.function()
        @modal.wsgi_app(requires_proxy_auth=False)
        def site():
            def answer(environ, start):
                start("200 OK", [])
                return [environ["PATH_INFO"].encode()]
            return answer

        @app.local_entrypoint()
        def main():
            import beside
            call = slow.spawn()
            assert look.remote() == ("modal", "yes", "False 7")
            assert child("import modal; print(modal.App.__module__)") == "hostd.sdk.app"
            url = site.get_web_url()
            for address, path in ((url + "x", "/x"), (url + "/x", "/x"), (url[:-1] + "?a=/", "/")):
                assert urllib.request.urlopen(address, b"").read().decode() == path
            while True:
                try:
                    call.get(timeout=0.1)
                except TimeoutError as error:
                    assert "no result" in str(error)
                except modal.exception.FunctionTimeoutError:
                    break
            for attempt in ("remote", "spawn"):
                try:
                    getattr(look.with_options(gpu="B200"), attempt)()
                except modal.exception.ResourceExhaustedError as error:
                    print(attempt, str(error)[:20])
    """)  # fmt: skip
    said = laptop.sh("hostctl run --modal jobs/s.py").stdout
    assert said == "remote no host has gpu=B200\nspawn no host has gpu=B200\n"


@pytest.mark.long
def test_the_installed_name_and_command_take_modals_spelling(laptop):
    laptop.write("s.py", """
        import os, aiohttp, modal
        lab, other = modal.App("spelling"), modal.App("not-deployed")

        @lab.cls()
        class Talker:
            word: str = modal.parameter()
            @modal.method()
            def say(self, times: int = 1):
                return self.word * times

        @lab.function(name="renamed")
        def where(*words):
            return " ".join([os.environ["MODAL_ENVIRONMENT"], *words])

        if __name__ == "__main__":
            lab.deploy()
            print(where.remote(), Talker(word="w").say.remote(), where.autoscaler.settings().min_containers)
            print([each.name for each in modal.experimental.list_deployed_apps()])
            lab.stop()
    """)  # fmt: skip
    laptop.sh("hostctl modal install && hostctl modal install && modal environment create dev")
    laptop.sh("modal run -w out s.py::lab.Talker.say --word ab --times 2")
    assert (laptop.project / "out").read_text() == "abab"
    assert laptop.sh("modal run --env dev s.py::where --a 1").stdout == "dev --a 1\n"
    assert (
        laptop.sh("MODAL_ENVIRONMENT=dev python -m modal run s.py::lab.renamed").stdout == "dev\n"
    )
    assert laptop.sh("MODAL_ENVIRONMENT=dev python s.py").stdout == "dev w 0\n['spelling']\n"
    assert "not-deployed" not in laptop.sh("modal deploy s.py::lab -e dev").stdout
    [version] = json.loads(laptop.sh("modal app history spelling --json --env dev").stdout)
    apps = json.loads(laptop.sh("modal app list --json --env dev").stdout)
    assert version["version"] == "v1"
    assert ("spelling", "deployed") in [(each["description"], each["state"]) for each in apps]
    laptop.sh("modal app stop spelling -y --env dev && modal serve --timeout 1 s.py::lab")
    laptop.sh("hostctl modal uninstall && ! python -c 'import modal' && ! command -v modal")


@pytest.mark.long
def test_a_function_reaches_the_endpoints_of_its_environment_and_no_others(laptop):
    laptop.write("s.py", """
        import urllib.error, urllib.request, modal
        app = modal.App("reach")

        @app.function()
        @modal.wsgi_app()
        def site():
            def answer(environ, start):
                start("200 OK", [])
                return [environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"]))]
            return answer

        @app.function()
        def ask(url):
            own, body = site.get_web_url(), b"x" * 1_000_000
            try:
                return urllib.request.urlopen(url or own, body if not url else b"").read() == body
            except urllib.error.HTTPError as error:
                return error.code

        @app.local_entrypoint()
        def main():
            other = modal.Function.from_name("reach", "site", environment_name="other").get_web_url()
            print(ask.remote(""), ask.remote(other))
    """)  # fmt: skip
    laptop.sh("hostctl environment create other && hostctl deploy --modal --env other s.py")
    assert laptop.sh("hostctl run --modal s.py").stdout == "True 403\n"


@pytest.mark.long
def test_modals_further_methods_and_commands_work(laptop):
    laptop.write("note.txt", "noted")
    laptop.write("s.py", """
        import asyncio, datetime, multiprocessing, time, modal
        from modal.call_graph import InputStatus
        from modal.volume import FileEntryType

        image = modal.Image.debian_slim().dockerfile_commands(
            "COPY /n /note", context_files={"/n": "note.txt"}
        ).pipe(lambda image, value: image.env({"A": value}), "a")
        app = modal.App("further", image=image)

        def is_local():
            return modal.is_local()

        @app.function()
        def f():
            print("said")
            with multiprocessing.get_context("spawn").Pool(1) as pool:
                return open("/note").read(), pool.apply_async(is_local).get(60), app.app_id

        @app.function(serialized=True)
        def by_value():
            return modal.__name__

        @app.local_entrypoint()
        def main():
            begun = datetime.datetime.now() - datetime.timedelta(minutes=1)
            call = f.hydrate().spawn()
            assert call.get() == ("noted", False, app.app_id)
            assert by_value.remote() == "modal"
            assert call.get_call_graph()[0].status in (InputStatus.SUCCESS, InputStatus.PENDING)
            while not call.logs.tail(entries=1, source="stdout"):
                time.sleep(0.1)
            assert [each.message for each in call.logs.fetch(since=begun, search_text="sai")] == ["said\\n"]
            assert "said" not in [each.text for each in app.logs.stream(timeout=0.5)]
            assert f.get_dashboard_url().endswith(f"/apps/{app.app_id}/f")
            f.autoscaler.update(scaledown_window=3600)
            assert f.autoscaler.settings().scaledown_window == 3600
            image.publish("further")
            modal.Volume.rename("old", "new")
            (entry,) = modal.Volume.from_name("new").listdir("/")
            assert (entry.type, entry.type.name) == (FileEntryType.FILE, "FILE")
            asyncio.run(in_a_loop())

        async def in_a_loop():
            async with modal.Dict.ephemeral.aio() as d:
                await d.put.aio(1, 2)
            box = await modal.Sandbox.create.aio(app=app, image=modal.Image.from_name("further"))
            assert await box.filesystem.read_text.aio("/note") == "noted"
            assert box.object_id in [each.object_id async for each in modal.Sandbox.list.aio()]
            await box.terminate.aio()
    """)  # fmt: skip
    laptop.sh("hostctl modal install && modal volume create old && modal volume put old note.txt")
    laptop.sh("modal run s.py")
    assert laptop.sh("modal run -d s.py::by_value").stdout == "modal\n"
    assert (
        laptop.sh(
            "modal shell s.py::f --cmd 'python -c \"import modal\" && echo $A' < /dev/null"
        ).stdout
        == "a\n"
    )
    assert "hostctl login" in laptop.sh("modal setup", 2).stderr


@pytest.mark.long
def test_a_function_reaches_the_tunnels_of_its_environment_by_their_url_alone(laptop):
    laptop.write("t.py", """
        import asyncio, socket, urllib.request, modal
        app = modal.App("tunnels")

        def served(environment=None, **options):
            owner = modal.App.lookup("tunnels", environment_name=environment, create_if_missing=True)
            box = modal.Sandbox.create(
                "python", "-m", "http.server", "8080", app=owner, encrypted_ports=[8080], timeout=120,
                readiness_probe=modal.Probe.with_tcp(8080), **options)
            box.wait_until_ready()
            assert urllib.request.urlopen(box.tunnels()[8080].url).status == 200
            return box

        async def with_asyncio(port):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"GET / HTTP/1.0\\r\\n\\r\\n")
            return int((await reader.readline()).split()[1])

        @app.function(single_use_containers=True)
        def ask(url, way):
            try:
                if way == "asyncio":
                    return asyncio.run(with_asyncio(int(url.rpartition(":")[2])))
                return urllib.request.urlopen(url, timeout=way).status
            except OSError as error:
                return type(getattr(error, "reason", error)).__name__

        @app.local_entrypoint()
        def main():
            boxes = [served(), served("apart"), served(inbound_cidr_allowlist=["127.0.0.1/32"])]
            for box in boxes:
                print(*(ask.remote(box.tunnels()[8080].url, way) for way in (None, 60, "asyncio")))
                box.terminate()
    """)  # fmt: skip
    laptop.sh("hostctl environment create apart")
    refused = " ".join(["ConnectionRefusedError"] * 3)
    lines = laptop.sh("hostctl run --modal t.py").stdout.splitlines()
    assert lines == ["200 200 200", refused, refused]


def test_the_real_client_is_not_overwritten(laptop):
    (laptop.packages / "modal").mkdir()
    (laptop.packages / "modal/__init__.py").write_text("")
    assert "is not overwritten" in laptop.sh("hostctl modal install", 5).stderr
    assert not (laptop.home / "bin/modal").exists()
    assert not (laptop.packages / "modal.py").exists()


@pytest.mark.long
def test_installed_packages_go_along_and_scripts_run_as_scripts(laptop):
    (laptop.packages / "labpkg").mkdir()
    (laptop.packages / "labpkg/__init__.py").write_text(
        "import modal\napp = modal.App()\n@app.function()\ndef f():\n    return __file__\n"
    )
    assert laptop.sh("hostctl run --modal -m labpkg").stdout == "/root/labpkg/__init__.py\n"
    laptop.write("s.py", """
        import sys, modal
        from modal.exception import SandboxFilesystemNotFoundError
        from modal.types import FileType
        if __name__ == "__main__":
            app = modal.App.lookup("boxes", create_if_missing=True)
            image = modal.Image.debian_slim().entrypoint(["env", "A=entered"])
            box = modal.Sandbox.create("sh", "-c", "echo $A; exec sleep 600", app=app, image=image)
            box.filesystem.write_text("abc", "/new/file")
            found = box.filesystem.stat(remote_path="/new/file")
            assert (found.type, found.size) == (FileType.FILE, 3)
            assert [each.object_id for each in modal.Sandbox.list(app_id=app.app_id)] == [box.object_id]
            try:
                box.filesystem.read_text("/none")
            except SandboxFilesystemNotFoundError as error:
                print(next(box.stdout).strip(), error.filename, sys.argv[1:], image.object_id[:3])
            assert next(box.exec("sh", "-c", "printf 'name? '; read name").stdout) == "name? "
            box.terminate()
    """)  # fmt: skip
    assert laptop.sh("hostctl run --modal s.py --x").stdout == "entered /none ['--x'] im-\n"


@pytest.mark.long
def test_an_entrypoint_and_a_steps_timeout_are_never_silent(laptop):
    laptop.write("s.py", """
        import hostd
        app = hostd.App(image=hostd.Image.debian_slim().entrypoint(["false"]))
        @app.function()
        def f():
            return "ran"
    """)  # fmt: skip
    done = laptop.sh("hostctl run s.py")
    assert (done.stdout, "ENTRYPOINT ['false'] is ignored" in done.stderr) == ("ran\n", True)
    assert "must exec its arguments" in laptop.sh("hostctl run --modal s.py", 10).stderr
    laptop.write("slow.py", """
        import time, hostd
        def wait():
            time.sleep(600)
        if __name__ == "__main__":
            hostd.Image.debian_slim().run_function(wait, timeout=0.2).build()
    """)  # fmt: skip
    assert "longer than its timeout of 0.2 s" in laptop.sh("python slow.py", 1).stderr


@pytest.mark.long
def test_a_mapped_gpu_is_given_and_told_of_once(laptop):
    laptop.write("s.py", """
        import glob, modal
        app = modal.App()
        @app.function(gpu="b200:2")
        def f():
            return len(glob.glob("/dev/nvidia[0-9]"))
        @app.local_entrypoint()
        def main():
            print(f.remote(), f.with_options(gpu="B200").remote())
    """)  # fmt: skip
    assert "hostctl gpu map" in laptop.sh("hostctl run --modal s.py", 8).stderr
    laptop.sh("hostctl gpu map B200,A10G same-memory && hostctl run --modal s.py", 8)
    assert "H100" in laptop.sh("hostctl gpu map B200 48GB").stdout
    done = laptop.sh("hostctl run --modal s.py")
    assert done.stdout == "2 1\n"
    assert done.stderr.count("gpu B200 means NVIDIA H100 80GB HBM3 here") == 1
    laptop.sh("hostctl gpu unmap B200,A10G && hostctl run --modal s.py", 8)


def test_memory_is_a_request_and_what_is_most_over_it_would_end_first(daemon):
    app = hostd.App("memory")
    large_mib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 2**20 // 20

    @app.function(serialized=True, memory=16)
    def score(mib: int) -> int:
        sys.kept = b"x" * (mib << 20)
        return int(Path("/proc/self/oom_score").read_text())

    with app.run():
        over = score.remote(100)
        within = score.with_options(memory=large_mib).remote(150)
    assert over > within


@pytest.mark.long
def test_all_processes_of_a_container_count_towards_its_rank(daemon):
    app = hostd.App("workers")
    mib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 2**20 // 200

    @app.function(serialized=True, memory=16)
    def adjustment(workers: int) -> int:
        for _ in range(workers):
            subprocess.Popen(
                ["python3", "-c", f"x = b'x' * ({mib} << 20); import time; time.sleep(600)"]
            )
        return int(Path("/proc/self/oom_score_adj").read_text())

    with app.run():
        alone = adjustment.remote(0)
        adjustment.remote(3)
        wait_for("two workers beside the largest count", lambda: adjustment.remote(0) >= alone + 8)


@pytest.mark.long
def test_a_tunnels_host_alone_leads_to_it_and_its_ca_is_trusted_for_nothing_else(laptop):
    laptop.write("s.py", """
        import asyncio, os, pickle, socket, ssl, urllib.request, aiohttp, modal

        def served(word):
            box = modal.Sandbox.create(
                "sh", "-c", f"cd /tmp; printf {word} > index.html; exec python -m http.server 8080",
                encrypted_ports=[8080], readiness_probe=modal.Probe.with_tcp(8080))
            box.wait_until_ready()
            return box

        async def with_aiohttp(url):
            async with aiohttp.ClientSession() as session, session.get(url) as response:
                return await response.text()

        if __name__ == "__main__":
            os.environ["https_proxy"] = "http://127.0.0.1:1"
            boxes = [served("one"), served("two")]
            tunnels = [box.tunnels()[8080] for box in boxes]
            context = ssl.create_default_context()
            for tunnel in tunnels:
                print(urllib.request.urlopen(f"https://{tunnel.host}/", context=context).read().decode())
                print(asyncio.run(with_aiohttp(f"https://{tunnel.host}:{tunnel.port}/")))
            assert f"{pickle.loads(pickle.dumps(tunnel.host))}" == tunnel.host == "127.0.0.1"
            try:
                context.wrap_socket(socket.create_connection(tunnel.tls_socket), server_hostname="127.0.0.1")
            except ssl.SSLCertVerificationError:
                print("untrusted")
            for box in boxes:
                box.terminate()
            tokens = os.environ["MODAL_TOKEN_ID"], os.environ["MODAL_TOKEN_SECRET"]
            assert modal.Sandbox.from_id(box.object_id, modal.Client.from_credentials(*tokens)).poll()
    """)  # fmt: skip
    assert laptop.sh("hostctl run --modal s.py").stdout.split() == [
        "one",
        "one",
        "two",
        "two",
        "untrusted",
    ]


@pytest.mark.long
def test_options_among_packages_and_a_path_from_env_hold_in_a_login_shell(laptop):
    laptop.write("s.py", """
        import modal
        image = (
            modal.Image.debian_slim().run_commands("python -m venv /own").env({"PATH": "/own/bin:/usr/bin:/bin"})
            .pip_install("six --only-binary :all:", "--no-deps").apt_install("hostname", "-o Debug::NoLocking=1")
        )
        if __name__ == "__main__":
            with modal.Sandbox.create(image=image) as box:
                for shell in ("bash", "sh"):
                    print(box.exec(shell, "-lc", "python -c 'import six; print(six.__file__[:5])'").stdout.read())
    """)  # fmt: skip
    assert laptop.sh("hostctl run --modal s.py").stdout.split() == ["/own/", "/own/"]


def test_a_login_shell_keeps_the_path_of_a_dockerfile_and_no_image_gets_the_script(laptop):
    laptop.write("s.py", """
        import modal
        image = modal.Image.debian_slim().dockerfile_commands(
            "RUN mkdir '/my bin' && ln -s /usr/bin/python3 '/my bin/python'",
            'ENV PATH="/my bin:$PATH"',
            "RUN bash -lc 'command -v python' > /in-build && chmod +x /etc/profile.d/*",
        )
        app = modal.App("login", image=image)

        @app.function()
        def ask():
            import subprocess
            return subprocess.check_output(["bash", "-lc", "command -v python"], text=True)

        @app.local_entrypoint()
        def main():
            print(ask.remote(), end="")
            with modal.Sandbox.create(image=image) as box:
                print(box.exec("sh", "-lc", "command -v python; cat /in-build").stdout.read(), end="")
                saved = box.snapshot_filesystem()
            usual = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
            with modal.Sandbox.create(image=saved.env({"PATH": usual})) as box:
                print("hostd" in box.exec("ls", "/etc/profile.d").stdout.read())
    """)  # fmt: skip
    shown = laptop.sh("hostctl run --modal s.py").stdout.splitlines()
    assert shown == [*["/my bin/python"] * 3, "False"]


@pytest.mark.long
def test_modal_shell_enters_a_running_sandbox(laptop):
    laptop.sh("hostctl modal install")
    box = laptop.sh("hostctl sandbox create --env A=inside").stdout.strip()
    assert (
        laptop.sh(f"modal shell {box} --cmd 'echo $A; exit 3' < /dev/null", 3).stdout == "inside\n"
    )
    assert laptop.sh(f"echo 'echo $A' | modal shell {box}").stdout == "inside\n"
    assert "no option but --cmd" in laptop.sh(f"modal shell {box} --cpu 2", 2).stderr
    laptop.sh(f"hostctl sandbox stop {box}")
