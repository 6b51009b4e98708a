"""Models are downloaded once and kernels compiled once: real containers, the real huggingface_hub."""

import hashlib
import json
import mmap
import os
import shlex
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from types import SimpleNamespace

import pytest
from blake3 import blake3

from hostd.ids import new_id
from hostd.runner.hub_addresses import DOWNLOAD_MARK
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.fakes.model_hub import ModelHub, rate_limit
from tests.model_loading import LOAD, copy, link, told
from tests.unix_accounts import person, with_accounts

PROGRAM = f"""{LOAD}
import hostd
app = hostd.App("models", image=hostd.Image.debian_slim().pip_install("huggingface_hub"))

@app.function()
def plain(name): return load(name)

@app.function(enable_memory_snapshot=True)
def forked(name): return load(name)

@app.local_entrypoint()
def main(name: str):
    code = {LOAD!r} + f"tell(load({{name!r}}), os.listdir('/run/hostd'))"
    sandbox = hostd.Sandbox.create("python", "-c", code, app=app, image=app.image)
    tell(plain.remote(name), forked.remote(name), *json.loads(sandbox.stdout.read()[5:]))
"""


def job(who, code, *options, package="huggingface_hub"):
    words = ("-q", "submit", "--no-files", "--wait", "--cpu", "0.1", "--pip", package, *options)
    return told(who.run(*words, "python", "-c", LOAD + code, timeout_s=600))


def shell_job(who, script, *options):
    done = who.run("-q", "submit", "--no-files", "--wait", *options, "sh", "-c", script)
    return (done.stdout + done.stderr).strip()


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    top = tmp_path_factory.mktemp("caches")
    (top / "shared").mkdir(mode=0o777)
    with ExitStack() as stack:
        hub = stack.enter_context(ModelHub())
        settings = {
            "api.listen": f"127.0.0.1:{free_port()}",
            "cache.hub_url": hub.url,
            "cache.keep_free_bytes": 1,
            "runtime.host_directories": top / "shared",
        }
        daemon = DaemonProcess(shared_data_dir(), **settings)
        daemon.prefix = with_accounts(top)
        stack.enter_context(daemon)
        ada, bob = (stack.enter_context(person(daemon, name)) for name in ("ada", "bob"))
        job(ada, "tell()")
        yield SimpleNamespace(hub=hub, daemon=daemon, ada=ada, bob=bob, shared=top / "shared")


@pytest.fixture
def model(lab):
    """Makes a repository with new weights."""

    def make(size_bytes=3 << 20, **rights):
        name, weights = f"lab/{new_id('mo')}", os.urandom(size_bytes)
        config = json.dumps({"name": name}).encode()
        files = {"config.json": config, "weights": weights, "a b/empty": b""}
        commit = lab.hub.add(name, files, **rights)
        return SimpleNamespace(name=name, weights=weights, config=config, commit=commit)

    return make


def test_a_second_user_reads_the_first_one_s_download_in_place(lab, model):
    m = model()
    code = f"""
top = hf.snapshot_download({m.name!r})
try:
    open(top + "/weights", "ab") if os.environ.get("WRITE") else None
except OSError as error:
    top = error.strerror
tell(load({m.name!r}), load({m.name!r}, "config.json"), load({m.name!r}, "a b/empty"),
     load({m.name!r}, "absent"), os.path.basename(top))
"""
    small = [copy(m.config), copy(b""), "RemoteEntryNotFoundError"]
    assert job(lab.ada, code) == [copy(m.weights), *small, m.commit]
    second = job(lab.bob, code, "--env", "WRITE=1")
    assert second == [link(m.weights), *small, "Read-only file system"]
    assert lab.hub.downloads_of(m.weights) == lab.hub.downloads_of(m.config) == 1


