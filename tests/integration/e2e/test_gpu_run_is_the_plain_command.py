"""Each shell line runs in a workspace twice: with ``hostctl gpu run`` as ``$RUN``, and with ``env``."""

import shlex
from pathlib import Path

import psutil
import pytest

from tests.cluster.lab import wait_for
from tests.support.workspaces import created, workspace_lab

BORROW = "hostctl gpu run"
MEANT_VARIABLES = {
    "NVIDIA_VISIBLE_DEVICES": "names the borrowed GPUs",
    "_": "the shell sets it to the program that it starts",
}
READY = "until test -s ready; do sleep 0.05; done"
COUNT_SIGNALS = """
import os, signal, sys
names = {signal.SIGHUP, signal.SIGUSR1, signal.SIGTERM, signal.SIGRTMIN}
signal.pthread_sigmask(signal.SIG_BLOCK, names)
who = "parent" if os.fork() else "child"
print(who, file=open("ready" if who == "parent" else "forked", "w"))
while (number := signal.sigwait(names)) != signal.SIGRTMIN:
    print(signal.Signals(number).name, file=open(who, "a"))
if who == "parent":
    os.wait()
"""
LINES = {
    "loop": "seq 3 > rates; while read n; do $RUN echo $n; done < rates",
    "shared offset": "seq 4 > f; { $RUN sh -c 'read a; echo $a'; cat; } < f",
    "pipes": "seq 200000 | $RUN cat | $RUN head -n 1; echo ${PIPESTATUS[@]}",
    "single streams": """$RUN sh -c 'echo 1; echo 2 >&2; echo 3; echo 4 > /dev/stderr' 2>&1 | cat
        $RUN sh -c 'echo a; echo b >&2' 2> e; $RUN stat -Lc %F /dev/stdin /dev/stdout < e >> e; cat e""",
    "further descriptors": """$RUN sh -c 'cat $0; echo x >&3; flock -n 9 && ls /proc/$$/fd' \
        <(echo substituted) 3> three 9> lock 200< /dev/null <&-; cat three""",
    "settings": """umask 027; ulimit -Sn 300; ulimit -s 4000; ulimit -f 9000; trap '' USR2 PIPE
        nice -n 3 taskset -c 0 $RUN bash -c 'umask; ulimit -a | grep -v locked; nice; nproc'
        ionice -c 3 chrt -b 0 $RUN sh -c 'ionice; chrt -p 0 | cut -d: -f2'
        env --block-signal=USR1 $RUN grep -E 'Sig(Ign|Blk)' /proc/self/status""",
    "variables": f"""f() {{ echo called; }}; export -f f; unset HOME LANG; export BYTES=$'\\xe9\\n'
        env a.b=1 PYTHONHOME=/none $RUN env -0 | sort -z | grep -azvE '^({"|".join(MEANT_VARIABLES)})=' | od -c""",
    "arguments": """printf 'echo "$@" | od -c' > plain; chmod +x plain; $RUN ./plain $'\\xe9' '' -q --help""",
    "statuses": """$RUN sh -c 'exit 75'; echo $?; touch f; for name in absent ./f; do
        $RUN $name 2> /dev/null; echo $?; done""",
    "exit by signal": """python -c 'import subprocess, sys
for name in ("SEGV", "KILL", "INT"):
    print(subprocess.run([*sys.argv[1:], "sh", "-c", f"kill -{name} $$"]).returncode)' $RUN""",
    "another user": """chmod 777 .; setpriv --reuid 33 --regid 33 --groups 4,5 $RUN sh -c 'id; touch f'
        stat -c %u f""",
    "deleted directory": "mkdir d; cd d; rmdir ../d; $RUN ls -a 2> /dev/null; echo $?",
    "process id": f"""$RUN sh -c 'echo $$ > ready; exec sleep 600' & {READY}
        until grep -q sleep /proc/$(cat ready)/comm; do sleep 0.05; done; kill $(cat ready); wait $!; echo $?""",
    "signals": f"""set -m; $RUN python -c {shlex.quote(COUNT_SIGNALS)} & {READY}
        until test -s forked; do sleep 0.05; done; kill -USR1 $!; until test -s parent; do sleep 0.05; done
        kill -HUP %1; until test -s child; do sleep 0.05; done; kill -RTMIN %1; wait; cat parent child""",
    "stop": f"""set -m; $RUN sh -c 'echo $$ > ready; exec sleep 600' & {READY}
        state() {{ until grep -q "State:.$1" /proc/$(cat ready)/status; do sleep 0.05; done; echo $1; }}
        {{ kill -STOP %1; state T; kill -CONT %1; state S; kill %1; wait -f $!; echo $?; }} 2> /dev/null""",
    "killall python": """$RUN sh -c 'for name in $(grep -ls ^python /proc/*/comm); do
        kill -9 $(echo $name | cut -d/ -f3); done; echo alive'""",
    "new session": "$RUN python -c 'import os; os.setsid(); print(os.getsid(0) == os.getpid())'; true",
}


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with workspace_lab(tmp_path_factory, **{"runtime.stop_grace_s": 3}) as made:
        yield made


