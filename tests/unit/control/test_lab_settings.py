"""hostctl cluster set, unset and settings, against the real API and store."""

import io
import json
import re
from dataclasses import replace

import pytest

from hostd.cli.group import run_command_line
from hostd.config import load
from hostd.control.settings.catalog import DEFAULTS, SETTINGS, checked
from hostd.control.settings.lab_view import LabView, ReportedHost
from hostd.model.jobs import JobProgram, JobTerms
from hostd.store.artifacts import AddArtifacts, record_owners
from hostd.store.hosts import RecordHost
from hostd.store.lab.settings import HostReport, Override, ReportHostSettings, SetLabSetting
from hostd.store.raft import Membership
from hostd.store.work.job_volumes import KeepJob
from hostd.store.work.jobs import AddJob, JobStatus
from tests.state_host import StateHost


@pytest.fixture
def own():
    """The text of the host's own file."""
    return ""


@pytest.fixture
def host(tmp_path, monkeypatch, own):
    (file := tmp_path / "hostd.toml").write_text(own)
    config = replace(load(environ={}, path=file), data_dir=tmp_path, run_dir=tmp_path)
    with StateHost(tmp_path, config=config) as running:
        monkeypatch.setenv("HOSTD_SOCKET", str(running.socket))
        yield running


@pytest.fixture
def cluster(host, capsys):
    def run(*words, fails=False):
        capsys.readouterr()
        status = run_command_line(["cluster", *words])
        said = capsys.readouterr()
        assert bool(status) == fails, said
        return said.out if "json" in words else " ".join((said.out + said.err).split())

    return run


def listed(cluster, key):
    return next(e for e in json.loads(cluster("settings", "-o", "json"))["items"] if e["id"] == key)


def test_value_takes_effect_at_once_survives_a_restart_and_can_be_unset(host, cluster):
    cluster("set", "limits.job_days", "12w")
    assert host.parts.config.limits.job_days == 84
    host.restart()
    assert host.parts.config.limits.job_days == 84
    cluster("unset", "limits.job_days")
    assert host.parts.config.limits.job_days == 0


@pytest.mark.parametrize(("key", "value"), [("limits.job_hours_max", "48"), ("slurm", "on")])
def test_list_says_who_changed_a_value(cluster, key, value):
    assert listed(cluster, key)["source"] == "default"
    cluster("set", key, value)
    assert re.search(rf"{key} {value} [\d-]+ [\d:]+ by \S+ lab", cluster("settings"))


def test_functions_are_preempted_only_while_both_switches_are_on(host, cluster):
    cluster("set", "preemption", "on")
    assert not host.parts.allocator.rules.preempts_functions
    cluster("set", "function_preemption", "on")
    assert host.parts.allocator.rules.preempts_functions
    assert listed(cluster, "function_preemption")["value"] == "on"
    cluster("set", "preemption", "off")
    assert not host.parts.allocator.rules.preempts_functions


def test_wrong_keys_and_values_are_refused_with_the_reason(host, cluster):
    for key, value, reason in [
        ("limits.job_day", "3", "did you mean limits.job_days?"),
        ("limits.job_days", "3651", "expected 0 to 3650"),
        ("limits.job_days", "6m", "minutes or months"),
        ("limits.results_days", "1y 6M", "minutes or months"),
        ("limits.image_days", "6:00", "less than a day"),
        ("slurm.qos", "[" * 5_000, "expected a table"),
        ("build.registries", "{a=" * 3_000, "expected a table"),
        ("slurm.partitions", "9" * 5_000, "expected a table"),
        ("limits.job_days", "", "expected a number"),
        ("limits.job_hours_max", "nan", "expected 0 to"),
        ("slurm", "maybe", "expected on or off"),
        ("mail.server", "smtp://mail:25", "expected host:port"),
        ("mail.sender", "nobody", "expected a mail address"),
        ("mail.user", "a\nb", "control character"),
        ("slurm.qos", '{ low = "Class=best" }', "has Class=best"),
        ("web.domain", "*.lab.example", "expected a domain"),
        ("peer.bucket_endpoint", "https://me:pw@s3.example", "(hidden)@s3.example', expected"),
        ("store.engine", "etcd", "before it can read"),
        ("api.listen", "127.0.0.1:1", "describes one host"),
        ("runtime.host_directories", "/srv", "own files"),
        ("runtime.open_addresses", "127.0.0.1:5432", "loopback"),
        ("runtime.open_addresses", "db.lab:99999", "ports do not exist"),
        ("mail.password_file", "/srv/password", "own files"),
        ("peer.bucket", "/srv", "own files"),
    ]:
        assert reason in cluster("set", key, value, fails=True)
    assert host.do(host.parts.store.settings.all()) == {}


