"""A lab of an x86 tower, an Arm machine and a third voter. Images have a file ``/made-for``."""

import gzip
import hashlib
import io
import json
import os
import subprocess
import tarfile
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from hostd.build.debian import base_archive
from hostd.fs import CAS, ImageStore, merge_layer, place
from hostd.fs.tree import Tree, directory, small_file
from tests.base_image import copy_base_image
from tests.cluster.lab import Lab, wait_for
from tests.fakes import arm_host
from tests.support.programs import require

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.root,
    pytest.mark.skipif(os.uname().machine != "x86_64", reason="its base image is the tower's"),
]

WHICH = "cat /made-for 2>/dev/null || echo x86_64"
ARM_LOADER = "lib/ld-linux-aarch64.so.1"
OCI = "application/vnd.oci.image"


def write_arm_base(path):
    _, image = copy_base_image(path.parent / "store")
    with closing(CAS(path.parent / "store/cas")) as cas:
        tree = ImageStore(cas, path.parent / "store/images").tree(image)
        shell = tree.lookup(tree.resolve(b"/bin/sh"))
        layer = directory(implicit=True)
        digest = cas.put_bytes(arm_host.marked(cas.read(shell.digest)))
        place(layer, tree.resolve(b"/bin/sh"), shell.replace(digest=digest))
        place(layer, b"/made-for", small_file(b"aarch64\n"))
        place(layer, f"/usr/{ARM_LOADER}".encode(), small_file(b""))
        base_archive.write(merge_layer(tree, Tree(layer)), cas, path)


def files_of(architecture, version=""):
    shell = Path(require("busybox")).read_bytes()
    shell = arm_host.marked(shell) if architecture == "aarch64" else shell
    files = {"bin/sh": shell, "made-for": f"{architecture}{version}\n".encode()}
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(data), 0o755
            archive.addfile(member, io.BytesIO(data))
    return packed.getvalue()


def write_layout(top, architectures, version):
    (top / "blobs/sha256").mkdir(parents=True)

    def blob(kind, content, **more):
        data = content if isinstance(content, bytes) else json.dumps(content).encode()
        digest = hashlib.sha256(data).hexdigest()
        (top / "blobs/sha256" / digest).write_bytes(data)
        return {
            "mediaType": f"{OCI}.{kind}",
            "digest": f"sha256:{digest}",
            "size": len(data),
            **more,
        }

    def document(kind, **fields):
        return {"schemaVersion": 2, "mediaType": f"{OCI}.{kind}.v1+json", **fields}

    manifests = []
    for each in architectures:
        files = files_of(each, version)
        platform = {"os": "linux", "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[each]}
        rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(files).hexdigest()}"]}
        manifest = document(
            "manifest",
            config=blob("config.v1+json", {**platform, "rootfs": rootfs}),
            layers=[blob("layer.v1.tar+gzip", gzip.compress(files, 1, mtime=0))],
        )
        manifests.append(blob("manifest.v1+json", manifest, platform=platform))
    index = blob("index.v1+json", document("index", manifests=manifests))
    (top / "index.json").write_text(json.dumps(document("index", manifests=[index])))
    (top / "oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')


class MixedLab(Lab):
    def __init__(self, work):
        super().__init__(3)
        self.work = work
        self.tower, self.spark, _ = self.hosts
        self.hub = f"{self.address(254)}:5000"
        write_arm_base(work / "base/arm.tar.zst")
        self.spark.prefix += ["env", f"ARM_BASE_IMAGE={work}/base/arm.tar.zst"]
        for host in self.hosts:
            host.program, host.is_forked = arm_host.PROGRAM, False
            host.settings["build.registries"] = f'{{ "docker.io" = "http://{self.hub}" }}'

    def run(self, *words, status=0, **more):
        done = self.tower.hostctl(*map(str, words), cwd=self.work, **more)
        assert done.returncode == status, done.stdout + done.stderr
        return done

    def job(self, *options, script=WHICH):
        done = self.run("submit", "--no-files", "--wait", *options, "--", "sh", "-c", script)
        return done.stdout.split()[-1]

    def hosts_by_architecture(self):
        hosts = self.tower.client().request("GET", "/api/v1/hosts")["items"]
        two = (each for each in hosts if each["usage"] and self.address(3) not in each["address"])
        return {each["usage"]["architecture"]: each for each in two}

    def lead(self, architecture):
        wanted = self.spark if architecture == "aarch64" else self.tower
        for member in self.tower.client().request("GET", "/api/v1/cluster/members")["items"]:
            leading = self.tower.client().request("GET", "/api/v1/cluster/leader")["member"]
            if self.leader() is not wanted and member["id"] != leading:
                self.run("cluster", "transfer-leader", member["id"])
        assert self.leader() is wanted
        wait_for("both have reported", lambda: len(self.hosts_by_architecture()) == 2)

    def push(self, name, *architectures, version=""):
        layout = self.work / f"layout-{name}{version}"
        write_layout(layout, architectures, version)
        target = f"docker://{self.hub}/library/{name}:latest"
        copy = [require("skopeo"), "copy", "-q", "--all", "--dest-tls-verify=false"]
        subprocess.run([*self.outside, *copy, f"oci:{layout}", target], check=True, timeout=60)

    @contextmanager
    def registry(self):
        storage = {"filesystem": {"rootdirectory": str(self.work / "registry")}}
        config = {"version": "0.1", "storage": storage, "http": {"addr": self.hub}}
        (self.work / "registry.yml").write_text(json.dumps(config))
        command = [*self.outside, require("docker-registry"), "serve", self.work / "registry.yml"]
        log = self.work / "registry.log"
        with log.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file) as server:
            try:
                wait_for("the registry listens", lambda: "listening on" in log.read_text())
                yield
            finally:
                server.kill()


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with MixedLab(tmp_path_factory.mktemp("mixed")) as lab, lab.registry():
        lab.join_all()
        lab.wait_safe()
        voter = lab.hosts[2].client().request("GET", "/api/v1/status")["host_id"]
        lab.run("host", "cordon", voter)
        wait_for("both have reported", lambda: len(lab.hosts_by_architecture()) == 2)
        lab.names = {key: each["name"] for key, each in lab.hosts_by_architecture().items()}
        lab.on_arm, lab.on_x86 = (("--host", lab.names[each]) for each in ("aarch64", "x86_64"))
        yield lab