@pytest.fixture(scope="module")
def dev(lab):
    with created(lab, lab.ada, "dev") as made:
        yield made


def bash(workspace, line, run=BORROW):
    script = f"rm -rf /tmp/t; mkdir /tmp/t; cd /tmp/t; RUN='{run}'\n{line}"
    done = workspace.run(
        f"exec timeout -s KILL 100 env --default-signal bash -c {shlex.quote(script)}"
    )
    return done.returncode, done.stdout, done.stderr


def holders(lab):
    return [each["owner"] for each in lab.ada.ask("GET", "/gpus")["items"] if each["container_id"]]


@pytest.mark.parametrize("name", LINES)
def test_a_line_does_the_same_with_gpu_run(dev, name):
    plain = bash(dev, LINES[name], "env")
    assert (plain[0], bool(plain[1])) == (0, True), plain
    assert bash(dev, LINES[name]) == plain


# Each step is what is typed, and what must then appear. Sums keep the echo from matching.
SESSIONS = {
    "Ctrl-C ends a loop": [
        ("for n in 1 2; do $RUN sh -c 'echo run$((0+$0)); exec sleep 600' $n; done\n", "run1"),
        ("\3", "^C"),
        ("echo status$? n$n\n", "status130 n1"),
    ],
    "Ctrl-Z": [
        ("$RUN sh -c 'echo up$((1+1)); read a; echo got $a'\n", "up2"),
        ("\x1a", "Stopped"),
        ("echo status$?\n", "status148"),
        ("fg\nword\n", "got word"),
    ],
    "keys typed ahead": [
        ("$RUN sleep 1\necho later$((1+1))\n", "later2"),
    ],
    "the terminal itself": [
        ("$RUN sh -c 'test $(tty) = $0 && echo same$((1+1)) >&2' $(tty) | cat\n", "same2"),
        (
            "echo piped | $RUN python -c 'import getpass; print(getpass.getpass().upper())'\n",
            "Password:",
        ),
        ("secret\n", "SECRET"),
    ],
    "reading in the background": [
        ("set -b; $RUN sh -c 'read a; echo got $a' &\n", "Stopped"),
        ("echo shell$((1+1))\n", "shell2"),
        ("fg\nword\n", "got word"),
    ],
    "a shell with job control": [
        ("PS1='inner$((1+1))> ' $RUN bash --norc\n", "inner2>"),
        ("sh -c 'echo up$((1+1)); exec sleep 600'\n", "up2"),
        ("\x1a", "Stopped"),
        (
            "echo status$? level$((SHLVL-OUTER)); kill -9 %1; disown -a; exit 4\n",
            "status148 level1",
        ),
        ("", "outer4>"),
    ],
}


@pytest.mark.parametrize("name", SESSIONS)
@pytest.mark.parametrize("run", ["env", BORROW])
def test_a_terminal_does_the_same_with_gpu_run(dev, name, run):
    with dev.terminal("env", f"RUN={run}", "PS1=outer$?> ", "bash", "--norc") as terminal:
        terminal.expect("outer0>")
        terminal.type(b"export OUTER=$SHLVL\n")
        for keys, text in SESSIONS[name]:
            terminal.type(keys.encode())
            terminal.expect(text)


@pytest.mark.parametrize("has_host_directory", [False, True])
def test_the_gpu_goes_back_whatever_the_command_leaves_running(lab, has_host_directory):
    options = ("--host-dir", f"{lab.homes}:/h") if has_host_directory else ()
    line = """$RUN sh -c 'trap "" TERM; setsid sleep 600 & echo $! > ready'
        echo $?; grep -s ^State /proc/$(cat ready)/status | grep -v zombie"""
    with created(lab, lab.ada, "leaver", *options) as made:
        _, output, errors = bash(made, line)
        assert (output, holders(lab)) == ("0\n", [])
        assert "the programs that it has left running are ended" in errors


