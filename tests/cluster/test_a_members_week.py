"""A member's week over TLS on two hosts, from a cloned project to a colleague's replay."""

import subprocess
import sys

import pytest

from tests.base_image import copy_base_image
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import Lab, wait_for
from tests.fakes.simulated_driver import SimulatedDriver

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.root,
    pytest.mark.long,
    pytest.mark.timeout(1_500),
    pytest.mark.whole_image,
]

# The hosts reach no package index, so the project brings its own build backend.
PROJECT = {
    "pyproject.toml": '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n',
    "backend.py": """
import os, zipfile
def build_editable(directory, *_, **__):
    with zipfile.ZipFile(os.path.join(directory, name := "fold-1-py3-none-any.whl"), "w") as wheel:
        wheel.writestr("fold.pth", os.path.abspath("src"))
        wheel.writestr("fold-1.dist-info/METADATA", "Metadata-Version: 2.1\\nName: fold\\nVersion: 1\\n")
        wheel.writestr("fold-1.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\n")
        wheel.writestr("fold-1.dist-info/RECORD", "")
    return name
""",
    "src/fold.py": "def loss(index):\n    return 1 + abs(index - 1) * 2\n",
    "train.py": """
import fold, os, pathlib
index = int(os.environ["HOSTD_ARRAY_INDEX"])
for path in ("loss", f"/results/{index}"):
    pathlib.Path(path).write_text(str(fold.loss(index)))
""",
    "plot.py": "for index in range(3):\n    print('#' * int(open(f'/results/{index}').read()))\n",
    "choose.py": """
best = min(range(3), key=lambda index: int(open(f"/sweep/{index}/loss").read()))
print(f"task {best} is best", file=open("report", "w"))
""",
}


class Member:
    """A person with a laptop, who has only a token and the lab's address."""

    def __init__(self, lab, name, top):
        admin, self.home, self.prefix = lab.leader().client(), top / name, lab.outside
        admin.request("POST", "/api/v1/users", {"name": name, "role": "user"})
        token = admin.request("POST", "/api/v1/tokens", {"user": name})["token"]
        self.environ = lab.hosts[0].environ | lab.access() | {"HOSTD_TOKEN": token}
        del self.environ["HOSTD_SOCKET"]
        assert self.environ["HOSTD_URL"].startswith("https://")
        self.home.mkdir()

    def run(self, *words):
        command = [*self.prefix, sys.executable, "-m", "hostd.cli", *map(str, words)]
        options = {"env": self.environ, "cwd": self.home, "stdin": subprocess.DEVNULL}
        return subprocess.run(command, capture_output=True, text=True, timeout=600, **options)

    def __call__(self, *words):
        done = self.run(*words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()


def publish(directory):
    for name, text in PROJECT.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(text)
    commit = "git -c user.name=ada -c user.email=ada@lab.example commit -qm start"
    script = f"git init -q; git add .; {commit}; git bundle create -q ../fold.bundle HEAD"
    subprocess.run(["sh", "-ec", script], cwd=directory, check=True, timeout=60)
    return directory.with_name("fold.bundle")


def test_from_a_clone_to_a_colleagues_replay(tmp_path):
    lab = Lab(2)
    first, second = lab.hosts
    copy_base_image(second.data_dir)
    (tmp_path / "driver").mkdir()
    with SimulatedDriver(tmp_path / "driver", 1) as driver:
        first.prefix = [*first.prefix, *driver.prefix]
        with lab:
            lab.join_all()
            wait_for("the GPU", lambda: first.client().request("GET", "/api/v1/gpus")["items"])
            ada, bob = (Member(lab, name, tmp_path) for name in ("ada", "bob"))
            sweep = work_in_a_workspace(ada, host_id_of(first), host_id_of(second))
            stage = ada("-q", "submit", "--cpu", "0.1", "--input", f"{sweep}:/sweep", "choose.py")
            ada("attach", stage)
            read_as_a_colleague(ada, bob, sweep, stage)


def work_in_a_workspace(ada, own_host, other_host):
    def sh(line):
        return ada("exec", "dev", "--", "sh", "-ec", f"cd ~/fold 2>/dev/null || cd; {line}")

    ada("volume", "create", "results")
    ada("volume", "put", "results", publish(ada.home))
    image = ada("build", "-o", "id", _dockerfile(ada.home))
    options = ("--host", own_host, "--volume", "results:/results", "--use-for-jobs")
    ada("workspace", "create", "dev", "--image", image, *options)
    sh("git clone -q /results/fold.bundle fold; pip install -q -e fold")
    sh("sed -i 's/\\* 2/* 3/' src/fold.py")
    trial = "import fold, glob; print(fold.loss(0), len(glob.glob('/dev/nvidia[0-9]')))"
    assert sh(f'hostctl gpu run -- python -c "{trial}"') == "4 1"
    sweep = sh(f"hostctl -q submit --hold --array 0-2 --cpu 0.1 --host {other_host} train.py")
    sh(f"echo broken > src/fold.py; hostctl job release {sweep}; hostctl attach {sweep}")
    assert sh("python plot.py").split() == ["####", "#", "####"]
    ada("stop", "dev")
    return sweep


def _dockerfile(home):
    (directory := home.with_name("image")).mkdir()
    (directory / "Dockerfile").write_text("FROM debian_slim\n")
    return directory


def read_as_a_colleague(ada, bob, sweep, stage):
    assert bob.run("job", "get", stage).returncode != 0
    for job in (sweep, stage):
        ada("job", "share", job)
    bob("job", "get", stage)
    assert (bob.home / "report").read_text() == "task 1 is best\n"
    assert sweep in bob("origin", "report")
    bob("job", "replay", stage, "--wait")
    assert "home" in bob.run("job", "replay", sweep).stderr
