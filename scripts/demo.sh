#!/bin/sh
# The main job of hostd on this machine: starts a daemon of its own, runs examples/sweep.py, shows
# where the time went, runs a sweep of jobs, stops the daemon and takes away what it made. Images
# stay in .demo/data, so that the next run is quick; `make clean` removes them.
#
#   sh scripts/demo.sh           the demo (usually: make demo)
#   sh scripts/demo.sh --keep    the demo, after which the host stays up until Ctrl-C (make demo KEEP=1)
#   sh scripts/demo.sh --sweep   only take away what an interrupted demo left
set -eu

READY_WAIT_S=60
STOP_WAIT_S=30

cd "$(dirname "$0")/.."
top=$(pwd)
demo=$top/.demo
bin=$top/.venv/bin

# The run directory has the sockets, whose names may not be long: it lies in /tmp.
run_dir_of() { printf '/tmp/hostd-demo-%s\n' "$(printf '%s' "$top" | cksum | cut -d' ' -f1)"; }

say() { printf '\n== %s\n' "$*"; }
die() {
    printf 'error: %s\n' "$1" >&2
    [ $# -lt 2 ] || printf 'hint: %s\n' "$2" >&2
    exit 1
}

start_daemon() {
    mkdir -p "$demo/data" "$run_dir"
    "$bin/hostd" agent --data-dir "$demo/data" --run-dir "$run_dir" --api-listen "$api_listen" --web-listen "" \
        >"$demo/agent.log" 2>&1 &
    daemon=$!
    waited=0
    until "$bin/hostctl" -q status >/dev/null 2>&1; do
        if ! kill -0 "$daemon" 2>/dev/null || [ "$waited" -ge $((READY_WAIT_S * 5)) ]; then
            tail -n 30 "$demo/agent.log" >&2
            die "the daemon did not start" "$bin/hostd doctor"
        fi
        sleep 0.2
        waited=$((waited + 1))
    done
}

stop_daemon() {
    [ -n "$daemon" ] || return 0
    kill -TERM "$daemon" 2>/dev/null || true
    waited=0
    while kill -0 "$daemon" 2>/dev/null && [ "$waited" -lt $((STOP_WAIT_S * 5)) ]; do
        sleep 0.2
        waited=$((waited + 1))
    done
    kill -KILL "$daemon" 2>/dev/null || true
    wait "$daemon" 2>/dev/null || true
    daemon=
}

# After a clean stop only the directory is left; after a kill there may be more.
sweep() { sh install.sh --quiet --sweep "$run_dir"; }

finish() {
    status=$?
    trap - EXIT INT TERM HUP PIPE
    stop_daemon
    sweep
    exit "$status"
}

# The demo mounts file systems and starts containers. sudo would drop the site's settings.
become_root() {
    [ "$(id -u)" != 0 ] || return 0
    command -v sudo >/dev/null || die "the demo needs root: it mounts file systems and starts containers"
    # Files of root in the checkout's folders would be in their owner's way.
    export PYTHONPYCACHEPREFIX="$demo/bytecode"
    kept=$(env | sed -nE 's/^(PYTHONPYCACHEPREFIX|(PIP|UV|SSL)_[A-Z_]+|[A-Za-z]+_(proxy|PROXY))=.*/\1/p' | paste -sd,)
    exec sudo --preserve-env="$kept" sh scripts/demo.sh "$@"
}

run_sweep_of_jobs() {
    set -- --name fit --each lr=0.01,0.1,0.5 fit_line.py --lr '{lr}'
    say "a sweep of jobs: hostctl submit $*"
    job=$(cd examples && "$bin/hostctl" submit -o id "$@")
    "$bin/hostctl" -q attach "$job" >/dev/null
    say "its runs, with the best one first: hostctl job compare fit"
    "$bin/hostctl" job compare "$job"
}

stay_up() {
    say "the host stays up until Ctrl-C; this link opens its web UI, signed in"
    "$bin/hostctl" open --print
    printf 'in another terminal, try: sudo env HOSTD_SOCKET=%s %s status\n' "$HOSTD_SOCKET" "$bin/hostctl"
    trap 'exit 0' INT
    wait "$daemon" || die "the daemon has ended" "its log is .demo/agent.log"
}

main() {
    daemon=
    run_dir=$(run_dir_of)
    case ${1-} in
    '') api_listen= ;;
    --keep) api_listen=127.0.0.1:0 ;; # An installed hostd may have the usual port.
    --sweep)
        sweep
        return 0
        ;;
    *) die "$1 is not an option of the demo" "it takes --keep or --sweep" ;;
    esac
    [ -x "$bin/hostctl" ] || die "there is no environment yet" "make demo"
    become_root "$@"
    [ ! -f "$run_dir/lock" ] || flock -n "$run_dir/lock" true || die "the demo's host is already up" "press Ctrl-C where it runs"
    # Settings of the caller must not leak into a daemon that is the demo's own.
    for variable in $(env | sed -n 's/^\(HOSTD_[A-Z_]*\)=.*/\1/p'); do unset "$variable"; done
    HOSTD_SOCKET=$run_dir/hostd.sock
    export HOSTD_SOCKET
    trap finish EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM
    trap 'exit 129' HUP
    trap 'exit 141' PIPE

    say "a daemon of the demo's own: hostd agent (log: .demo/agent.log)"
    start_daemon
    "$bin/hostctl" status

    say "hostctl run examples/sweep.py"
    "$bin/hostctl" run examples/sweep.py

    say "where the time went: hostctl explain"
    call=$("$bin/hostctl" calls list -o id --limit 1)
    "$bin/hostctl" explain "$call"

    run_sweep_of_jobs
    if [ -n "$api_listen" ]; then
        stay_up
    else
        # The next demo begins with an empty list of jobs again.
        "$bin/hostctl" -q job purge "$job" >/dev/null
        say "stopping the daemon; the image stays in .demo/data, so the next demo is quick"
        echo "to keep the host up and open its web UI: make demo KEEP=1"
        echo "to install hostd as a service:           sudo sh install.sh"
    fi
}

main "$@"
