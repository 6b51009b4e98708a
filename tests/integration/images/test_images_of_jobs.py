"""A job with --allow-submit gets images for its sandboxes, and no secret or right beyond that."""

import json
import uuid
from types import SimpleNamespace

import pytest

import hostd
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.support.job_users import User

DRIVER = """
import json, sys, hostd
from hostd import Image, Secret
from hostd.sdk.client import Client

slim, ask = Image.debian_slim(), Client.shared().request

def output(image, *words, **options):
    with hostd.Sandbox.create(image=image, isolation="runc", **options) as box:
        return box.exec(*words).stdout.read().strip()

def dockerfile(text):
    with open("Dockerfile", "w") as file:
        file.write(text)
    return Image.from_dockerfile("Dockerfile")

def build(step):
    steps = [{"op": "from", "image": "debian_slim"}, {"op": "run", "command": "true", **step}]
    return list(Client.shared().lines("POST", "/api/v1/builds", {"recipe": {"steps": steps}}))

def seen(expression):
    try:
        return str(eval(expression))
    except hostd.exception.Error as error:
        return f"{type(error).__name__}: {error.text}; {error.hint}"

print(json.dumps([seen(each) for each in sys.argv[1:]]))
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory, registry, layout):
    registry.skopeo("copy", f"oci:{layout}:v1", f"docker://{registry.address}/tasks/small:v1")
    with DaemonProcess(shared_data_dir(), **{"api.listen": f"127.0.0.1:{free_port()}"}) as daemon:
        admin, top = daemon.client(), tmp_path_factory.mktemp("users")
        admin.request("PATCH", "/api/v1/cluster/policy", {"ownership": True})
        for name in ("ada", "bo"):
            admin.request("POST", "/api/v1/users", {"name": name, "role": "user"})
        ada, bo = User(daemon, "ada", top / "ada"), User(daemon, "bo", top / "bo")
        (ada.directory / "driver.py").write_text(DRIVER)
        ada.run("secret", "create", "given", "KEY=given")
        ada.run("secret", "create", "withheld", "KEY=withheld")
        ada.run("secret", "create", "login", "REGISTRY_USERNAME=lab", "REGISTRY_PASSWORD=secret")
        yield SimpleNamespace(
            admin=admin, ada=ada, bo=bo, remote=f"{registry.address}/tasks/small:v1"
        )
        ada.client.close()
        bo.client.close()


def in_job(user, options, *expressions):
    """Return the value or the error of each expression, as a job has seen it."""
    job = user.finish(*options, "driver.py", *expressions)
    return json.loads([each.text for each in job.logs.fetch() if each.stream == "stdout"][-1])


def build(user, name, text):
    context = user.directory / uuid.uuid4().hex
    context.mkdir()
    (context / "Dockerfile").write_text(text)
    user.run("build", "--name", name, str(context))
    return user.json("image", "show", name)["id"]


def test_a_job_builds_pulls_and_names_images_as_its_owner(lab):
    build(lab.ada, "shared", "FROM debian_slim\nENV WHOSE=ada\n")
    build(lab.bo, "shared", "FROM debian_slim\nENV WHOSE=bo\n")
    lab.bo.run("image", "share", "shared", "--with", "ada")
    entrypoint = 'FROM debian_slim\nENV HOSTD_ENTRYPOINT=1\nENTRYPOINT ["echo", "through"]\n'
    expected = {
        'output(dockerfile("FROM debian_slim\\nCOPY driver.py /\\n"), "ls", "/driver.py")': "/driver.py",
        'output(Image.from_name("shared"), "printenv", "WHOSE")': "ada",
        'output(Image.from_name("bo/shared"), "printenv", "WHOSE")': "bo",
        f'output(Image.from_registry("{lab.remote}", Secret.from_name("login")), "cat", "motd")': "hello",
        'output(slim.run_commands("echo $KEY | tr a-z A-Z >/key", secrets=[Secret.from_name("given")]), "cat", "/key")': "GIVEN",
        'bool(slim.env({"WHOSE": "job"}).publish("of-job")) or True': "True",
        f'hostd.Sandbox.create("it", image=dockerfile({entrypoint!r}), isolation="runc").stdout.read()': "through it\n",
    }  # fmt: skip
    options = ("--allow-submit", "--secret", "given", "--secret", "login")
    assert in_job(lab.ada, options, *expected) == list(expected.values())
    named = lab.ada.json("image", "show", "of-job")
    assert (named["owners"], named["config"]["env"]["WHOSE"]) == (["ada"], "job")


def test_import_modal_means_hostd_in_a_job_that_asks_for_it(lab):
    packages = lab.ada.directory / "packages"
    packages.mkdir()
    (packages / "modal.py").write_text("Sandbox = 'of their own client'\n")
    options = ("--env", "PYTHONPATH=packages")
    expression = '__import__("modal").Sandbox'
    assert in_job(lab.ada, options, expression) == ["of their own client"]
    [seen] = in_job(lab.ada, (*options, "--env", "HOSTD_AS_MODAL=1"), expression)
    assert "hostd.sdk" in seen


def test_without_the_option_a_job_is_refused_and_told_of_it(lab):
    tried = (
        'output(dockerfile("FROM debian_slim\\n"), "true")',
        'output(Image.from_name("shared"), "true")',
        f'output(Image.from_registry("{lab.remote}"), "true")',
        'slim.publish("refused")',
        'ask("GET", "/api/v1/images/shared")',
    )
    for seen in in_job(lab.ada, (), *tried):
        assert seen.startswith("PermissionDeniedError"), seen
        assert "--allow-submit" in seen


def test_the_option_gives_a_job_no_secret_and_no_other_right(lab):
    image = build(lab.ada, "hers", "FROM debian_slim\nENV HERS=1\n")
    his_volume = lab.bo.json("volume", "show", lab.bo.volume("--private"))["id"]
    secret, short = '[Secret.from_name("withheld")]', image[:12]
    lacks, no_route, whole = "does not have that itself", "not for code in containers", "whole id"
    expected = {
        f'output(slim, "true", secrets={secret})': lacks,
        f'output(slim.run_commands("true", secrets={secret}), "true")': lacks,
        f'output(slim.run_function(seen, args=("1",), secrets={secret}), "true")': lacks,
        f'output(Image.from_registry("{lab.remote}", Secret.from_name("login")), "true")': lacks,
        'build({"mounts": [{"kind": "host", "path": "/h", "host_path": "/srv"}]})': lacks,
        f'build({{"mounts": [{{"kind": "volume", "path": "/v", "volume_id": "{his_volume}"}}]}})': "bo",
        f'output(Image.from_name("{short}"), "true")': whole,
        f'output(dockerfile("ARG A={short}\\nFROM $A\\n"), "true")': whole,
        f'output(dockerfile("FROM debian_slim\\nCOPY --from={short} /etc/passwd /\\n"), "true")': whole,
        f'ask("GET", "/api/v1/images/{short}")': whole,
        'ask("GET", "/api/v1/images")': no_route,
        'ask("GET", "/api/v1/builds")': no_route,
        'ask("GET", "/api/v1/images/hers/archive")': no_route,
        'ask("DELETE", "/api/v1/images/hers")': no_route,
        'ask("POST", "/api/v1/images/hers/push", {})': no_route,
        'ask("POST", "/api/v1/tokens", {"user": "ada"})': no_route,
    }  # fmt: skip
    found = in_job(lab.ada, ("--allow-submit", "--secret", "given"), *expected)
    for (expression, why), seen in zip(expected.items(), found, strict=True):
        assert seen.startswith("PermissionDeniedError"), (expression, seen)
        assert why in seen, (expression, seen)


def test_a_job_does_not_see_the_cache_mounts_of_its_owner_but_keeps_its_own(lab):
    run = f"FROM debian_slim\nRUN --mount=type=cache,id={uuid.uuid4().hex},target=/cache"
    build(lab.ada, "cached", f"{run} touch /cache/of-owner\n")
    steps = f"{run} touch /cache/of-job\n{run.splitlines()[1]} ls /cache >/seen\n"
    expression = f'output(dockerfile({steps!r}), "cat", "/seen")'
    assert in_job(lab.ada, ("--allow-submit",), expression) == ["of-job"]


def test_the_right_ends_when_the_owner_may_no_longer_build(lab):
    lab.admin.request("POST", "/api/v1/users", {"name": "cy", "role": "user"})
    cy = User(lab.ada.daemon, "cy", lab.ada.directory.with_name("cy"))
    (cy.directory / "driver.py").write_text(DRIVER)
    words = ("-q", "submit", "--cpu", "0.1", "--allow-submit", "driver.py")
    go = hostd.Queue.from_name("go", create_if_missing=True, client=lab.admin)
    go.share("cy", change=True)
    wait = 'hostd.Queue.from_name("go").get(timeout=100)'
    job_id = cy.run(*words, wait, 'slim.publish("late")').stdout.strip()
    cy.client.close()
    job = hostd.Job.from_id(job_id, lab.admin)
    wait_for("it runs", lambda: job.info()["state"] == "running")

    lab.admin.request("PATCH", "/api/v1/users/cy", {"role": "viewer"})
    go.put("now")
    job.wait(120)
    assert "its owner cy is a viewer" in "".join(each.text for each in job.logs.fetch())
