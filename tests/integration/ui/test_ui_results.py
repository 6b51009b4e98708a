"""A sweep's page, the comparison of jobs, and the actions that keep and share results."""

import json
import re

import pytest
from playwright.sync_api import expect

from tests.browser import act, violations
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


def test_a_chart_shows_the_value_under_the_pointer_in_each_view(tab, host):
    run = host.client().request("GET", "/api/v1/jobs/rates_1/results?curves=2")["items"][0]
    first = f"{run['metrics']['loss']['curves'][0]['values'][0]:.4g}"
    page = tab().open("/jobs/rates")
    chart = page.locator(".results figure").first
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
def test_a_job_is_kept_shared_and_compared(tab, diverged):
    page = tab(bypass_csp=True).open("/jobs/rates")
    page.get_by_role("button", name="Keep").click()
    expect(page.locator(".facts").first).to_contain_text("never: it is kept")
    act(page, "Let expire")
    act(page, "Share")
    page.get_by_role("button", name="Stop sharing").click()
    expect(page.get_by_role("button", name="Stop sharing")).to_have_count(0)
    page.get_by_role("link", name="Compare").click()
    page.get_by_label("Add a job").select_option(diverged)
    expect(page.locator("tbody tr").last).to_contain_text("odd *")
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
    act(page, "Cancel")
