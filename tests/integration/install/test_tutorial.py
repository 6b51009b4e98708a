"""The tutorial and "Set up a lab", as they are written, on machines that have nothing."""

import json
import os
import re
import shlex
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pexpect
import pytest

from tests.browser import TIMEOUT_MS
from tests.bundle import URL, served
from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT
from tests.laptops import ADDRESS, Laptop, campus
from tests.machine import Machine, bare_debian_11, connect
from tests.oidc_provider import SECRET, provider
from tests.support.tutorial import check_training, script_of_tutorial

pytestmark = [pytest.mark.root, pytest.mark.long]


def test_the_tutorial_leads_to_a_trained_model(bundle):
    script = script_of_tutorial().replace("https://files.lab.example/hostd", URL)
    with Machine(bare_debian_11()) as machine, served(bundle.parent, machine):
        said = machine.run(f'sudo() {{ "$@"; }}; cd /root\n{script}').stdout
        models = [machine.run(f"cat /root/circle/results/{n}/model.json").stdout for n in range(3)]
    check_training(said, models)


WHAT_THE_GUIDE_ASSUMES = f"""
mkdir -p /nfs/datasets /mnt/backup /root/imagenet; useradd -m -u 1500 asmith; cd /root
echo pixels > imagenet/1.jpg; echo AWS_ACCESS_KEY_ID=none > s3.env
echo {shlex.quote(SECRET)} > client-secret
"""
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def wait_for_both_hosts(first):
    def are_connected():
        listed = first.run("hostctl host list -o jsonl", check=False).stdout.splitlines()
        return [json.loads(each)["is_connected"] for each in listed] == [True, True]

    wait_for("both hosts are connected", are_connected, deadline_s=300)


def follow_the_guide(first, second, issuer):
    """Do what each block of "Set up a lab" says, and yield each shell block with its output."""
    text = (ROOT / "docs/admin/set-up-a-lab.md").read_text()
    for language, code in re.findall(r"```(\w+)\n(.*?)```", text, re.DOTALL):
        script = "cd /root\n" + code.replace("https://login.uni.example", issuer)
        if language == "toml":
            for host in (second, first):
                host.run(f"mkdir -p /etc/hostd; cat >> /etc/hostd/hostd.toml <<'END'\n{code}END")
                host.run("systemctl restart hostd")
                wait_for_both_hosts(first)
        elif "asks for a passphrase" in code:
            command, *words = first.command(script)
            answers = {r"(?i)(passphrase|confirmation)[^\n]*: $": "a long passphrase\n"}
            said, status = pexpect.run(
                shlex.join([command, *words]),
                600,
                True,
                answers,
                env={"PATH": PATH},
                encoding="utf-8",
            )
            assert status == 0, said
            yield code, said
        else:
            said = first.run(script).stdout
            if "hostctl host token" in code:
                second.run(said.strip().replace("sudo ", ""))
                wait_for_both_hosts(first)
            yield code, said


@pytest.mark.timeout(1800)
@pytest.mark.filterwarnings("ignore:.*blocks the running event loop")
def test_three_invited_people_and_one_from_the_provider_train_in_a_new_lab(bundle, tmp_path):
    with ExitStack() as stack:
        first, second = (stack.enter_context(Machine(bare_debian_11())) for _ in range(2))
        connect([first, second])
        network = stack.enter_context(campus(first, tmp_path))
        idp = stack.enter_context(provider(network.prefix, (ADDRESS, str(network.server_pem))))
        second.run("hostname gpu2")
        for host in (first, second):
            host.run(f"mount -t tmpfs tmpfs /mnt\n{WHAT_THE_GUIDE_ASSUMES}")
        # The institution's CA, which the lab's machines trust and its laptops do not need.
        bundle_file = "/etc/ssl/certs/ca-certificates.crt"
        first.run(f"mkdir -p /etc/ssl/certs; cat >> {bundle_file} <<'END'\n{network.ca}END")
        install = script_of_tutorial().partition("mkdir circle")[0]
        with served(bundle.parent, first):
            first.run(
                'sudo() { "$@"; }\n' + install.replace("https://files.lab.example/hostd", URL)
            )
        outputs = dict(follow_the_guide(first, second, idp.issuer))

        invited, with_provider = (
            next(said for code, said in outputs.items() if words in code)
            for words in ("user invite", "user provider set")
        )
        links = dict(re.findall(r"^(\w+) +user +(https://\S+)$", invited, re.MULTILINE))
        laptops = {name: Laptop(network, tmp_path / name) for name in (*links, "dana")}
        with network.browser() as browser:
            for name, link in links.items():
                laptops[name].run(line_shown_by(browser, link))
            line = re.search(r"^laptop +(.*)$", with_provider, re.MULTILINE)[1]
            sign_in_at_provider(browser, laptops["dana"], line)

        def train(laptop):
            said = laptop.run(script_of_tutorial("## 2."))
            models = sorted((laptop.home / "circle/results").glob("*/model.json"))
            check_training(said, [each.read_text() for each in models])
            return laptop.run("hostctl whoami -o id").strip()

        with ThreadPoolExecutor(len(laptops)) as pool:
            names = list(pool.map(train, laptops.values()))
        assert re.fullmatch(r"alice bob carol dana-[0-9a-f]{6}", " ".join(names))
        jobs = json.loads(first.run("hostctl job list --all -o json").stdout)["items"]
        assert {each["owner"] for each in jobs} == set(names)
        reading = "hostctl submit --no-files --wait --volume datasets:/data:ro -- grep -r . /data"
        assert "pixels" in laptops["dana"].run(reading)


def line_shown_by(browser, link):
    with browser.new_context(ignore_https_errors=True) as context:
        context.set_default_timeout(TIMEOUT_MS)
        page = context.new_page()
        page.goto(link)
        page.get_by_role("button", name="Accept the invitation").click()
        return page.locator("pre").inner_text()


def sign_in_at_provider(browser, laptop, line):
    with laptop.start(line) as process, browser.new_context(ignore_https_errors=True) as context:
        try:
            context.set_default_timeout(TIMEOUT_MS)
            page = context.new_page()
            page.goto(next(each for each in process.stdout if each.startswith("https://")))
            page.get_by_label("Account").fill("dana")
            page.get_by_role("button", name="Continue").click()
            page.get_by_text("hostctl is signed in").wait_for()
            assert process.wait(120) == 0, process.stdout.read()
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
