"""A colleague's text stays text at a terminal."""

import os
import pty
import subprocess
import sys
from types import SimpleNamespace

import pytest

from hostd.cli import live, logs
from hostd.cli.output import print_csv
from hostd.shared.terminal_text import harmless_output
from hostd.slurm import CommandError, warn
from hostd.slurm.columns import Format, accounting_lines
from tests.daemon_process import ROOT

SETS_CLIPBOARD = "\x1b]52;c;cm0=\x07"


@pytest.mark.parametrize(
    ("written", "shown"),
    [
        ("\x1b[1;31mloss\x1b[0m\t0.5 é\r\x1b[K", "\x1b[1;31mloss\x1b[0m\t0.5 é\r\x1b[K"),
        (SETS_CLIPBOARD, r"\x1b]52;c;cm0=\x07"),
        ("a\x1b[2J\x1b[H\x1b[6n\x1b[3A\x1b[>4;2mb", "ab"),
        ("\x9b2J\x1bc\x0e", r"\x9b2J\x1bc\x0e"),
        ("\x1b\x1b[2J[2J", r"\x1b[2J"),
    ],
)
def test_output_keeps_only_colours_and_progress_bars(written, shown):
    assert harmless_output(written) == shown


def test_the_bars_of_an_attached_job_may_move_up():
    assert harmless_output("50%\x1b[A\x1b[2J", may_move_up=True) == "50%\x1b[A"


@pytest.mark.parametrize("is_terminal", [True, False])
def test_logs_and_csv_are_changed_only_at_a_terminal(is_terminal, capfd, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    print_csv(f"name\r\n{SETS_CLIPBOARD}\r\n".encode())
    line = logs._text(SimpleNamespace(output="table"), {"text": SETS_CLIPBOARD}, False, is_terminal)
    for text in (capfd.readouterr().out, line):
        assert "52;c;cm0=" in text
        assert ("\x1b" in text) is not is_terminal


def test_a_name_makes_no_false_row_in_slurms_tables():
    name, shown = f"a\n7|b{SETS_CLIPBOARD}", r"a\n7|b\x1b]52;c;cm0=\x07"
    options = {"parsable2": "", "noheader": ""}
    assert accounting_lines({"JobName": 10}, ["jobname"], [{"JobName": name}], options) == [shown]
    queue = Format([("j", "name", "NAME", lambda row: row["name"])], {}, "%j")
    assert queue.lines([{"name": name}], has_heading=False) == [shown]


PRINTS_IN_EVERY_WAY = """
import sys, click
from hostd.cli import group, live, version
from hostd.errors import ConflictError

def run():
    text = sys.argv[1]
    print("printed", text)
    click.echo(f"echoed {text}", err=True)
    with live.LiveRegion(sys.stderr, lambda _: [f"drawn {text}"]).shown():
        print("above", text)
    raise ConflictError(f"failed {text}", hint=f"hinted {text}")

version.command.callback = lambda *_, **__: run()
sys.exit(group.run_command_line(["version"]))
"""


def test_no_message_of_hostctl_passes_a_control_sequence_to_a_terminal():
    ours, theirs = pty.openpty()
    command = [sys.executable, "-c", PRINTS_IN_EVERY_WAY, f"{SETS_CLIPBOARD}\x1b[2J"]
    with os.fdopen(ours, "rb", 0) as terminal, os.fdopen(theirs, "wb", 0) as output:
        subprocess.run(command, cwd=ROOT, stdout=output, stderr=output, timeout=60, check=False)
        output.write(b"the end")
        shown = b""
        while not shown.endswith(b"the end"):
            shown += terminal.read(65_536)
    for way in ("printed", "echoed", "drawn", "above", "failed", "hinted"):
        assert rf"{way} \x1b]52;c;cm0=\x07" in shown.decode()
    assert "\x1b" not in shown.decode().replace(live.UP_AND_CLEAR, "")
    assert live.UP_AND_CLEAR in shown.decode()


def test_the_messages_of_slurms_commands_stay_text(capsys):
    warn("sbatch", [SETS_CLIPBOARD])
    CommandError(SETS_CLIPBOARD, hint=SETS_CLIPBOARD).show("scancel")
    assert capsys.readouterr().err.count(r"\x1b]52") == 3
