"""A rented machine gets secrets and homes only from an owner who has named it: two real daemons."""

from __future__ import annotations

from contextlib import ExitStack, contextmanager, suppress

import pytest

import hostd
from hostd.errors import NoCapacityError, PermissionDeniedError
from tests.cluster.guests import holders_of, lab_with_guests
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for
from tests.support.workspaces import created
from tests.unix_accounts import person

pytestmark = [pytest.mark.cluster, pytest.mark.root]

OF_ADA, OF_BOB = "the-secret-of-ada", "the-secret-of-bob"
FUNCTION = """
import os, hostd
app = hostd.App("renting")

@app.function(secrets=[hostd.Secret.from_name("of-ada")], {options})
def reverse():
    return os.environ["KEY"][::-1]

@app.local_entrypoint()
def main():
    print(reverse.remote())
"""


@pytest.fixture(scope="module")
def lab():
    with lab_with_guests("box", with_api=True, is_rented=True) as made, ExitStack() as stack:
        (leader,) = made.members
        made.own_id, made.box_id = host_id_of(leader), made.guests["box"].id
        for name, role in (("ada", "user"), ("bob", "user"), ("olga", "operator")):
            setattr(made, name, stack.enter_context(person(leader, name, role)))
        made.ada.ask("PUT", "/secrets", {"name": "of-ada", "env": {"KEY": OF_ADA}})
        made.bob.ask("PUT", "/secrets", {"name": "of-bob", "env": {"KEY": OF_BOB}})
        said(made.bob, "secret", "share", "of-bob")
        yield made
        assert not holders_of([OF_BOB.encode()], made.daemon.data_dir, made.daemon.run_dir)


def said(who, *words):
    done = who.run(*words, timeout_s=300)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@contextmanager
def lab_closed(lab):
    lab.ask("PATCH", f"/hosts/{lab.own_id}", {"state": "cordoned"})
    try:
        yield
    finally:
        lab.ask("PATCH", f"/hosts/{lab.own_id}", {"state": "active"})


def submit(lab, script, *options):
    words = ("-q", "submit", "--no-files", "--cpu", "0.1", *options, "--", "sh", "-c", script)
    return said(lab.ada, *words).strip()


def hosts_of_ended(lab, job):
    def ended():
        shown = lab.ada.ask("GET", f"/jobs/{job}")
        return shown if shown["ended_at_us"] else None

    return [each["host_id"] for each in wait_for("the job's end", ended)["attempts"]]


def wait_explained(lab, job, text):
    def explained():
        told[:] = said(lab.ada, "explain", job).split()
        return text in " ".join(told)

    told = []
    with suppress(AssertionError):
        wait_for("its explanation", explained, deadline_s=20)
    assert text in " ".join(told)


def test_a_job_with_a_secret_waits_until_its_owner_names_the_machine(lab):
    with lab_closed(lab):
        job = submit(lab, 'echo "$KEY" | wc -c', "--secret", "of-ada")
        assert hosts_of_ended(lab, submit(lab, "true")) == [lab.box_id]
        wait_explained(lab, job, "it would bring secrets to the rented machine box")
        wait_explained(lab, job, f"hostctl job update {job} --host box")
        assert "only ada can send" in lab.olga.run("job", "update", job, "--host", "box").stderr
        said(lab.ada, "job", "update", job, "--host", "box")
        assert hosts_of_ended(lab, job) == [lab.box_id]
    assert str(len(OF_ADA) + 1) in said(lab.ada, "logs", job).split()


@pytest.mark.parametrize("choice", ["--cloud=only", "--label=place=box"])
@pytest.mark.parametrize(
    "command", ["submit --no-files --secret of-ada {} true", "shell --secret of-ada {} -c true"]
)
def test_other_ways_to_choose_the_machine_are_not_that_word(lab, command, choice):
    done = lab.ada.run(*command.format(choice).split())
    assert "naming the machine: --host box" in " ".join(done.stderr.split())


def test_a_shell_gets_its_secret_on_the_machine_that_it_names(lab):
    words = ("shell", "--host", "box", "--secret", "of-ada", "-c", "echo ${KEY#the-}")
    assert "secret-of-ada" in said(lab.ada, *words)


def test_a_secret_that_is_only_shared_stays_although_the_machine_is_named(lab):
    job = submit(lab, "true", "--secret", "of-bob", "--host", "box")
    wait_explained(lab, job, "it would bring a secret of bob to the rented machine box")
    said(lab.ada, "job", "cancel", job)
    done = lab.ada.run("shell", "--host", "box", "--secret", "of-bob", "-c", "true")
    assert "a secret of bob" in " ".join(done.stderr.split())


