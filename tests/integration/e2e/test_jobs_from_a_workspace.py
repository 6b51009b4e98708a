"""``submit --workspace`` and ``workspace to-image``, as a member uses them."""

import pytest

from hostd.errors import InvalidError, NotFoundError, PermissionDeniedError
from hostd.sdk.projects.workspace import ACTIVATING
from tests.cluster.lab import wait_for
from tests.support.workspaces import Workspace, created, workspace_lab

INSTALL = """set -e
site=$(python -c 'import site; print(site.getsitepackages()[0])'); mkdir -p $site p/src old
echo 'WORD = "installed"' > $site/tiny.py; rm /usr/bin/yes; echo in-volume > /mnt/data/f
python -m venv --without-pip --system-site-packages venv
echo $HOME/p/src > $(echo venv/lib/*/site-packages)/own.pth; echo 'WORD = "first"' > p/src/own.py
seq 30000 | split -l 30 -a 3 - old/
cat > p/train.py <<'END'
import os, own, tiny
print(own.WORD, tiny.WORD, os.getcwd(), os.environ["KEY"], open("/mnt/data/f").read().strip())
open("result", "a").write(own.WORD)
END
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with workspace_lab(tmp_path_factory) as made:
        yield made


@pytest.fixture(scope="module")
def dev(lab):
    lab.ada.ask("POST", "/objects", {"kind": "volume", "name": "data", "create": "new"})
    lab.ada.ask("PUT", "/secrets", {"name": "key", "env": {"KEY": "k"}})
    with created(lab, lab.ada, "dev", "--volume=data", "--secret=key", "--use-for-jobs") as made:
        made.sh(INSTALL)
        yield made


def output(who, job):
    wait_for("its end", lambda: who.ask("GET", f"/jobs/{job}")["ended_at_us"])
    lines = who.client.lines("GET", f"/api/v1/logs/{job}")
    return [each["text"] for each in lines if each["stream"] != "system"]


def submitted(who, script, **fields):
    wanted = {"name": "j", "image_id": "", "workspace": "dev", "command": ["sh", "-c", script]}
    return who.ask("POST", "/jobs", wanted | fields)["id"]


def test_a_job_and_its_replay_have_the_workspace_as_it_was_until_its_code_is_renewed(lab, dev):
    job = dev.sh(". venv/bin/activate; cd p; hostctl -q submit --hold train.py")
    dev.sh("""echo 'WORD = "second"' > p/src/own.py""")
    lab.ada.ask("POST", f"/jobs/{job}/release")
    first = ["first installed /home/ada/p k in-volume"]
    assert output(lab.ada, job) == first
    assert output(lab.ada, lab.ada.ask("POST", f"/jobs/{job}/replay", {})["id"]) == first
    dev.sh(f"test ! -e p/result && hostctl job rerun --code {job}")
    assert output(lab.ada, job)[-1].startswith("second")
    assert dev.sh(f"hostctl job get {job} --to /tmp/got >&2; cat /tmp/got/result") == "firstsecond"


def test_a_job_has_the_variables_that_were_exported_in_its_shell(lab, dev):
    submit = "hostctl -q submit --env KEY=given printenv SEED MODE KEY"
    job = dev.sh(f"export MODE='a b' KEY=shell CUDA_VISIBLE_DEVICES=3; SEED=7 {submit}")
    assert output(lab.ada, job) == ["7", "a b", "given"]
    names = set(lab.ada.ask("GET", f"/jobs/{job}")["env"])
    assert names - {"HOME", "LANG", *ACTIVATING} == {"SEED", "MODE", "KEY"}


def test_job_open_mends_checkpoints_and_code_until_the_code_is_renewed(lab, dev):
    dev.sh("mkdir m; echo old > m/code.py; echo old > ~/beside")
    script = (
        "[ -e out ] || { mkdir out; touch out/10 out/20; exit 1; }; echo out/* $(cat *.py ~/beside)"
    )
    job = submitted(lab.ada, script, directory="/home/ada/m")
    output(lab.ada, job)
    with pytest.raises(PermissionDeniedError):
        lab.olga.ask("POST", f"/jobs/{job}/open")
    opened = Workspace(lab.ada, lab.ada.ask("POST", f"/jobs/{job}/open")["name"])
    look = "~/venv/bin/python -Bc 'import own, tiny'; echo $PWD out/* $(which yes)"
    assert opened.sh(f"set -e; {look}") == "/home/ada/m out/10 out/20"
    opened.sh("rm out/20; echo mended | tee code.py ~/beside ~/.bash_history")

    notes = lab.ada.ask("POST", f"/jobs/{job}/rerun")["notes"]

    assert notes[1].endswith("as code: code.py, /home/ada/beside")
    assert output(lab.ada, job)[-1] == "out/10 mended mended"
    dev.sh(f"echo newer > m/code.py; hostctl job rerun --code {job}")
    assert output(lab.ada, job)[-1] == "out/10 newer old"


def test_deleted_replaced_and_shortened_files_are_as_in_the_workspace(lab, dev):
    dev.sh("seq 99999 > long; seq 999999 > log")
    look = "ls old | wc -l; ls old/aab; cat long; tail -n 1 log; which yes; stat -c %a /tmp ."
    assert output(lab.ada, submitted(lab.ada, look.replace("cat long;", "")))[0] == "1000"
    dev.sh("rm old/aa[ab]; mkdir -p old/aab/in; echo short > long; echo more >> log")
    assert output(lab.ada, submitted(lab.ada, look)) == dev.sh(look).split()


def test_without_the_setting_a_plain_submit_names_the_option(lab, dev):
    lab.ada.ask("POST", "/workspaces/dev/update", {"use_for_jobs": False})
    done = dev.run("cd p; hostctl submit --dry-run true")
    lab.ada.ask("POST", "/workspaces/dev/update", {"use_for_jobs": True})
    assert "--workspace dev" in done.stderr
    assert "workspace" not in done.stdout


def test_a_laptop_sends_its_directory_to_a_stopped_workspaces_environment(lab, dev, tmp_path):
    dev.ask("stop")
    (tmp_path / "mine.py").write_text(
        "import os, tiny; print(tiny.WORD, os.path.isdir('/home/ada/p'))"
    )
    done = lab.ada.run("submit", "--workspace=dev", "--wait", "mine.py", cwd=tmp_path)
    assert done.stdout == "installed True\n", done.stderr
    assert dev.info()["state"] == "stopped"
    assert "with --pip" in lab.ada.run("submit", "--workspace=dev", "--pip=x", "true").stderr


def test_not_even_an_operator_reads_the_home_through_a_job(lab, dev):
    with pytest.raises(NotFoundError):
        submitted(lab.olga, "true", workspace=dev.info()["id"])
    job = submitted(lab.ada, "sleep 600")
    wait_for("it runs", lambda: lab.ada.ask("GET", f"/jobs/{job}")["state"] == "running")
    said = lab.olga.run("exec", job, "--", "true").stderr
    lab.ada.ask("POST", f"/jobs/{job}/cancel")
    assert "private" in said
    for action, body in (("replay", {}), ("update", {"command": ["ls"]}), (f"diff?to={job}", None)):
        with pytest.raises(PermissionDeniedError, match="private"):
            lab.olga.ask("GET" if body is None else "POST", f"/jobs/{job}/{action}", body)


def test_a_shared_directory_has_the_project_and_never_the_whole_home(lab, dev):
    with pytest.raises(InvalidError, match="whole home"):
        submitted(lab.ada, "true", has_shared_directory=True)
    job = submitted(lab.ada, "ls", has_shared_directory=True, directory="/home/ada/p")
    assert output(lab.ada, job) == ["src", "train.py"]


def test_a_colleague_gets_the_packages_as_an_image_and_nothing_private(lab, dev):
    done = lab.ada.run("workspace", "to-image", "dev", "shared")
    assert done.returncode == 0, done.stderr
    lab.ada.run("image", "share", "shared", check=True)
    look = "python -c 'import tiny; print(tiny.WORD)'; echo $KEY $HOME; find /home /mnt -type f; which yes"
    job = submitted(lab.bob, look, workspace="", image_id="shared")
    assert output(lab.bob, job) == ["installed", "/root"]
