# What the guests' scripts share. Each step that holds prints a line "ok: …"; the first that does
# not ends the script.
# shellcheck shell=sh disable=SC2154

ok() { echo "ok: $* ($(cut -d. -f1 /proc/uptime) s after the boot)"; }
fail() {
    echo "FAILED: $*"
    exit 1
}
finish() {
    status=$?
    case $status in
    0 | 75) ;;
    *) journalctl -u hostd -n 60 --no-pager -o cat ;;
    esac
    [ -z "${server:-}" ] || kill "$server"
    exit "$status"
}

# within SECONDS COMMAND...: repeats a command until it succeeds.
within() {
    end=$(($(date +%s) + $1))
    shift
    until "$@" >/dev/null 2>&1; do
        [ "$(date +%s)" -lt "$end" ] || fail "not in time: $*"
        sleep 1
    done
}

# expect TEXT COMMAND...: the command must succeed, and print these words.
expect() {
    wanted=$1
    shift
    said=$("$@") || fail "$* ended with $?: $said"
    [ "$(echo "$said" | xargs)" = "$wanted" ] || fail "$* said '$said', not '$wanted'"
}

says() { hostctl logs "$job" | grep -q "$1"; }

install_hostd() {
    python3 -m http.server --directory /share/dist 8000 >/dev/null 2>&1 &
    server=$!
    within 120 curl -fsS http://127.0.0.1:8000/install.sh
    curl -fsS http://127.0.0.1:8000/install.sh | sh -s -- "$@"
}
