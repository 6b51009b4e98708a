"""A lab as its users see it: simulated GPUs, three users, an array, a queue; and Prometheus."""

import csv
import json
import shutil
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from playwright.sync_api import expect
from prometheus_client.parser import text_string_to_metric_families

from tests.browser import act, violations
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.fakes.nvidia_host import gpu_uuid, set_gpu
from tests.gpu_lab import LONG_COMMAND, Users, give_gpus

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def host(tmp_path_factory, _own_network):
    made = DaemonProcess(
        shared_data_dir(), **{"api.listen": "127.0.0.1:0", "runtime.gpu_pause_s": "0"}
    )
    give_gpus(made, tmp_path_factory.mktemp("gpus"))
    with made:
        yield made


@pytest.fixture(scope="module")
def users(host, tmp_path_factory):
    made = Users(host, tmp_path_factory.mktemp("work"))
    made.api("PATCH", "cluster/policy", {"ownership": True})
    return made


@pytest.fixture(scope="module")
def jobs(users):
    ids = users.fill_queue()
    wait_for("a curve", lambda: users.api("GET", f"jobs/{ids['resnet']}/curves")["items"])
    return ids


def test_the_pages_of_a_busy_lab_can_be_read_by_all(tab, jobs):
    one, found = tab(bypass_csp=True), {}
    resnet, seeds = f"/jobs/{jobs['resnet']}", f"/jobs/{jobs['seeds']}"
    tabs = [f"{seeds}?tab={name}" for name in ("attempts", "tasks", "files", "about")]
    for path in ("/queue?all=1", "/gpus", "/usage", resnet, f"{resnet}?tab=curves", *tabs):
        found |= violations(one.open(path), path, [(1400, "light"), (390, "dark")])
    assert found == {}, json.dumps(found, indent=1)


def test_a_user_sees_the_whole_queue_and_changes_only_their_own(tab, users, jobs):
    page = tab(user="bob").open("/queue")
    rows = page.locator(".queue tbody tr")
    expect(rows).to_have_count(5)
    adas = rows.filter(has=page.get_by_role("link", name="resnet"))
    expect(adas).to_contain_text("2 GPUs")
    expect(adas).to_contain_text("limit in 2 d 23 h")
    expect(adas.get_by_role("button", name="Cancel")).to_be_disabled()
    expect(rows.filter(has=page.get_by_role("link", name="diffusion"))).to_contain_text("place")
    page.get_by_label("User, name or id").fill("cleo")
    expect(rows).to_have_count(1)
    page.get_by_label("also ended ones").check()
    expect(rows).to_have_count(2)
    page.get_by_label("User, name or id").fill("")
    page.get_by_label("mine").check()
    expect(rows).to_contain_text(["vit-large", "ablation"])
    act(page, "Priority", row="ablation", Priority="7")
    act(page, "Hold", row="ablation")
    shown = users.api("GET", f"jobs/{jobs['ablation']}")
    assert (shown["state"], shown["priority"]) == ("held", 7)
    act(page, "Release", row="ablation")
    users.wait(jobs["ablation"], "queued")
    page.get_by_role("link", name="vit-large").click()
    page.get_by_role("tab", name="About").click()
    expect(page.locator("pre")).to_have_text(LONG_COMMAND)


def test_a_list_that_is_cut_says_so(tab, jobs):
    one = tab()
    one.page.route(
        "**/api/v1/jobs?limit=200",
        lambda route: route.continue_(url=route.request.url.removesuffix("00")),
    )
    expect(one.open("/queue").locator("main")).to_contain_text("The first 2 of 5 jobs are shown")