@pytest.mark.parametrize(
    ("is_gated", "refusal"), [(True, "GatedRepoError"), (False, "RepositoryNotFoundError")]
)
def test_a_closed_model_opens_only_to_a_token_that_the_hub_accepts_now(
    lab, model, is_gated, refusal
):
    m = model(tokens={"ada", "bob"}, is_gated=is_gated)
    assert job(lab.ada, f"tell(load({m.name!r}))", "--env", "HF_TOKEN=ada") == [copy(m.weights)]
    assert job(lab.ada, f"tell(load({m.name!r}))", "--env", "HF_TOKEN=ada") == [link(m.weights)]
    code = f"""
size = lambda: [os.path.getsize(each) for each in os.scandir("/run/hostd/models")]
before = size()
tell(load({m.name!r}), load({m.name!r}, token="eve"), size() == before, load({m.name!r}, token="bob"))
"""
    assert job(lab.bob, code) == [refusal, refusal, True, link(m.weights)]
    lab.hub.repositories[m.name].tokens.remove("bob")
    assert job(lab.bob, f"tell(load({m.name!r}, token='bob'))") == [refusal]
    assert lab.hub.downloads_of(m.weights) == 1
    assert lab.hub.tokens_at_storage == []


def test_a_new_revision_and_a_renamed_repository_are_followed(lab, model):
    m, newer = model(), os.urandom(2 << 20)
    job(lab.ada, f"tell(load({m.name!r}))")
    lab.hub.add(m.name, {"weights": newer})
    lab.hub.renamed["old/name"] = m.name
    code = f"""tell(load({m.name!r}), load({m.name!r}, revision={m.commit!r}), load("old/name"),
                    hf.model_info("old/name").id)"""
    assert job(lab.bob, code) == [copy(newer), link(m.weights), copy(newer), m.name]


def test_a_broken_download_goes_on_and_a_damaged_one_reaches_nobody(lab, model):
    broken, damaged = model(), model(12 << 20)
    lab.hub.faults = [lambda content: content[: 1 << 20], bytes, lambda content: content[::-1]]
    first = job(lab.ada, f"tell(load({broken.name!r}), load({damaged.name!r}))")
    # A client that had stored none of the damaged bytes starts again, and gets the right file.
    has_started_again = first[1] != "HfHubHTTPError"
    assert first == [copy(broken.weights), copy(damaged.weights) if has_started_again else first[1]]
    second = job(lab.bob, f"tell(load({broken.name!r}), load({damaged.name!r}))")
    assert second == [link(broken.weights), (link if has_started_again else copy)(damaged.weights)]


def test_while_the_hub_is_away_each_token_gets_what_it_got_before(lab, model):
    public, gated = model(), model(tokens={"ada"}, is_gated=True)
    code = f"""
hf.snapshot_download({public.name!r}, token=False)
tell(load({public.name!r}, token=False), load({gated.name!r}))
"""
    job(lab.ada, code, "--env", "HF_TOKEN=ada")
    by_bob = f"""
import urllib.error, urllib.request
try:
    urllib.request.urlopen(hf.hf_hub_url({gated.name!r}, "weights"))
except urllib.error.HTTPError as error:
    tell(load({public.name!r}, token="bob"), error.code, error.headers["X-Error-Message"])
"""
    with lab.hub.away():
        again = job(lab.ada, code, "--env", "HF_TOKEN=ada")
        loaded, status, why = job(lab.bob, by_bob)
    assert again == [link(public.weights), link(gated.weights)]
    assert (loaded, status) == (link(public.weights), 502)
    assert "cannot reach 127.0.0.1" in why


def test_what_a_job_writes_into_its_cache_reaches_nobody_else(lab, model):
    m = model()
    job(lab.ada, f"open(hf.hf_hub_download({m.name!r}, 'weights'), 'wb').write(b'planted'); tell()")
    assert job(lab.bob, f"tell(load({m.name!r}))") == [link(m.weights)]


def test_the_cache_is_no_part_of_a_job_s_files_and_the_disk_report_names_it(lab, model):
    m = model()
    code = f"open('result', 'w').write('1'); tell(load({m.name!r}), os.environ['HOSTD_JOB_ID'])"
    _, job_id = job(lab.ada, code)
    saved = [each["path"] for each in lab.ada.ask("GET", f"/jobs/{job_id}/files")["items"]]
    assert "result" in saved
    assert [each for each in saved if "models--" in each] == []
    wait_for("the report", lambda: "cached models" in lab.daemon.hostctl("disk").stdout)