def test_a_waiting_command_keeps_its_place_through_restarts(lab, dev):
    def wait_behind(name):
        dev.sh(f"setsid {BORROW} --gpus 2 sh -c 'echo {name} >> order' > {name} 2>&1 < /dev/null &")
        wait_for("it waits", lambda: "in the queue" in dev.sh(f"cat {name}"))

    with created(lab, lab.bob, "big", "--gpus", "2") as big:
        wait_behind("first")
        wait_behind("second")
        # The first one is held, so that it asks again after the second.
        hold = "for p in $(grep -la 'echo [f]irst' /proc/*/cmdline | cut -d/ -f3); do kill -{} $p; done"
        dev.sh(hold.format("STOP"))
        lab.host.kill9()
        lab.host.start()
        wait_for("the second asks again", lambda: len(dev.info()["gpu_waits"]) == 1)
        dev.sh(hold.format("CONT"))
        wait_for("the first asks again", lambda: len(dev.info()["gpu_waits"]) == 2)
        big.ask("stop")
    wait_for("both have run", lambda: len(dev.run("cat order").stdout.split()) == 2)
    assert dev.sh("cat order").split() == ["first", "second"]


def test_a_command_that_waits_for_another_of_its_pipeline_gets_a_hint(dev):
    line = """$RUN --gpus 2 sh -c 'echo up > ready; until grep -qs hint: said; do sleep 0.1; done' |
        { until test -s ready; do sleep 0.05; done; $RUN cat 2> said; }; cat said"""
    assert "needs a GPU of its own" in bash(dev, line)[1]


def test_a_command_that_starts_while_the_daemon_is_down_waits_for_it(lab, dev):
    go = "until test -e /dev/shm/go; do sleep 0.1; done"
    dev.sh(f"setsid sh -c '{go}; {BORROW} touch ran; touch over' > said 2>&1 < /dev/null &")
    [shell] = (e for e in psutil.process_iter(["cmdline"]) if go in str(e.info["cmdline"]))
    root, directory = Path(f"/proc/{shell.pid}/root"), Path(f"/proc/{shell.pid}/cwd")
    lab.host.kill9()
    try:
        (root / "dev/shm/go").touch()
        wait_for("it says so", lambda: "does not answer" in (directory / "said").read_text())
    finally:
        lab.host.start()
    wait_for("its end", lambda: not dev.run("test -e over").returncode)
    assert not dev.run("test -e ran").returncode


@pytest.mark.long
def test_a_command_that_is_suspended_when_its_turn_comes_runs_when_it_goes_on(lab, dev):
    hold = (
        "for p in $(grep -la 'touch.[l]ater' /proc/*/cmdline | cut -d/ -f3); do kill -{} $p; done"
    )
    with created(lab, lab.bob, "holder", "--gpus", "2") as holder:
        dev.sh(f"setsid {BORROW} touch later > waits 2>&1 < /dev/null &")
        wait_for("it waits", lambda: "in the queue" in dev.sh("cat waits"))
        dev.sh(hold.format("STOP"))
        holder.ask("stop")
    wait_for("its turn", lambda: not dev.info()["gpu_waits"] and holders(lab))
    wait_for("the GPU is back", lambda: not holders(lab), deadline_s=180)
    dev.sh(hold.format("CONT"))
    wait_for("it has run", lambda: not dev.run("test -e later").returncode)


def test_tmux_gets_a_server_of_its_own(dev):
    line = """printf '#!/bin/sh\\necho ${TMUX_TMPDIR-none} ${TMUX-none}' > tmux; chmod +x tmux
        PATH=$PWD:$PATH TMUX=/tmp/tmux-0/default,1,0 $RUN tmux new"""
    assert bash(dev, line) == (0, "/dev/shm none\n", "")


@pytest.mark.parametrize(
    "python", ["exit 127", 'exec /usr/bin/python3 -c "import sys; sys.version_info = (3, 9); $3"']
)
def test_hostctl_works_with_a_broken_or_old_active_python(dev, python):
    line = f"""printf '#!/bin/sh\\n%s' {shlex.quote(python)} > python3; chmod +x python3
        export PATH=$PWD:$PATH; hostctl whoami | grep -o ada; $RUN sh -c 'command -v python3'"""
    assert bash(dev, line) == (0, "ada\n/tmp/t/python3\n", "")