@pytest.mark.parametrize("key", SETTINGS)
def test_every_default_can_be_set_as_it_is_shown(key):
    assert checked(key, DEFAULTS[key], {}) == DEFAULTS[key]


def test_table_keeps_its_entries_and_their_order(host, cluster):
    cluster("set", "slurm.partitions", "{ z = 'Nodes=gpu[1,2]', 'a.b' = 'MaxTime=30' }")
    partitions = host.parts.config.slurm.partitions
    assert list(partitions.items()) == [("z", "Nodes=gpu[1,2]"), ("a.b", "MaxTime=30")]


def test_setting_waits_for_its_partner(host, cluster):
    assert "once mail.sender is set" in cluster("set", "mail.server", "127.0.0.1:25")
    assert host.parts.config.mail.server == ""
    cluster("set", "mail.sender", "hostd@lab.example")
    assert host.parts.config.mail.server == "127.0.0.1:25"


def test_password_is_neither_shown_nor_stored_readably(host, cluster, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"sesame-17\n")))
    said = cluster("set", "mail.password", "-") + cluster("set", "mail.user", "hostd")
    assert host.parts.config.mail.password == "sesame-17"
    assert "sesame" not in said + cluster("settings", "-o", "json") + cluster("check")
    assert [e.name for e in host.data_dir.glob("*.db*") if b"sesame" in e.read_bytes()] == []


def test_setting_that_is_read_at_the_start_waits_for_a_restart(host, cluster):
    assert "after a restart" in cluster("set", "web.domain", "apps.lab.example")
    assert host.parts.config.web.domain == ""
    host.restart()
    assert host.parts.config.web.domain == "apps.lab.example"
    assert listed(cluster, "web.domain")["notes"] == []


def test_bucket_that_owns_everything_cannot_be_dropped(host, cluster):
    cluster("set", "peer.bucket", "s3://lab")
    cluster("set", "peer.bucket_owns", "on")
    host.restart()
    assert "only copy" in cluster("unset", "peer.bucket", fails=True)


@pytest.mark.parametrize("own", ["limits.job_hours_max = 0"])
def test_hosts_file_keeps_its_effect_even_with_the_default_value(host, cluster):
    assert "hostd.toml" in cluster("set", "limits.job_hours_max", "48")
    assert host.parts.config.limits.job_hours_max == 0
    assert "limits.job_hours_max differs: 48 for the lab; 0 for" in cluster("check")


@pytest.mark.parametrize(
    "own", ["mail = {server = '127.0.0.1:25', sender = 'a@lab.example'}", "mail.security = 'none'"]
)
def test_labs_login_is_not_used_with_a_hosts_own_server_or_without_tls(host, cluster):
    cluster("set", "mail.user", "hostd")
    cluster("set", "mail.password", "sesame")
    assert host.parts.config.mail.password == ""
    assert "mail.user differs" in cluster("check")


def test_setting_of_a_later_release_is_left_alone(host, cluster):
    host.do(host.parts.store.propose(SetLabSetting(at_us=1, key="a.b", value="1", changed_by="x")))
    host.restart()
    assert "the same on all hosts" in cluster("check")


def test_nothing_expires_until_every_member_has_reported(host):
    store, settings = host.parts.store, host.parts.settings
    members = Membership(voters=(store.identity,), learners=("older",))
    host.do(store.change_members(store.cluster.membership_index, members))
    host.do(store.propose(RecordHost(at_us=1, id="ho-older", name="gpu2", member="older")))
    assert host.do(settings.retention_days("limits.job_days")) is None
    assert "settings of gpu2 are unknown" in host.do(settings.findings())[0].found
    host.do(store.propose(ReportHostSettings(at_us=1, host_id="ho-older", report=HostReport())))
    assert host.do(settings.retention_days("limits.job_days")) == 0