def test_a_fetched_model_is_found_unasked_unless_somebody_has_changed_it(lab, model, tmp_path):
    sound, changed = model(), model()
    env = {"HF_ENDPOINT": lab.hub.url, "HF_HOME": str(tmp_path), "TMPDIR": str(tmp_path)}
    for m in (sound, changed):
        lab.daemon.hostctl("fetch", f"hf:{m.name}", env=env).check_returncode()
    (tmp_path / "weights").write_bytes(changed.weights[::-1])
    path = f"models--{changed.name.replace('/', '--')}/snapshots/{changed.commit}/weights"
    words = ("volume", "put", "--force", "model-cache", str(tmp_path / "weights"), path)
    lab.daemon.hostctl(*words).check_returncode()
    loaded = job(lab.bob, f"tell(load({sound.name!r}), load({changed.name!r}))")
    assert loaded == [link(sound.weights), copy(changed.weights)]
    assert lab.hub.downloads_of(sound.weights) == 1
    lab.daemon.hostctl("volume", "share", "model-cache").check_returncode()
    mounted = ("--volume=model-cache:/root/.cache/huggingface/hub:ro", "--env=HF_HUB_OFFLINE=1")
    assert job(lab.bob, f"tell(load({sound.name!r}))", *mounted) == [copy(sound.weights)]


def test_a_cache_in_a_place_of_one_s_own_gets_ordinary_files(lab, model):
    m = model()
    code = f"tell(load({m.name!r}), hf.constants.HF_HUB_CACHE)"
    job(lab.ada, code)
    assert job(lab.bob, code, "--env", "HF_HOME=/own") == [copy(m.weights), "/own/hub"]
    lab.bob.run("volume", "create", "mine").check_returncode()
    assert job(lab.bob, code, "--volume", "mine:/root/.cache")[0] == copy(m.weights)
    assert lab.hub.downloads_of(m.weights) == 1


@pytest.mark.parametrize("size_bytes", [3 << 20, 20 << 20])
def test_a_rotten_copy_is_downloaded_again_and_reaches_nobody(lab, model, size_bytes):
    m = model(size_bytes)
    fetch = partial(job, lab.ada, f"tell(load({m.name!r}))", "--env", "HF_HOME=/own")
    fetch()
    digits = blake3(m.weights).hexdigest()
    path = lab.daemon.data_dir / "cas/objects" / digits[:2] / digits[2:]
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as stored:
        stored[-1] = m.weights[-1]  # Only the first write to a page changes the file's times.
        fetch()
        stored[-1] ^= 1

    assert fetch() == [copy(m.weights)]
    assert lab.hub.downloads_of(m.weights) == 2


def test_a_job_s_own_settings_and_switches_win(lab):
    script = 'echo "$HF_ENDPOINT,$TRITON_CACHE_DIR,$TORCHINDUCTOR_CACHE_DIR"'

    def with_variables(*pairs):
        return shell_job(lab.ada, script, *(word for each in pairs for word in ("--env", each)))

    own = with_variables("HF_ENDPOINT=http://own.example", "TRITON_CACHE_DIR=/own")
    assert own == "http://own.example,/own,"
    assert with_variables("HOSTD_CACHE_MODELS=0", "HOSTD_CACHE_COMPILED=off") == ",,"
    inherited = with_variables("HF_ENDPOINT=http://other", "HOSTD_HF_ENDPOINT=http://other")
    assert inherited == with_variables()
    assert "HOSTD_CACHE_MODELS is 'maybe', expected 0 or 1" in with_variables(
        "HOSTD_CACHE_MODELS=maybe"
    )