def test_the_arm_host_makes_its_base_image_when_work_needs_it(lab):
    lab.lead("x86_64")
    assert "aarch64" in lab.run("host", "list").stdout
    assert lab.job() == "x86_64"
    done = lab.run("submit", "--no-files", "--wait", *lab.on_arm, "--", "sh", "-c", WHICH)
    assert done.stdout.split()[-1] == "aarch64"
    assert f"running on host {lab.names['aarch64']}" in done.stderr


@pytest.mark.parametrize("leader", ["x86_64", "aarch64"])
def test_steps_run_on_the_architecture_of_the_work_whichever_host_leads(lab, leader):
    lab.lead(leader)
    setup = ("--setup", f"({WHICH}) > /built # under {leader}")
    assert lab.job(*lab.on_arm, *setup, script="cat /built") == "aarch64"
    # Work that fits both takes the image that exists, although the tower is preferred otherwise.
    assert lab.job(*setup, script="cat /built") == "aarch64"
    assert lab.job(*lab.on_x86, *setup, script="cat /built") == "x86_64"
    assert lab.job("--setup", f"({WHICH}) > /new # under {leader}", script="cat /new") == "x86_64"


def test_a_job_waits_for_the_only_host_of_its_image_also_under_a_new_leader(lab):
    lab.lead("x86_64")
    submit = ("-q", "submit", "--no-files")
    busy = lab.run(*submit, *lab.on_x86, "--cpu", os.cpu_count(), "sleep", 300).stdout.split()[0]
    image = json.loads(lab.run("job", "show", busy, "--json").stdout)["image_id"]
    job = lab.run(*submit, "--image", image, "--", "sh", "-c", WHICH).stdout.split()[0]
    lab.lead("aarch64")
    why = f"its image is for x86_64, so it cannot run on {lab.names['aarch64']} (aarch64)"
    wait_for("the reason", lambda: why in " ".join(lab.run("explain", job).stdout.split()))
    lab.run("stop", busy)
    lab.run("attach", job)
    attempts = json.loads(lab.run("job", "show", job, "--json").stdout)["attempts"]
    assert [each["host"] for each in attempts] == [lab.names["x86_64"]]