def reported(days=None, **options):
    overrides = {} if days is None else {"limits.image_days": Override(days, "command line")}
    return ReportedHost("gpu", HostReport(overrides=overrides), **options)


@pytest.mark.parametrize(
    ("lab", "hosts", "days", "status"),
    [
        (None, [reported("7"), reported("7")], "7", "ok"),
        (None, [reported("7"), reported(may_lead=False)], "7", "ok"),
        (None, [reported("7"), reported()], "30", "warn"),
        ("7", [reported("7"), reported()], "7", "ok"),
        ("7", [reported("100"), reported()], "100", "warn"),
        ("90", [reported("7")], "90", "warn"),
        ("90", [reported("0"), reported()], "0", "warn"),
    ],
)
def test_longest_retention_applies_while_hosts_disagree(lab, hosts, days, status):
    view = LabView({"limits.image_days": lab} if lab else {}, hosts)
    assert view.longest_retention("limits.image_days") == days
    assert [each.status for each in view.findings()] == [status]


@pytest.mark.parametrize(
    ("text", "days"), [("6 months", "180"), ("1y", "365"), ("2880m", "2"), ("12h", "1")]
)
def test_a_retention_takes_every_clear_unit(text, days):
    assert checked("limits.job_days", text, {}) == days


def test_a_daemon_starts_with_a_retention_that_its_release_accepted(tmp_path):
    (file := tmp_path / "hostd.toml").write_text('limits.job_days = "6m"')
    assert load(environ={}, path=file).limits.job_days == 1


@pytest.fixture
def old_results(host):
    """Three jobs and a call are five days old, and one of those jobs is kept."""
    propose = host.parts.store.propose
    at_us = host.clock.wall_us() - 5 * 86_400 * 10**6
    status = JobStatus(state="succeeded", ended_at_us=at_us)
    fixed = {"name": "j", "owner": "ada", "environment": "main", "layers": (), "status": status}
    for job in ("fc-1", "fc-2", "fc-3"):
        host.do(propose(AddJob(at_us=1, id=job, terms=JobTerms(), program=JobProgram(), **fixed)))
    host.do(propose(KeepJob(at_us=1, id="fc-3", is_kept=True)))
    host.do(propose(AddArtifacts(at_us=at_us, call_id="fc-4", files=(("f", "blake3:0", 1),))))
    host.do(propose(record_owners("fc-4", ["ada"], at_us)))


def test_a_shorter_retention_says_what_it_deletes(cluster, old_results):
    assert "of 0 finished jobs" in cluster("set", "limits.job_days", "90")
    assert "deletes" not in cluster("unset", "limits.job_days")
    assert "of 2 finished jobs" in cluster("set", "limits.job_days", "4")
    assert "results of 1 call " in cluster("set", "limits.results_days", "4")
    assert "deletes" not in cluster("set", "limits.image_days", "0")
    assert "deletes 0 of the unused images" in cluster("set", "limits.image_days", "90")


@pytest.mark.parametrize(("answer", "days"), [("n", 0), ("y", 4)])
def test_a_terminal_is_asked_before_results_go(
    host, cluster, old_results, monkeypatch, answer, days
):
    monkeypatch.setattr("hostd.cli.cluster.is_terminal", lambda _: True)
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{answer}\n"))
    said = cluster("set", "limits.job_days", "4", fails=answer == "n")
    assert "2 finished jobs within an hour. Go on?" in said
    assert host.parts.config.limits.job_days == days


def test_events_have_the_old_and_the_new_value_but_no_login(cluster, capsys):
    cluster("set", "limits.job_days", "12w")
    cluster("unset", "limits.job_days")
    cluster("set", "mail.user", "postmaster")
    cluster("set", "mail.password", "sesame")
    cluster("set", "slurm", "on")
    run_command_line(["events", "-o", "json"])
    assert {each["text"] for each in json.loads(capsys.readouterr().out)["items"]} == {
        "changed the setting limits.job_days: value from 0 to 84",
        "unset the setting limits.job_days: value from 84 to 0",
        'changed the setting mail.user: value from "" to (hidden)',
        'changed the setting mail.password: value from "" to (hidden)',
        "changed the cluster's policy: slurm from off to on",
    }
