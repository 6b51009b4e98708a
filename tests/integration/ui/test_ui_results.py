"""A sweep's page, the comparison of jobs, and the actions that keep results."""

import csv
import json
import re

import pytest
from playwright.sync_api import expect

from hostd.shared.units import spell_metric
from tests.browser import act, violations
from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT, DaemonProcess, shared_data_dir
from tests.support.sweep import run_sweep

MARKUP = "<img src=x onerror=alert(1)> loss"


@pytest.fixture(scope="module")
def host(tmp_path_factory, _own_network):
    with DaemonProcess(shared_data_dir(), **{"api.listen": "127.0.0.1:0"}) as made:
        run_sweep(made, tmp_path_factory.mktemp("work") / "sweep")
        yield made


@pytest.fixture(scope="module")
def diverged(host, tmp_path_factory):
    directory = tmp_path_factory.mktemp("diverged")
    (directory / "picture").write_bytes((ROOT / "docs/ui/gpus-light.png").read_bytes())
    (directory / "run.sh").write_text(
        f"cp picture sample.png; printf 'step,{MARKUP}\\n1,2\\n2,1\\n' >m.csv; n=$HOSTD_ATTEMPT\n"
        'echo "epoch ${n}0 loss 0.9"; echo "epoch ${n}5 loss 0.$n"; echo "epoch ${n}6 loss nan"\n'
        """echo '{"bleu": 31.5}' >results.json; exit 1"""
    )
    host.hostctl("submit", "--wait", "--name", "odd", "--retries", "1", "run.sh", cwd=directory)
    return host.client().request("GET", "/api/v1/jobs/odd")["id"]


def test_a_sweeps_page_leads_with_curves_and_a_table_that_sorts(tab):
    results = tab().open("/jobs/rates").get_by_role("region", name="Results")
    expect(results.locator("canvas")).to_have_count(2)
    expect(results).to_contain_text("by epoch, from the log")
    results.get_by_role("button", name="width").click()
    expect(results.locator("td a")).to_have_text(["rates_0", "rates_2", "rates_1", "rates_3"])


def test_two_runs_of_a_sweep_are_picked_and_its_table_is_downloaded(tab):
    page = tab().open("/jobs/rates")
    with page.expect_download() as download:
        page.get_by_role("link", name="Download CSV").click()
    assert len(list(csv.DictReader(download.value.path().read_text().splitlines()))) == 4
    page.get_by_label("Pick rates_0").check()
    page.get_by_label("Pick rates_2").check()
    page.get_by_role("link", name="Compare 2 runs").click()
    table = page.get_by_role("table", name="Side by side")
    expect(table.locator("thead a")).to_have_text(["rates_0", "rates_2"])
    expect(table.locator("tr.differs", has_text="lr").locator("td")).to_have_text(["0.1", "0.01"])


def test_a_chart_shows_the_value_under_the_pointer_in_each_view(tab, host):
    run = host.client().request("GET", "/api/v1/jobs/rates_1/results?curves=2")["items"][0]
    first = spell_metric(run["metrics"]["loss"]["curves"][0]["values"][0])
    page = tab().open("/jobs/rates")
    chart = page.locator(".results figure", has_text="loss")
    page.get_by_role("button", name="Hide all curves").click()
    page.get_by_label("Draw rates_1").check()
    chart.get_by_role("button", name="Log scale").click()
    chart.get_by_label("Smoothing").fill("0.8")
    chart.get_by_role("button", name="Larger").click()
    expect(chart.locator(".u-wrap")).not_to_have_css("height", "170px")
    chart.locator(".u-over").hover(position={"x": 2, "y": 20})
    expect(chart.get_by_role("tooltip")).to_have_text(
        f"lr=0.1 width=16 {first} (smoothed {first}) at epoch 1"
    )