def test_a_registrys_name_means_the_image_for_each_host_and_moves_for_both(lab):
    lab.push("tools", "x86_64", "aarch64")
    assert lab.job("--image", "tools") == "x86_64"
    assert lab.job("--image", "tools", *lab.on_arm) == "aarch64"
    assert lab.run("shell", "tools", *lab.on_arm, "-c", WHICH).stdout == "aarch64\n"
    lab.push("tools", "x86_64", "aarch64", version="-2")
    assert lab.job("--image", "tools", *lab.on_arm) == "aarch64"
    lab.run("image", "pull", "tools")
    assert lab.job("--image", "tools", *lab.on_arm) == "aarch64-2"
    assert lab.job("--image", "tools", *lab.on_x86) == "x86_64-2"


def test_an_image_that_a_registry_has_only_for_arm_goes_there(lab):
    lab.push("jetson", "aarch64")
    assert lab.job("--image", "jetson") == "aarch64"
    assert "aarch64" in lab.run("image", "show", "jetson").stdout


def test_somebodys_own_image_is_never_replaced_by_a_registrys_of_that_name(lab):
    lab.push("mine", "x86_64", "aarch64", version="-of-a-stranger")
    (lab.work / "mine.tar").write_bytes(files_of("x86_64"))
    lab.run("image", "import", "mine.tar", "--name", "mine")
    done = lab.tower.hostctl("submit", "--no-files", "--image", "mine", *lab.on_arm, "sh")
    assert done.returncode
    assert "image mine is for x86_64, but only hosts with aarch64" in done.stderr
    assert lab.job("--image", "mine") == "x86_64"


def test_a_job_waits_while_the_only_host_of_its_image_is_cordoned(lab):
    (lab.work / "later.tar").write_bytes(files_of("x86_64", "-later"))
    lab.run("image", "import", "later.tar", "--name", "later")
    lab.run("host", "cordon", lab.names["x86_64"])
    try:
        options = "--no-files", "--cpu", 0.1, "--image", "later"
        done = lab.run("-q", "submit", *options, "--", "sh", "-c", WHICH)
    finally:
        lab.run("host", "uncordon", lab.names["x86_64"])
    assert "x86_64-later" in lab.run("attach", done.stdout.split()[0]).stdout


def test_a_dockerfile_chooses_its_platform_and_the_archive_states_it(lab):
    (lab.work / "arm").mkdir()
    (lab.work / "arm/Dockerfile").write_text(
        "FROM --platform=linux/arm64 debian:bookworm-slim\nARG TARGETARCH\n"
        "RUN echo $TARGETARCH-$(cat /made-for) > /built\n"
    )
    lab.run("build", "arm", "--name", "for-arm")
    assert lab.job("--image", "for-arm", script="cat /built") == "arm64-aarch64"
    lab.run("image", "export", "for-arm", "arm.tar")
    inspect = [require("skopeo"), "inspect", f"oci-archive:{lab.work}/arm.tar"]
    assert json.loads(subprocess.check_output(inspect, timeout=60))["Architecture"] == "arm64"


def test_functions_of_one_image_and_a_workspace_run_on_both(lab):
    (lab.work / "app.py").write_text(f"""import subprocess, hostd
app = hostd.App("both", image=hostd.Image.debian_slim().run_commands("({WHICH}) > /built"))

@app.function(hosts=[{lab.names["x86_64"]!r}])
def here():
    return open("/built").read().strip()

@app.function(hosts=[{lab.names["aarch64"]!r}])
def there():
    return open("/built").read().strip()

@app.local_entrypoint()
def main():
    print(here.remote(), there.remote())
""")
    assert "x86_64 aarch64" in lab.run("run", "app.py").stdout
    built = lab.run("-q", "build", "app.py::there").stdout.split()[0]
    assert json.loads(lab.run("image", "show", built, "--json").stdout)["architecture"] == "aarch64"
    lab.run("workspace", "create", "dev", "--image", "debian_slim", *lab.on_arm)
    assert lab.run("ssh", "dev", "--", WHICH).stdout == "aarch64\n"