def test_uploads_and_reads_of_a_part_pass_through(lab, model):
    m = model()
    code = f"""
made = hf.create_repo("lab/new", token="ada")
hf.upload_file(path_or_fileobj=b"results", path_in_repo="a.txt", repo_id="lab/new", token="ada")
import urllib.request
part = urllib.request.Request(hf.hf_hub_url({m.name!r}, "weights"), headers={{"Range": "bytes=5-9"}})
reply = hf.get_session().get(part.full_url, headers=part.headers, follow_redirects=False)
tell(made.repo_id, reply.status_code, reply.headers["Location"].rpartition("?")[2])
"""
    assert job(lab.ada, code) == ["lab/new", 302, "signature=a%2Fb"]
    assert ("POST", "/api/models/lab/new/commit/main", "Bearer ada") in lab.hub.asked
    assert b"cmVzdWx0cw==" in lab.hub.uploads[-1]
    assert lab.hub.downloads_of(m.weights) == 0


def test_a_download_in_ranges_fills_the_cache(lab, model):
    m = model()
    code = f"""
import hashlib, urllib.request
from concurrent.futures import ThreadPoolExecutor
url = hf.hf_hub_url({m.name!r}, "weights")
def part(first, size=700_000):
    asked = urllib.request.Request(url, headers={{"Range": f"bytes={{first}}-{{first + size - 1}}"}})
    return urllib.request.urlopen(asked).read()
size = hf.get_hf_file_metadata(url).size
part(0, 1)
data = b"".join(ThreadPoolExecutor(4).map(part, range(0, size, 700_000)))
tell(hashlib.sha256(data).hexdigest(), load({m.name!r}))
"""
    assert job(lab.ada, code) == [hashlib.sha256(m.weights).hexdigest(), link(m.weights)]
    assert lab.hub.downloads_of(m.weights) == 1


@pytest.mark.long
def test_hf_transfer_fills_the_cache(lab, model):
    m = model(55 << 20)  # The library uses it only for files over 50 MiB.
    options = ("--pip", "hf_transfer", "--env", "HF_HUB_ENABLE_HF_TRANSFER=1")
    code = f"import sys; tell(load({m.name!r}), 'hf_transfer' in sys.modules)"
    found = job(lab.ada, code, *options, package="huggingface_hub==0.36.0")
    assert found == [copy(m.weights), True]
    assert job(lab.bob, f"tell(load({m.name!r}))") == [link(m.weights)]
    assert lab.hub.downloads_of(m.weights) == 1


def test_functions_forks_and_sandboxes_download_nothing_again(lab, model, program):
    m = model()
    job(lab.ada, f"tell(load({m.name!r}))")
    *loaded, seen = told(lab.bob.run("run", program(PROGRAM), "--name", m.name, timeout_s=600))
    assert loaded == [link(m.weights), link(m.weights), copy(m.weights)]
    assert not {"models", "compiled"} & set(seen)
    assert lab.hub.downloads_of(m.weights) == 1


@pytest.mark.parametrize("has_account", [False, True])
def test_a_workspace_and_a_job_as_a_unix_account_get_links(lab, model, has_account):
    m, name = model(), new_id("ws")[-8:]
    options = ("--host-dir", f"{lab.shared}:/shared") if has_account else ()
    code = f"tell(load({m.name!r}), os.access('/run/hostd/compiled', os.W_OK))"
    job(lab.bob, code)
    assert job(lab.ada, code, *options) == [link(m.weights), True]
    created = lab.ada.run("workspace", "create", name, "--pip", "huggingface_hub", *options)
    assert created.returncode == 0, created.stderr
    try:
        shown = lab.ada.run("--json", "workspace", "show", name)
        done = lab.ada.run(
            "exec", json.loads(shown.stdout)["container_id"], "--", "python", "-c", LOAD + code
        )
        assert told(done) == [link(m.weights), True]
    finally:
        lab.ada.run("--yes", "workspace", "delete", name).check_returncode()


def test_compiled_kernels_last_for_one_user_in_one_environment(lab):
    script = """for each in "$TRITON_CACHE_DIR" "$TORCHINDUCTOR_CACHE_DIR"; do
        mkdir -p "$each" && echo -n x >> "$each/kernel" && cat "$each/kernel"; done"""
    lab.daemon.hostctl("environment", "create", "other").check_returncode()
    runs = [(lab.ada,), (lab.ada,), (lab.bob,), (lab.ada, "-e", "other")]
    assert [len(shell_job(who, script, *options)) for who, *options in runs] == [2, 4, 2, 2]


