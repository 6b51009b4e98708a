"""Our parsers of options, scripts and metrics, fed with damaged and with deeply nested input.

Each reads its input, or refuses it in its own way. ``test_parser_fuzz.py`` has the binary formats.
"""

import re
import shutil
from pathlib import Path

import pytest

from hostd.agent.functions.blueprint import UnfitError
from hostd.api.bodies.sizes import check_size
from hostd.build import aptsources, mounts
from hostd.build.dockerfile import parse
from hostd.build.expansion import ExpansionError, expand
from hostd.build.oci import decode_config, decode_manifest
from hostd.build.permissions import parse_permissions
from hostd.build.reference import parse_reference
from hostd.cli.model.model_sources import parse_source
from hostd.cloud.bootstrap.ssh import Login
from hostd.control.notify.notify_targets import Target
from hostd.control.results.settings_text import settings_in
from hostd.errors import Error
from hostd.functions import calendar
from hostd.jobs import options
from hostd.jobs.warm.python_command import parse_command
from hostd.model.schedules import Schedule
from hostd.peer.joining import parse_address
from hostd.peer.token import VERSION, JoinToken
from hostd.runner import text_decoding
from hostd.runtime.network import open_addresses, resolver
from hostd.sdk import dotenv
from hostd.sdk.dockerignore import FilePatternMatcher
from hostd.sdk.source import parse_toml
from hostd.sdk.submission import job_ignore, job_script, job_sweep
from hostd.shared import package_sources, units
from hostd.slurm import CommandError, batch_script, notation
from tests.support import results
from tests.support.damage import damaged, nested, outcomes

pytestmark = pytest.mark.timeout(1_800)
NOW_S = 1.8e9


def cron(text):
    schedule = Schedule(cron=text[:256])
    calendar.check(schedule)
    calendar.next_due_us(schedule, anchor_us=0, after_us=int(NOW_S * 1e6))


def hostd_lines(text):
    for name in ("job.py", "job.sh"):
        list(job_script.directives(job_script.Script(0, name, text, None), lambda *_, **__: None))


TEXTS = {
    "array": (options.parse_array, "0-99:3,200,300-310%8"),
    "dependency": (options.parse_dependency, f"after:fc-{'1' * 26}+10,aftercorr:12_3,singleton"),
    "signal": (options.parse_signal, "B:USR1@120"),
    "cron": (cron, "*/5 1-3,22 L jan-jun mon#2"),
    "duration": (units.parse_duration, "1d12h30m"),
    "duration of Slurm": (units.parse_duration, "1-12:30:05"),
    "size": (units.parse_size, "1.5e3GiB"),
    "moment": (lambda text: units.parse_moment(text, NOW_S), "2027-03-01T12:30:00+01:00"),
    "past moment": (lambda text: units.parse_past_moment(text, NOW_S), "2026-03-01 12:30"),
    "moment of Slurm": (lambda text: notation.moment_of(text, NOW_S), "now-2days"),
    "date of Slurm": (lambda text: notation.moment_of(text, NOW_S), "2026-01-02T03:00:09"),
    "time of Slurm": (notation.minutes_of, "1-12:30"),
    "signal of Slurm": (notation.signal_of, "15"),
    "hosts of Slurm": (notation.hosts_of, "a[01-03,7]x[1-2],b"),
    "file name of Slurm": (
        lambda text: notation.file_name(text, {"SLURM_JOB_ID": "1"}),
        "out-%4j_%a%%.log",
    ),
    "sbatch lines": (
        lambda text: batch_script.directives(text, "job.sh"),
        "#!/bin/sh\n#SBATCH -N2 --time=1:00 -J 'a b' # why\n#SBATCH --gres \"gpu:1\"\nrun\n",
    ),
    "hostd lines": (hostd_lines, '#HOSTD --gpu 1 --name "a b"\nx = """\n#HOSTD --cpu 2\n"""\n'),
    "each": (lambda text: job_sweep.sweep_of([text]), 'lr=0.1,"a,""b",[1,(2,3)],{4}'),
    "dockerignore": (lambda text: FilePatternMatcher(text)(Path("a/b/c.py")), "!**/[a-c]*/\\?.p?"),
    "Dockerfile": (parse, 'FROM a\nCMD ["a", "b"]\nRUN --mount=type=cache,target=/c x\n'),
    "variables": (lambda text: expand(text, {"A": "abc"}), "${A:+${B:-'x'}}${A/b*/c}${A##[a]}"),
    "reference": (parse_reference, f"lab.example:5000/a/b:1@sha256:{'0' * 64}"),
    "manifest": (
        lambda text: decode_manifest(text.encode()),
        f'{{"schemaVersion":2,"x":[1],"config":{{"digest":"sha256:{"0" * 64}","size":1}}}}',
    ),
    "configuration": (
        lambda text: decode_config(text.encode()),
        '{"x":[1],"config":{"Env":["A=b"],"Cmd":["c"]},"rootfs":{"diff_ids":[]}}',
    ),
    "body": (lambda text: check_size(text.encode(), object), '{"a":[1,"]\\"",{}]}'),
    "settings as JSON": (settings_in, '{"lr": 0.1, "model": {"depth": [3]}}'),
    "settings as YAML": (settings_in, "lr: 0.1\nmodel:\n  depth: [3] # layers\n[part]\na = 'b'\n"),
    "apt's lines": (aptsources.parse_lines, "deb [signed-by=/k,/l] http://lab.example/d a main\n"),
    "apt's stanzas": (
        aptsources.parse_deb822,
        "Types: deb\nURIs: http://lab.example/d\nSuites: a b\nSigned-By:\n BEGIN PGP\n .\n k\n",
    ),
    "mount": (mounts.parse_options, 'type=cache,"target=/a,b",mode=0755,ro'),
    "permissions": (parse_permissions, "u+rwX,go-w"),
    "model": (parse_source, "volume:weights/a/b"),
    "login": (Login.parse, "ada@[::1]:2222"),
    "address of a host": (parse_address, "[::1]:7901"),
    "join token": (JoinToken.parse, f"{VERSION}.{'a' * 52}.id.secret"),
    "address to notify": (Target.parse, "https://lab.example:8443/hook?a=[1]"),
    "open addresses": (open_addresses.parse, "10.0.0.0/8:80-90,lab.example:443"),
    "resolv.conf": (resolver.parse, "nameserver 10.0.0.1\nnameserver ::1\nsearch a b\n"),
    "Python's command": (lambda text: parse_command(["python", *text.split()]), "-uX dev -m a b"),
    "requirements": (
        lambda text: (package_sources.in_list(text), package_sources.lists_named_in(text)),
        "-r a.txt\nb[c] @ git+https://lab.example/b@v1#subdirectory=d ; os_name=='posix'\n",
    ),
    "installers": (
        package_sources.in_commands,
        "pip install 'a @ https://lab.example/a.whl' git+ssh://git@lab.example/b && c # d",
    ),
    "pyproject.toml": (
        lambda text: package_sources.in_document(parse_toml(text, "pyproject.toml")),
        'dependencies=["a @ https://lab.example/a.zip"]\n[sources]\nb={git="https://lab.example/b"}',
    ),
}