def test_a_function_needs_the_word_too(lab, tmp_path):
    program = tmp_path / "renting.py"
    program.write_text(FUNCTION.format(options="cloud='only'"))
    assert 'hosts=["box"]' in lab.ada.run("run", program).stderr
    program.write_text(FUNCTION.format(options="hosts=['box']"))
    assert OF_ADA[::-1] in said(lab.ada, "run", program)


def test_a_teammate_cannot_give_the_word_for_the_owner(lab, tmp_path):
    lab.ask("PATCH", "/cluster/policy", {"ownership": True})
    program = tmp_path / "renting.py"
    program.write_text(FUNCTION.format(options=""))
    said(lab.ada, "deploy", program)
    said(lab.ada, "app", "share", "renting", "--with", "bob", "--change")
    said(lab.ada, "secret", "share", "of-ada", "--with", "bob")
    program.write_text(FUNCTION.format(options="hosts=['box']"))
    refused = lab.bob.run("deploy", program, timeout_s=300)
    assert "has not named the rented machine box" in " ".join(refused.stderr.split())
    said(lab.ada, "deploy", program)
    said(lab.bob, "deploy", program)
    said(lab.ada, "app", "stop", "renting", "--yes")


def test_a_sandbox_and_its_commands_need_the_word_too(lab):
    client, sealed = lab.ada.client, [hostd.Secret.from_dict({"KEY": "ad-hoc"})]
    with pytest.raises(NoCapacityError, match="it would bring secrets"):
        hostd.Sandbox.create(client=client, cloud="only", secrets=sealed)
    with (
        hostd.Sandbox.create(client=client, cloud="only") as unnamed,
        pytest.raises(PermissionDeniedError, match="it would bring secrets"),
    ):
        unnamed.exec("true", secrets=sealed)
    with hostd.Sandbox.create(client=client, hosts=["box"], secrets=sealed) as named:
        assert named.exec("sh", "-c", "echo ${KEY#ad-}").stdout.read() == "hoc\n"
        with pytest.raises(PermissionDeniedError, match="a secret of bob"):
            named.exec("true", secrets=[hostd.Secret.from_name("of-bob", client=client)])


def test_a_workspaces_home_needs_the_word(lab):
    with created(lab, lab.ada, "dev", is_default_image=True) as dev:
        dev.sh("echo from-home > ~/note")
        with lab_closed(lab):
            words = ("-q", "submit", "--workspace", "dev", "--", "sh", "-c", "cat ~/note")
            job = said(lab.ada, *words).strip()
            wait_explained(lab, job, "it would bring a workspace's home")
            said(lab.ada, "job", "update", job, "--host", "box")
            assert hosts_of_ended(lab, job) == [lab.box_id]
    assert "from-home" in said(lab.ada, "logs", job)


def with_own_directory(lab, script, **fields):
    """Submit a job whose working directory is not its home, and wait for its end."""
    image = lab.ada.ask("GET", f"/jobs/{submit(lab, 'true')}")["image_id"]
    wanted = {"name": "j", "image_id": image, "directory": "/srv", "cpu": 0.1, **fields}
    job = lab.ada.ask("POST", "/jobs", {**wanted, "command": ["sh", "-c", script]})["id"]
    hosts_of_ended(lab, job)
    return job


def test_a_home_that_was_saved_in_the_lab_needs_the_word(lab):
    with_home, without = (with_own_directory(lab, f"date >> {e}") for e in ("~/note", "result"))
    with lab_closed(lab):
        said(lab.ada, "job", "rerun", with_home)
        said(lab.ada, "job", "rerun", without)
        assert hosts_of_ended(lab, without) == [lab.own_id, lab.box_id]
        wait_explained(lab, with_home, "it would bring the home that an earlier attempt has saved")
        said(lab.ada, "job", "update", with_home, "--host", "box")
        assert hosts_of_ended(lab, with_home) == [lab.own_id, lab.box_id]


def test_a_home_that_was_saved_on_the_machine_goes_back_there(lab):
    job = with_own_directory(lab, "echo line >> ~/note; wc -l < ~/note", cloud="only")
    said(lab.ada, "job", "rerun", job)
    assert hosts_of_ended(lab, job) == [lab.box_id] * 2
    assert "2" in said(lab.ada, "logs", job).splitlines()
