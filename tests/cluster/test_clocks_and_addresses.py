"""A lab in which one clock goes wrong, names change, and all hosts get new addresses."""

import datetime
import json
import subprocess
import sys

import pytest
from cryptography import x509

import hostd
from tests.cluster.lab import Lab, _ip, wait_for
from tests.daemon_process import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

DAY_S = 86_400
PROGRAM = """
import hostd
app = hostd.App("greeter")

@app.function()
@hostd.wsgi_app(requires_proxy_auth=False)
def web():
    def answer(environ, start):
        start("200 OK", [])
        return [b"hello"]
    return answer
"""


@pytest.fixture(scope="module")
def lab():
    made = Lab(3, clocks=True)
    for host in made.hosts:
        host.prefix += ["unshare", "--uts", "sh", "-c", 'hostname gpu; exec "$@"', "sh"]
    with made:
        made.join_all()
        made.wait_safe()
        yield made


def listed(host, field):
    return [each[field] for each in host.client().request("GET", "/api/v1/hosts")["items"]]


def clock_findings(host):
    return [each["found"] for each in host.client().request("GET", "/api/v1/clocks")["items"]]


def ended_job(host):
    script = "echo said; echo kept > $HOSTD_OUTPUT/result"
    job = hostd.Job.submit("sh", "-c", script, client=host.client(), no_files=True)
    job.wait()
    return job.object_id


def hand_lead_to(lab, host):
    """Restart whoever else leads, until this host does."""
    for _ in range(20):
        if (leader := lab.leader()) is host:
            return
        leader.kill9()
        lab.leader()
        leader.start()
        wait_for("all are back", lambda: all(map(lab.is_whole, lab.hosts)))
    pytest.fail("the host never got the lead")


def test_namesakes_get_numbers_and_a_renamed_machine_its_new_name(lab):
    first = lab.hosts[0]
    assert sorted(listed(first, "name")) == ["gpu", "gpu-2", "gpu-3"]
    for number, host in enumerate(lab.hosts, 1):
        enter = ["nsenter", f"--uts=/proc/{host.process.pid}/ns/uts"]
        subprocess.run([*enter, "hostname", f"node{number}"], check=True)
        host.prefix[-2] = f'hostname node{number}; exec "$@"'
    wait_for("new names", lambda: sorted(listed(first, "name")) == ["node1", "node2", "node3"])


@pytest.mark.parametrize("days", [40, -40])
def test_a_leader_with_a_wrong_clock_deletes_nothing_and_doctor_names_it(lab, days):
    wrong, right = lab.hosts[1], lab.hosts[0]
    job = ended_job(right)
    lab.set_clock(2, days * DAY_S)
    text = f"is 40 days {'ahead of' if days > 0 else 'behind'}"
    try:
        for host in (right, wrong):
            wait_for("a warning", lambda host=host: text in "".join(clock_findings(host)))
        assert len(clock_findings(right)) == 1
        if days > 0:  # A host that is behind takes the others' certificates for future ones.
            wrong.kill9()
            wrong.start()
            hand_lead_to(lab, wrong)  # A new leader deletes expired jobs at once.
        later = wrong.client().request("GET", f"/api/v1/jobs/{ended_job(wrong)}")
        earlier = right.client().request("GET", f"/api/v1/jobs/{job}")
        assert 0 < later["submitted_at_us"] - earlier["submitted_at_us"] < DAY_S * 1e6
        assert "said" in wrong.hostctl("logs", job).stdout
    finally:
        lab.set_clock(2, 0)
    wait_for("agreement", lambda: clock_findings(right) == ["those of 3 hosts agree"])


def test_a_host_that_starts_a_year_ahead_is_back_when_its_clock_is(lab):
    wrong, right = lab.hosts[2], lab.hosts[0]
    job = ended_job(right)
    wrong.stop()
    lab.set_clock(3, 366 * DAY_S)
    wrong.start()
    assert "366 days ahead of the time that the hosts last agreed on" in clock_findings(wrong)[0]
    lab.set_clock(3, 0)
    wait_for("all are connected", lambda: all(map(lab.is_whole, lab.hosts)))
    certificate = x509.load_pem_x509_certificate((wrong.data_dir / "pki/host.crt").read_bytes())
    assert certificate.not_valid_before_utc < datetime.datetime.now(datetime.UTC)
    assert "said" in wrong.hostctl("logs", job).stdout


def from_laptop(lab, access, *words):
    command = [*lab.outside, sys.executable, "-m", "hostd.cli", *words]
    environ = {**access, "PYTHONPATH": str(ROOT), "PATH": "/usr/bin:/bin"}
    done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=180)
    assert done.returncode == 0, done.stderr
    return done


def test_a_laptop_gets_addresses_that_work_there_or_is_told_why_not(lab, tmp_path):
    (tmp_path / "greeter.py").write_text(PROGRAM)

    def listen_at(address):
        for host in lab.hosts:
            host.settings["web.listen"] = f"{address}:7902"
            host.stop()
            host.start()
        wait_for("all are back", lambda: all(map(lab.is_whole, lab.hosts)))

    listen_at("127.0.0.1")
    access = lab.access()
    said = from_laptop(lab, access, "deploy", str(tmp_path / "greeter.py")).stderr
    assert "ssh -L 7902:127.0.0.1:7902" in said
    assert "web_port" in lab.hosts[0].hostctl("doctor").stdout

    listen_at("0.0.0.0")
    for number in (1, 2, 3):
        access["HOSTD_URL"] = f"https://{lab.address(number)}:7900"
        done = from_laptop(lab, access, "--json", "endpoint", "list")
        url = json.loads(done.stdout)["items"][0]["url"]
        assert (url.split(":")[1], done.stderr) == (f"//{lab.address(number)}", "")
        ca = lab.hosts[0].data_dir / "pki/ca.crt"
        curl = [*lab.outside, "curl", "-sS", "--noproxy", "*", "--cacert", ca, url]
        assert subprocess.check_output(curl, timeout=120) == b"hello"


def test_all_addresses_change_at_once(lab):
    for host in lab.hosts:
        host.settings["peer.advertise"] = ""
        host.stop()
        host.start()
    wait_for("all are back", lambda: all(map(lab.is_whole, lab.hosts)))
    first, job = lab.hosts[0], ended_job(lab.hosts[0])
    lab.hosts[2].stop()  # One is off during the move; the others get their addresses as they run.
    for number in (1, 2, 3):
        changes = ["addr flush dev eth0", f"addr add 172.30.7.{number}/24 dev eth0"]
        _ip(*changes, netns=lab._names[number])
    lab.hosts[2].start()

    wait_for("advice", lambda: "hostd reconnect" in first.hostctl("host", "list").stderr)
    with pytest.raises(AssertionError, match=r"no host of this cluster answers at 172\.30\.7\.9"):
        lab.hostd(first, "reconnect", "172.30.7.9")
    assert lab.hostd(first, "reconnect", "172.30.7.2", "172.30.7.3:7901").count("is host") == 2

    moved = [f"172.30.7.{number}:7901" for number in (1, 2, 3)]
    wait_for("all reach each other", lambda: all(map(lab.is_whole, lab.hosts)))
    wait_for("new addresses", lambda: sorted(listed(first, "address")) == moved)
    assert "said" in lab.hosts[2].hostctl("logs", job).stdout
    for host in lab.hosts:
        host.kill9()
    for host in lab.hosts:
        host.start()
    wait_for("they remember", lambda: all(map(lab.is_whole, lab.hosts)))
