"""What the installer does when the site's index has, lacks or falsifies a locked library."""

import hashlib
import os
import subprocess
import sysconfig
import venv
import zipfile

import pytest

from tests.daemon_process import ROOT

INSTALL = """import sys
from hostd.installation.libraries import install_locked
install_locked({"tiny": sys.argv[1]})
"""


def publish(index, version):
    path = index / f"tiny-{version}-py3-none-any.whl"
    files = {
        "METADATA": f"Metadata-Version: 2.1\nName: tiny\nVersion: {version}\n",
        "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        "RECORD": "",
    }
    with zipfile.ZipFile(path, "w") as wheel:
        for name, text in files.items():
            wheel.writestr(f"tiny-{version}.dist-info/{name}", text)
    return hashlib.sha256(path.read_bytes()).hexdigest()


@pytest.mark.parametrize(
    ("pin", "status", "installed", "said"),
    [
        ("tiny==1 --hash=sha256:{first}", 0, ["tiny-1"], ""),
        ("tiny==3 --hash=sha256:{first}", 0, [], "warning: the versions of requirements.lock"),
        ("tiny==2 --hash=sha256:{first}", 1, [], "DO NOT MATCH THE HASHES"),
    ],
)
def test_pin_decides_and_only_a_wrong_hash_is_fatal(tmp_path, pin, status, installed, said):
    first = publish(tmp_path, "1")
    publish(tmp_path, "2")
    venv.create(tmp_path / "env", symlinks=True)
    environ = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path), "PIP_CONFIG_FILE": os.devnull}
    environ["PYTHONPATH"] = f"{ROOT}:{sysconfig.get_path('purelib')}"
    command = [tmp_path / "env/bin/python", "-c", INSTALL, pin.format(first=first)]
    done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=300)
    assert done.returncode == status, done.stderr
    assert said in done.stderr
    assert [each.stem for each in tmp_path.glob("env/lib/*/*/tiny-*")] == installed