def test_gpus_name_their_holders_and_lead_to_the_job_s_curves(tab, users, jobs):
    one = tab()
    expect(one.open("/").get_by_role("link", name="GPUs free")).to_have_text("1of 4 GPUs free")
    page = one.open("/gpus?user=ada")
    expect(page.locator(".gpus .tile")).to_contain_text(["ada's job"] * 2)
    page.get_by_role("link", name="resnet").first.click()
    expect(page.locator(".lines")).to_contain_text("epoch 1: loss")
    page.get_by_role("tab", name="Resources").click()
    expect(page.locator("main > .charts canvas")).to_have_count(4)
    expect(page.locator("main > .charts figcaption").nth(2)).to_contain_text("mean 50 %")
    gpu = next(each for each in users.api("GET", "gpus")["items"] if each["owner"] == "bob")
    assert (gpu["kind"], gpu["name"], gpu["job_id"]) == ("job", "vit-large", jobs["vit-large"])
    assert (gpu["until_us"] - gpu["since_us"]) / 3.6e9 == pytest.approx(8, abs=0.1)
    assert "bob    job vit-large" in users.hostctl("ada", "gpu")


def test_a_shared_gpu_lists_its_holders_and_who_uses_it_by_hand(tab, host, users, jobs):
    library = Path(host.prefix[-1].partition("=")[2])
    options = "--class scavenger --cpu 0.01 --grace 0 --gpu-memory 10G sleep 600"
    parts = [users.submit(user, f"part-{user}", options) for user in ("ada", "cleo")]
    page = tab().open("/gpus")
    tile = page.locator(".gpus .tile").last
    expect(tile).to_contain_text("shared, 59 GiB free")
    expect(tile.get_by_role("link")).to_have_text(["part-ada", "part-cleo"])
    set_gpu(library, gpu_uuid(3), compute=[(1, 100, 0)])
    expect(tile).to_contain_text("root by hand")
    set_gpu(library, gpu_uuid(3))
    for each in parts:
        users.api("POST", f"jobs/{each}/cancel")
    expect(tile.locator("header")).to_have_text("free3")


def test_an_array_has_tasks_with_logs_and_files(tab, jobs):
    page = tab(user="cleo").open(f"/jobs/{jobs['seeds']}?tab=tasks")
    page.locator("section", has_text="failed").get_by_role("link", name="task 2").click()
    expect(page.locator("h1")).to_contain_text("seeds, task 2")
    expect(page.locator(".lines")).to_contain_text("diverged")
    page.get_by_role("tab", name="Files").click()
    page.get_by_role("button", name="loss.csv").click()
    expect(page.locator(".preview td").first).to_have_text("2")
    other = tab(user="ada").open(f"/jobs/{jobs['seeds']}?tab=files")
    expect(other.locator("main")).to_contain_text("private, and cleo can share it")
    expect(other.get_by_role("cell", name="2/loss.csv")).to_have_count(0)
    expect(other.get_by_role("link", name="Download")).to_have_count(0)


def test_the_log_of_a_gang_is_read_by_rank(tab, users):
    words = ("--no-files", "--nodes=2", "--cpu=0.01", "sh", "-c", "echo I am $(hostname)")
    users.hostctl("ada", "submit", "--name=pair", *words)
    page = tab(user="ada").open("/jobs/pair")
    expect(page.locator("main")).to_contain_text("on each of 2 nodes")
    for rank in range(2):
        expect(page.locator(".lines")).to_contain_text(f"rank {rank}I am rank{rank}")
    page.get_by_label("Rank").select_option("1")
    expect(page.locator(".lines .stdout span")).to_have_text(["I am rank1"])


def test_a_secret_is_shared_by_its_owner_alone(tab, users):
    users.hostctl("ada", "secret", "create", "wandb", "KEY=1")
    page = tab(user="bob").open("/secrets?user=ad")
    expect(page.locator("main")).to_contain_text("No secrets yet")
    users.hostctl("ada", "secret", "share", "wandb")
    row = page.get_by_role("row").filter(has_text="wandb")
    expect(row).to_contain_text("the lab (read)")
    expect(row.get_by_role("button", name="Share")).to_be_disabled()


def test_a_schedule_is_run_and_paused_by_its_owner_alone(tab, users):
    users.submit("ada", "monthly", "--no-files --schedule @monthly true")
    as_ada = tab(user="ada").open("/schedules").get_by_role("row").filter(has_text="monthly")
    as_bob = tab(user="bob").open("/schedules").get_by_role("row").filter(has_text="monthly")
    expect(as_bob.get_by_role("button", name="Run now")).to_be_disabled()
    expect(as_bob.get_by_role("button", name="Pause")).to_be_disabled()
    expect(as_ada.get_by_role("button", name="Run now")).to_be_enabled()
    as_ada.get_by_role("button", name="Pause").click()
    expect(as_bob.get_by_role("button", name="Resume")).to_be_disabled()
    expect(as_ada.get_by_role("button", name="Resume")).to_be_enabled()
    users.hostctl("ada", "job", "cancel", "monthly")