def test_the_page_says_what_ranks_and_averages(tab):
    results = tab().open("/jobs/rates").get_by_role("region", name="Results")
    expect(results).to_contain_text("Ranked by the highest accuracy")
    expect(results).to_contain_text("may be a training figure")
    results.get_by_label("Average the scores").select_option("width")
    means = results.get_by_role("region", name="means")
    expect(means.locator("td:first-child")).to_have_text(["0.1", "0.01"])


def test_the_queue_has_the_scores_of_ended_jobs(tab):
    row = tab().open("/queue?all=1").locator("tr", has_text="rates")
    expect(row.locator(".score")).to_have_text(re.compile(r"[\d.]+\?\s*accuracy"))


def test_a_run_is_marked_until_its_numbers_are_read(tab):
    page = tab().open("/queue")
    is_being_read = True

    def answer(route):
        table = route.fetch().json()
        table["items"][1]["is_being_read"] = is_being_read
        route.fulfill(json=table)

    page.route(re.compile(r"/results\?"), answer)
    page.goto(page.url.replace("/queue", "/jobs/rates"))
    marked = page.locator("td", has_text="(reading)")
    expect(marked).to_contain_text("rates_1")
    is_being_read = False
    expect(marked).to_have_count(0)
    page.unroute_all(behavior="ignoreErrors")


def test_a_run_shows_its_pictures_and_attempts_and_names_stay_text(tab, diverged):
    page = tab().open(f"/jobs/{diverged}")
    expect(page.get_by_role("region", name="Pictures").locator("img")).to_be_visible()
    expect(page.locator("figcaption strong")).to_have_text(["loss", MARKUP])
    expect(page.locator("figcaption").first).to_contain_text("attempt 2: NaN")
    expect(page.get_by_role("note")).to_contain_text("loss turned NaN")


@pytest.mark.long
def test_a_job_is_kept_and_compared(tab, diverged):
    page = tab(bypass_csp=True).open("/jobs/rates")
    page.get_by_role("button", name="Keep").click()
    expect(page.locator(".facts").first).to_contain_text("never: it is kept")
    act(page, "Stop keeping")
    page.get_by_role("link", name="Compare").click()
    page.get_by_label("Add a job").select_option(diverged)
    expect(page.get_by_role("region", name="runs").locator("tbody tr").last).to_contain_text(
        "odd *"
    )
    found = violations(page, "compare", [(1400, "light"), (390, "dark")])
    assert found == {}, json.dumps(found, indent=1)


@pytest.mark.long
def test_a_schedule_offers_a_run_in_place_of_a_release(tab, host):
    host.hostctl("submit", "--no-files", "--name", "yearly", "--schedule", "0 0 1 7 *", "true")
    page = tab().open("/jobs/yearly")
    expect(page.locator("h1")).to_contain_text("scheduled")
    expect(page.get_by_role("button", name="Release")).to_have_count(0)
    page.get_by_role("button", name="Run now").click()
    expect(page.get_by_text("A run of yearly is due")).to_be_visible()
    act(page, "End schedule")


TRAINER = """
for epoch in 1 2 3; do
    for step in 50 100; do echo "epoch $epoch [$step/100] loss 0.$((9 - epoch))${NODE_RANK:-}"; done
    [ "${NODE_RANK:-0}" = 1 ] || echo "epoch $epoch eval_accuracy 0.$epoch eval_loss 0.$((5 - epoch))"
done
echo "epoch 3 train_loss 0.7"; echo "epoch 3 train_loss 0.7"
echo '{"eval_accuracy": 0.3}' >results.json
"""


def run_trainer(host, directory, name, *options):
    (directory / "run.sh").write_text(TRAINER)
    words = ("--wait", "--cpu", "0.1", "--name", name, *options)
    done = host.hostctl("submit", *words, cwd=directory)
    assert done.returncode == 0, done.stderr


