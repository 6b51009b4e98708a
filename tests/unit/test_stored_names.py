"""The names of modules that releases have stored, in pickles and in installed commands."""

import os
import subprocess
import sys

import pytest

from hostd.runner.envelope import loads
from hostd.sdk.modal_names import (
    differences,
    modal_config,
    modal_errors,
    modal_experimental,
    modal_file,
    timeouts,
    tunnel_names,
)
from hostd.sdk.submission import job_files
from hostd.sdk.transfer import download_target
from hostd.slurm import COMMANDS
from tests.daemon_process import ROOT
from tests.releases import LAST, unpack_release

HANDED_TO_USERS = {
    "differences.UnknownKeywordError": differences,
    "download_target.Downloaded": download_target,
    "job_files.JobFile": job_files,
    "job_files._SavedFiles": job_files,
    "modal_config.Config": modal_config,
    "modal_errors.NotFoundError": modal_errors,
    "modal_experimental.AppInfo": modal_experimental,
    "modal_experimental.ClusterInfo": modal_experimental,
    "modal_experimental.get_cluster_info": modal_experimental,
    "modal_file.FileIO": modal_file,
    "timeouts.FunctionTimeoutError": timeouts,
    "timeouts.OutputExpiredError": timeouts,
    "timeouts.SandboxTimeoutError": timeouts,
    "tunnel_names.TunnelHost": tunnel_names,
}
PICKLE_THEM = """
import importlib, pickle, sys
names = [each.split(".") for each in sys.argv[1:]]
found = [getattr(importlib.import_module(f"hostd.sdk.{module}"), name) for module, name in names]
sys.stdout.buffer.write(pickle.dumps(found))
"""


def python(*arguments, cwd):
    environment = {**os.environ, "PYTHONPATH": str(cwd)}
    command = [sys.executable, *map(str, arguments)]
    return subprocess.check_output(command, cwd=cwd, env=environment, timeout=120)


@pytest.mark.parametrize("version", ["0.5.0", LAST])
def test_pickle_of_a_release_opens_with_todays_classes(tmp_path, version):
    release = unpack_release(version, tmp_path, "hostd")
    stored = python("-c", PICKLE_THEM, *HANDED_TO_USERS, cwd=release)
    expected = [getattr(home, name.partition(".")[2]) for name, home in HANDED_TO_USERS.items()]
    assert loads(stored) == expected


def test_pickle_that_names_an_unknown_module_stays_an_error():
    with pytest.raises(ModuleNotFoundError, match="job_nonsense"):
        loads(b"chostd.sdk.job_nonsense\nJobFile\n.")


@pytest.mark.parametrize("version", ["0.2.0", "0.5.0", LAST])
def test_modal_command_that_a_release_has_installed_runs(tmp_path, version):
    copied = "hostd/sdk/shim/modal.py"
    installed = unpack_release(version, tmp_path, copied) / copied
    assert b"deploy" in python(installed, "--help", cwd=ROOT)


@pytest.mark.parametrize("version", ["0.2.0", LAST])
def test_slurm_commands_that_a_release_has_installed_still_exist(tmp_path, version):
    release = unpack_release(version, tmp_path, "hostd")
    installed = python("-c", "from hostd.slurm import COMMANDS; print(*COMMANDS)", cwd=release)
    assert set(installed.decode().split()) <= set(COMMANDS)