def test_two_users_at_once_share_one_download_which_no_mere_question_waits_for(lab, model):
    m = model()
    code = f"""
import socket, urllib.parse
exists = hf.file_exists({m.name!r}, "weights")
size = hf.hf_hub_download({m.name!r}, "weights", dry_run=True).file_size
url = urllib.parse.urlsplit(hf.hf_hub_url({m.name!r}, "weights"))
with socket.create_connection((url.hostname, url.port)) as raw:
    raw.sendall(f"HEAD {{url.path}} HTTP/1.1\\r\\nHost: x\\r\\nUser-Agent: {DOWNLOAD_MARK}\\r\\n\\r\\n".encode())
    tell(exists, size, raw.makefile().readline().strip())
"""
    lab.hub.may_finish.clear()
    with ThreadPoolExecutor() as pool:
        try:
            first = pool.submit(job, lab.ada, f"tell(load({m.name!r}))")
            wait_for("half of the download", lambda: lab.hub.downloads_of(m.weights))
            second = pool.submit(job, lab.bob, f"tell(load({m.name!r}, token='bob'))")
            asked = ("HEAD", f"/{m.name}/resolve/main/weights", "bob")
            wait_for("the second user's request", lambda: asked in lab.hub.asked)
            assert job(lab.bob, code) == [True, len(m.weights), "HTTP/1.1 100 Continue"]
        finally:
            lab.hub.may_finish.set()
    assert first.result() + second.result() == [copy(m.weights), link(m.weights)]
    assert lab.hub.downloads_of(m.weights) == 1


def test_onnx_graphs_and_whatever_may_be_their_data_are_ordinary_files(lab):
    names = ("a/model.onnx", "a/encoder.bin", "a/model.safetensors", "pytorch_model.bin")
    files = {name: os.urandom(1 << 20) for name in names}
    lab.hub.add("lab/graph", files)
    code = f"tell(*(load('lab/graph', name)[0] for name in {names}))"
    job(lab.ada, code)
    assert job(lab.bob, code) == ["copy", "copy", "link", "link"]
    assert [lab.hub.downloads_of(each) for each in files.values()] == [1] * 4


@pytest.mark.long
def test_onnx_runtime_loads_a_cached_graph_with_external_data(lab):
    (made := lab.shared / "onnx").mkdir()
    made.chmod(0o777)
    packages = ("--pip", "onnx", "--pip", "onnxruntime")
    make = """
import numpy, onnx
model = onnx.parser.parse_model(
    '<ir_version: 8, opset_import: ["": 13]> total () => (float[1] y) { y = ReduceSum(w) }')
model.graph.initializer.append(onnx.numpy_helper.from_array(numpy.ones(2**19, "float32"), "w"))
onnx.save(model, "/made/model.onnx", save_as_external_data=True, location="weights.bin")
tell()
"""
    job(lab.ada, make, *packages, "--host-dir", f"{made}:/made")
    lab.hub.add("lab/total", {each.name: each.read_bytes() for each in made.iterdir()})
    code = """
import onnxruntime
session = onnxruntime.InferenceSession(hf.snapshot_download("lab/total") + "/model.onnx")
tell(session.run(None, {})[0].item())
"""
    assert job(lab.ada, code, *packages) + job(lab.bob, code, *packages) == [2**19] * 2


def test_files_that_libraries_open_for_writing_are_writable_for_the_second_user_too(lab):
    names = ("tokens.bin", "rows.duckdb", "data.mdb", "cells.h5", "tokenizer.json", "program")
    files = {name: os.urandom(1 << 20) for name in (*names, "train.parquet")}
    lab.hub.add("lab/tables", files)
    code = f"""
for name in {names}:
    open(hf.hf_hub_download("lab/tables", name, repo_type="dataset"), "r+b").close()
tell(load("lab/tables", "train.parquet", repo_type="dataset")[0])
"""
    assert job(lab.ada, code) + job(lab.bob, code) == ["copy", "link"]
    assert {lab.hub.downloads_of(each) for each in files.values()} == {1}