@pytest.mark.parametrize("name", TEXTS)
def test_a_text_is_read_or_refused(name):
    parser, good = TEXTS[name]
    inputs = [*damaged(good.encode()), *nested(good.encode())]
    assert True in outcomes(
        inputs,
        lambda data: parser(data.decode(errors="replace")),
        Error,
        ExpansionError,
        CommandError,
        UnfitError,
    )


FILES = {
    "table": (
        lambda path: (job_sweep.sweep_of([path]), job_sweep.row_of_units(path)),
        b'# runs\nlr;name\n0,1;"a;b"\n2;c\n3e1;d\n32,1;total\n',
    ),
    "variables": (dotenv.read, b'export A=1 # one\nB="${A}\\n${C:-c}"\n'),
    "text in UTF-16": (
        lambda path: text_decoding.decode(Path(path).read_bytes(), "file"),
        "a = é\r\n".encode("utf-16"),
    ),
    "hostdignore": (
        lambda path: job_ignore.verdict(job_ignore.read_rules(path, "/"), "/a", is_directory=True),
        b"# data\n/data/**/*.p[ty]\n!keep\\ \n[!a-c]?/\n",
    ),
}


@pytest.mark.parametrize("name", FILES)
def test_a_file_is_read_or_refused(name, tmp_path):
    parser, good = FILES[name]

    def read(data):
        (tmp_path / "file").write_bytes(data)
        parser(str(tmp_path / "file"))

    assert True in outcomes([*damaged(good), *nested(good)], read, Error)


METRICS = {
    "metrics.csv": b"epoch,step,loss,val/acc\n1,10,0.5,\n1,20,0.4,9e-1\n",
    "metrics.jsonl": b'{"step": 1, "loss": 0.5, "val": {"acc": [0.9]}}\n{"step": 2, "loss": 0.4}\n',
    "results.json": b'{"loss": 0.5, "val": {"acc": [0.9]}}',
    "events.out.tfevents.1.host": results.event("loss", 1, 0.5)[12:-4],
}


@pytest.mark.parametrize("name", METRICS)
def test_a_file_of_metrics_is_read_or_left_out(name, tmp_path):
    def read(data):
        shutil.rmtree(run := tmp_path / "run", ignore_errors=True)
        run.mkdir()
        # The checksums of an event are made right, so that the damage reaches its fields.
        (run / name).write_bytes(results.record(data) if "tfevents" in name else data)
        return results.read(results.reader_of(run), is_complete=True)

    assert "loss" in read(METRICS[name])
    assert outcomes([*damaged(METRICS[name]), *nested(METRICS[name])], read) == {True}


def test_printed_metrics_are_read_or_left_out():
    good = b"Epoch 1/9 step 10: loss=0.5, {'acc': [0.9]}\n 50%|##| 5/10 [00:01<00:01, loss=1e-3]"

    def read(data):
        results.printed(*re.split("[\r\n]", data.decode(errors="replace")))

    assert outcomes([*damaged(good), *nested(good)], read) == {True}