def test_a_failed_job_says_why_and_is_changed_and_resubmitted(tab, users):
    script = 'printf \'name;L\\303\\244nge\\n"a;""b""\\nc";0,5\\n\' > t.csv; python3 -c "import $0"'
    job = users.hostctl("bob", "submit", "--no-files", "--cpu=0.01", "sh", "-c", script, "yaml")
    page = tab(user="bob").open(f"/jobs/{job.strip()}?tab=files")
    expect(page.locator(".explain")).to_contain_text("No module named 'yaml'")
    expect(page.locator(".explain")).to_contain_text("--pip pyyaml")
    page.get_by_role("button", name="t.csv").click()
    cells = page.get_by_label("Preview of t.csv").locator("th, td")
    expect(cells).to_have_text(["name", "Länge", 'a;"b" c', "0,5"])
    changes = {"Command": 'sh -c \'test "$A" = "b c"\'', "Time limit": "1.5", "Variables": "A=b c"}
    act(page, "Change and resubmit", **changes)
    expect(page.locator("main .state").first).to_contain_text("succeeded")
    assert users.api("GET", f"jobs/{job.strip()}")["time_s"] == 5_400
    expect(tab(user="bob").open("/").locator(".queue")).to_contain_text("test")
    expect(tab().open("/apps").locator("main")).to_contain_text("No app runs")


def test_usage_is_the_same_in_the_page_its_csv_and_hostctl(tab, users, jobs):
    page = tab(user="ada").open("/usage")
    expect(page.locator("tbody tr").first).to_contain_text("ada")
    with page.expect_download() as download:
        page.get_by_role("link", name="Download CSV").click()
    rows = {
        row["user"]: row for row in csv.DictReader(download.value.path().read_text().splitlines())
    }
    assert float(rows["ada"]["gpu_hours_held"]) > float(rows["ada"]["gpu_hours_used"]) > 0
    assert float(rows["cleo"]["core_hours_used"]) > 0, "tasks of a moment count"
    assert ",".join(rows["cleo"].values()) in users.hostctl("bob", "usage", "--csv").replace(
        '"', ""
    )
    mine = users.hostctl("bob", "usage", "--mine", "--by", "group,user").splitlines()
    assert [line.split()[:2] for line in mine] == [["GROUP", "USER"], ["vision", "bob"]]


def test_promtool_accepts_the_metrics_that_a_viewer_s_token_gets(users, jobs):
    assert shutil.which("promtool"), "sh scripts/set_up.sh slow-test-packages"
    users.api("POST", "users", {"name": "prometheus", "role": "viewer"})
    token = users.api("POST", "tokens", {"user": "prometheus"})["token"]
    with pytest.raises(urllib.error.HTTPError, match="401") as refused:
        urllib.request.urlopen(f"{users.url}/metrics")
    refused.value.close()
    asked = urllib.request.Request(
        f"{users.url}/metrics", None, {"Authorization": f"Bearer {token}"}
    )
    with urllib.request.urlopen(asked) as answer:
        text = answer.read().decode()
    done = subprocess.run(
        ["promtool", "check", "metrics"], input=text, text=True, capture_output=True, timeout=60
    )
    assert (done.returncode, done.stdout + done.stderr) == (0, "")
    samples = [each for family in text_string_to_metric_families(text) for each in family.samples]

    def total(name, **labels):
        alike = (each for each in samples if labels.items() <= each.labels.items())
        return sum(each.value for each in alike if each.name == f"hostd_{name}")

    assert (total("gpu_held"), total("gpu_held", owner="ada"), total("gpu_busy_ratio")) == (3, 2, 2)
    assert total("job_tasks", owner="bob", state="queued") == 100
    assert total("queue_requests", owner="cleo", state="waiting") == 1
    assert total("jobs", state="failed") == total("host_up") == 1