NAMES_THE_HUB = """
import pickle
try:
    hf.hf_hub_download("lab/absent", "weights", user_agent={"own": "1"})
except Exception as error:
    text = str(error)
made = hf.create_repo("lab/shown", token="ada")
commit = hf.upload_file(path_or_fileobj=b"a", path_in_repo="a", repo_id=made.repo_id, token="ada")
"""


def test_errors_and_uploads_name_the_hub_and_not_the_mirror(lab):
    code = "tell(text, made, commit.repo_url, pickle.loads(pickle.dumps(commit)))"
    text, *urls = job(lab.ada, NAMES_THE_HUB + code)
    assert "https://huggingface.co/lab/absent/resolve/main/weights" in text
    assert ":490" not in text
    repository = "https://huggingface.co/lab/shown"
    assert urls == [repository, repository, f"{repository}/commit/{'c' * 40}"]


def test_the_hub_s_refusals_of_a_download_reach_the_client_as_they_are(lab, model):
    m, resumed = model(), model()
    asked = f"GET /{m.name}/resolve/"
    lab.hub.refusals = [
        (asked, 429, rate_limit(reset_s=200)),
        (asked, 403, {"X-Error-Code": "EgressLimitReached"}),
        (asked, 429, rate_limit()),
        ("GET /storage/", 403, {}),
    ]

    def break_off_and_limit(content):
        lab.hub.refusals.append((f"GET /{resumed.name}/resolve/", 429, rate_limit(reset_s=1)))
        return content[: 1 << 20]

    lab.hub.faults = [bytes, break_off_and_limit]
    code = f"""
got = hf.get_session().get(hf.hf_hub_url({m.name!r}, "weights"))
tell([got.status_code, got.json(), {{name: got.headers[name] for name in ("RateLimit", "RateLimit-Policy")}}],
     load({m.name!r}), load({m.name!r}), load({resumed.name!r}))
"""
    limited, *loaded = job(lab.ada, code)
    assert limited == [429, {"error": "the hub's own words"}, rate_limit(reset_s=200)]
    assert loaded == ["EgressLimitError", copy(m.weights), copy(resumed.weights)]
    assert lab.hub.refusals == []


def test_a_silent_hub_is_replaced_by_its_last_answers_or_runs_into_the_client_s_timeout(lab, model):
    m = model()
    code = f"""
told = [hf.list_repo_refs({m.name!r}).branches[0].target_commit]
told += [hf.get_paths_info({m.name!r}, [name])[0].size for name in ("weights", "config.json")]
"""
    unknown = """
try:
    hf.model_info("lab/unknown", timeout=0.5)
except Exception as error:
    tell(*told, type(error).__name__)
"""
    expected = [m.commit, len(m.weights), len(m.config)]
    assert job(lab.ada, code + "tell(*told)") == expected
    lab.hub.may_answer.clear()
    try:
        assert job(lab.bob, code + unknown) == [*expected, "ReadTimeout"]
    finally:
        lab.hub.may_answer.set()


def test_caches_and_logins_of_libraries_are_no_results(lab):
    kept = [".cache/huggingface/lerobot/episode", ".cache/nanochat/model.pt", "own/hub/blob"]
    others = ".cache/huggingface/datasets/a .cache/huggingface/token .cache/pip/a .netrc own/token"
    script = f"for f in {' '.join(kept)} {others}; do install -D /etc/hostname $f; done; echo $HOSTD_JOB_ID"
    job_id = shell_job(lab.ada, script, "--env", "HF_HOME=own", "--env", "HOSTD_CACHE_MODELS=0")
    saved = [each["path"] for each in lab.ada.ask("GET", f"/jobs/{job_id}/files")["items"]]
    assert sorted(set(saved) & {*kept, *others.split()}) == kept