def test_a_run_leads_with_its_scores_curve_on_the_chosen_axis(tab, host, tmp_path):
    run_trainer(host, tmp_path, "one", "run.sh")
    page = tab().open("/jobs/one")
    expect(page.locator("figcaption strong")).to_have_text(["eval_accuracy", "loss", "eval_loss"])
    notes = page.locator(".results figure > small")
    expect(notes).to_contain_text(["by epoch", "by step", "by epoch"])
    for button, note in (("Step", "by step"), ("Epoch", "by epoch"), ("Time", "by seconds")):
        page.get_by_role("group", name="Horizontal axis").get_by_role("button", name=button).click()
        expect(notes).to_contain_text([note] * 3)


def test_a_gang_has_all_its_ranks_in_each_chart(tab, host, tmp_path):
    # Resources are measured every few seconds, so the job runs until both ranks have been.
    (tmp_path / "run.sh").write_text(TRAINER + "sleep 600")
    host.hostctl("submit", "--cpu", "0.1", "--name", "pair", "--nodes", "2", "run.sh", cwd=tmp_path)
    path = f"/api/v1/jobs/{host.client().request('GET', '/api/v1/jobs/pair')['id']}/curves"
    wait_for("both ranks", lambda: len(host.client().request("GET", path)["items"]) == 2)
    page = tab().open("/jobs/pair?tab=curves")
    loss = page.locator(".results figcaption").nth(1)
    expect(loss).to_contain_text(re.compile(r"rank 0: 0.6\s*rank 1: 0.61"))
    expect(page.locator(".ranking")).to_contain_text("of rank 0")
    for resource in page.locator("main > .charts figcaption").all():
        expect(resource).to_contain_text(re.compile("rank 0.*rank 1"))
    expect(page.locator("main > .charts figcaption")).to_have_count(2)
    assert "those of rank 0" in host.hostctl("job", "compare", "pair").stderr
    host.hostctl("-y", "job", "cancel", "pair")


def test_five_runs_have_a_legend_and_their_tie_has_no_bold_winner(tab, host, tmp_path):
    run_trainer(host, tmp_path, "five", "--each", "a=1,2,3,4,5", "run.sh", "{a}")
    results = tab().open("/jobs/five").get_by_role("region", name="Results")
    legend = results.locator(".legend").first.locator("span")
    expect(legend).to_have_text([f"a={number}: 0.3" for number in range(1, 6)])
    expect(results).to_contain_text("tie with a score of 0.3")
    expect(results.locator("td strong")).to_have_count(0)


def test_arguments_that_most_runs_lack_share_a_column(tab, host, tmp_path):
    for name in ("wd", "depth", "heads"):
        run_trainer(host, tmp_path, name, "run.sh", f"--{name}", "2")
    page = tab().open("/compare?jobs=wd,depth,heads")
    expect(page.get_by_role("region", name="runs").locator("th").nth(4)).to_have_text("Arguments")
    expect(page.get_by_role("region", name="runs").locator("th").nth(5)).to_have_text("last loss")


def test_the_queue_does_not_explain_a_success_by_its_state(tab):
    row = tab().open("/queue?all=1").locator("tr", has_text="rates")
    expect(row.locator("td.grow")).to_have_text("4 tasks")


@pytest.mark.parametrize(("role", "count"), [("user", 0), ("admin", 1)])
def test_only_those_who_run_the_lab_see_its_warnings(tab, role, count):
    def two_hosts(route):
        hosts = route.fetch().json()
        hosts["items"].append(hosts["items"][0] | {"id": "ho-2", "name": "second"})
        route.fulfill(json=hosts)

    checks = [
        {"id": "safety", "status": "warn", "found": "no voter may die"},
        {"id": "content", "status": "fail", "found": "a file is lost"},
    ]
    page = tab(role=role).page
    page.route("**/api/v1/hosts", two_hosts)
    page.route("**/api/v1/cluster/check", lambda route: route.fulfill(json={"items": checks}))
    page.reload()
    expect(page.get_by_text("of 2 hosts up")).to_be_visible()
    expect(page.get_by_label("Needs attention")).to_contain_text("a file is lost")
    expect(page.get_by_text("no voter may die")).to_have_count(count)
    page.unroute_all(behavior="ignoreErrors")
