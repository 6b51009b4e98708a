"""What the SDK's image methods make, seen by functions; what a build step asks of its client."""

import subprocess

import program_of_images as program
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

import hostd
from hostd.errors import ImageBuildError

ASKING_AN_AGENT = """FROM debian:bookworm-slim
RUN --mount=type=ssh,required python3 <<EOF
import os, socket, struct
agent = socket.socket(socket.AF_UNIX)
agent.connect(os.environ["SSH_AUTH_SOCK"])
def ask(kind, *fields, flags=b""):
    message = bytes([kind]) + b"".join(struct.pack(">I", len(f)) + f for f in fields) + flags
    agent.sendall(struct.pack(">I", len(message)) + message)
    file = agent.makefile("rb")
    return file.read(struct.unpack(">I", file.read(4))[0])
key = ask(11)[9:60]
print("found", key[-32:].hex(), ask(13, key, b"hello", flags=bytes(4))[-64:].hex(), ask(19).hex())
EOF
"""


def test_functions_see_what_build_steps_prepared(daemon):
    with program.app.run():
        prepared, has_source = program.read.remote()
    assert prepared == "[0, 1, 2]! six me"
    assert not has_source
    shown = daemon.hostctl("image", "show", program.image.build().object_id, "--json")
    assert "CALL program_of_images.prepare" in shown.stdout


def test_build_steps_fill_volumes_which_are_no_part_of_the_image(daemon):
    def download():
        with open("/models/weights", "a") as file:
            file.write("heavy")
        hostd.Volume.from_name("weights").commit()

    def image(volume):
        made = hostd.Image.debian_slim().run_function(download, volumes={"/models": volume})
        return made.run_commands("cp /in/weights /copy", volumes={"/in": volume})

    for name in ("weights", "weights", "other-weights"):
        volume = hostd.Volume.from_name(name, create_if_missing=True)
        image(volume).run_commands("test -s /copy -a ! -e /models -a ! -e /in").build()
        assert b"".join(volume.read_file("weights")) == b"heavy", "once for each volume"


def test_a_build_step_refuses_the_bytecode_of_another_python(daemon):
    def nested():
        pass

    with pytest.raises(ImageBuildError) as refused:
        hostd.Image.debian_slim().run_commands("true").run_function(nested).build()
    assert "are of Python 3.15, here runs 3.11" in str(refused.value)
    assert 'python_version="3.15"' in str(refused.value)


@pytest.mark.long
def test_add_python_brings_a_version_that_the_distribution_does_not_have(daemon):
    image = hostd.Image.from_registry("debian:bookworm-slim", add_python="3.12").pip_install("six")
    try:
        image.build()
    except ImageBuildError as error:
        if "error sending request" not in f"{error} {error.fields}":
            raise
        pytest.skip("not here: conda-forge cannot be reached")
    check = "import six, sys; print(sys.version)"
    assert (
        hostd.Sandbox.create("python3", "-c", check, image=image).stdout.read().startswith("3.12.")
    )


@pytest.fixture
def agent(tmp_path):
    """OpenSSH's agent with one key."""
    path = tmp_path / "agent"
    process = subprocess.Popen(["ssh-agent", "-D", "-a", path], stdout=subprocess.PIPE)
    process.stdout.readline()
    key = tmp_path / "key"
    subprocess.run(["ssh-keygen", "-qt", "ed25519", "-N", "", "-f", key], check=True)
    subprocess.run(["ssh-add", "-q", key], check=True, env={"SSH_AUTH_SOCK": str(path)})
    yield path
    process.terminate()
    process.communicate()


def test_steps_sign_with_the_ssh_agent_of_whoever_builds(daemon, agent, tmp_path):
    (tmp_path / "context").mkdir()
    (tmp_path / "context/Dockerfile").write_text(ASKING_AN_AGENT)
    command = ("build", str(tmp_path / "context"), "--no-cache")
    refused = daemon.hostctl(*command)
    assert 'no SSH key "default" forwarded from the client' in refused.stderr
    done = daemon.hostctl(*command, "--ssh", "default", env={"SSH_AUTH_SOCK": str(agent)})
    assert done.returncode == 0, done.stderr
    _, key, signature, removal = done.stderr[done.stderr.index("found ") :].split()[:4]
    Ed25519PublicKey.from_public_bytes(bytes.fromhex(key)).verify(
        bytes.fromhex(signature), b"hello"
    )
    # To remove all keys is no request for a build.
    assert removal == "05"
    assert subprocess.run(["ssh-add", "-l"], env={"SSH_AUTH_SOCK": str(agent)}).returncode == 0