def test_a_compiler_s_cache_in_a_place_of_one_s_own_stays_there(lab):
    lab.ada.run("volume", "create", "compiled").check_returncode()
    options = ("--volume", "compiled:/root/.cache/vllm", "--env", "CUDA_CACHE_PATH=/own")
    script = "echo $VLLM_CACHE_ROOT,$CUDA_CACHE_PATH,$FLASHINFER_WORKSPACE_BASE"
    assert shell_job(lab.ada, script, *options) == ",/own,/run/hostd/compiled/flashinfer"


ASKS_VIEWER = """
import httpx2
def viewer(request):
    entry = {"config": "c", "split": "train", "url": request.url.host.partition(".")[0], "size": 1}
    return httpx2.Response(200, json={"parquet_files": [entry]})
def ask():
    hf.set_client_factory(lambda: httpx2.Client(transport=httpx2.MockTransport(viewer)))
    return hf.list_dataset_parquet_files("lab/data")[0].url
"""


def test_the_dataset_viewer_is_not_refused_for_the_mirror_s_sake(lab, program):
    code = ASKS_VIEWER + "import sitecustomize; tell(ask(), sitecustomize.__file__)"
    host, images_own = job(lab.ada, code)
    assert host == "datasets-server"
    assert not images_own.startswith("/run/hostd")
    app = f"{PROGRAM}{ASKS_VIEWER}\n@app.function()\ndef viewed(): tell(ask())\n"
    assert told(lab.ada.run("run", f"{program(app)}::viewed")) == ["datasets-server"]


def test_every_interpreter_of_every_kind_of_work_finds_the_dataset_viewer(lab, program):
    command = ["python", "-c", f"{LOAD}{ASKS_VIEWER}tell(ask())"]
    app = f"""{PROGRAM}
@app.function()
def child():
    return __import__("subprocess").check_output({command}, text=True), os.environ["HOSTD_IMAGE_ID"]

@app.local_entrypoint()
def everywhere():
    tell(hostd.Sandbox.create(*{command}, app=app, image=app.image).stdout.read(), *child.remote())
"""
    *said, image = told(lab.ada.run("run", f"{program(app)}::everywhere"))
    said.append(lab.ada.run("shell", image, "-c", shlex.join(command)).stdout)
    own_path = f"PYTHONPATH=. {shlex.join(command)}"
    said.append(shell_job(lab.ada, own_path, "--pip", "huggingface_hub"))
    assert [each.strip() for each in said] == ['told ["datasets-server"]'] * 4


@pytest.mark.long
def test_datasets_sends_its_token_for_a_url_of_the_hub(lab):
    lab.hub.add("lab/rows", {"train.csv": b"a\n1\n2\n"}, tokens={"ada"})
    code = """
import huggingface_hub.constants
hub = hf.constants._HF_DEFAULT_ENDPOINT = "https://127.0.0.1:1"  # Nothing leaves the container.
import datasets
url = hub + "/datasets/lab/rows/resolve/main/train.csv"
rows = datasets.load_dataset("csv", data_files=url, split="train", token="ada")
tell(list(rows["a"]), datasets.utils._dataset_viewer.config.HF_ENDPOINT)
"""
    offline = ("--env", "HF_UPDATE_DOWNLOAD_COUNTS=0")
    assert job(lab.ada, code, *offline, package="datasets") == [[1, 2], "https://127.0.0.1:1"]


@pytest.mark.long
@pytest.mark.parametrize("version", ["0.19.4", "0.36.0", "1.1.0"])
def test_earlier_clients_get_a_gated_model_as_a_link(lab, model, version):
    m = model(tokens={"ada"}, is_gated=True)
    code = f"hf.snapshot_download({m.name!r}, token='ada'); tell(load({m.name!r}, token='ada'))"
    run = partial(job, lab.ada, code, package=f"huggingface_hub=={version}")
    assert run() + run() == [copy(m.weights), link(m.weights)]
    shown = job(lab.ada, f"{NAMES_THE_HUB}tell(text)", package=f"huggingface_hub=={version}")
    assert "https://huggingface.co/lab/absent" in shown[0]
