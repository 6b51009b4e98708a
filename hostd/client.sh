#!/bin/sh
# client.sh: installs a lab's version of hostctl and the SDK on a laptop, and logs in with a token
# or an invitation. Without either, the person signs in at the lab's OpenID Connect provider.
#
# A host serves it; `hostctl token create` prints the line that runs it. The client goes into the
# Python environment that is active, so that its programs can import hostd. Without one it gets an
# environment of its own. A script that was cut off on its way does nothing.

set -eu

# The host that serves this script fills these in.
SERVED_BY=''
SERVED_PIN=''
WHEEL=''
URLS=''
CA=''

die() {
    printf 'error: %s\nhint: %s\n' "$1" "$2" >&2
    exit 1
}
have() { command -v "$1" >/dev/null 2>&1; }
has_pip() { "$python" -m pip --version >/dev/null 2>&1; }

# Sets python, and own when the environment is one that this script makes.
choose_environment() {
    own=
    active=${VIRTUAL_ENV:-${CONDA_PREFIX:-}}
    python=${active:+$active/bin/}python3
    "$python" -c 'import sys; sys.exit(sys.version_info < (3, 9))' 2>/dev/null ||
        die "$python is not Python 3.9 or newer" "install one, or activate an environment that has one"
    if [ -n "$active" ] || "$python" -c 'import sys; sys.exit(sys.prefix == sys.base_prefix)'; then return 0; fi
    own=${XDG_DATA_HOME:-$HOME/.local/share}/hostd/client
    "$python" -m venv "$own" >/dev/null 2>&1 || { have uv && uv venv --quiet --allow-existing --python "$python" "$own"; } ||
        die "$python cannot make an environment in $own" "on Debian and Ubuntu: sudo apt-get install python3-venv"
    python=$own/bin/python3
}

# Twice: pip keeps a version that it has, and a lab's may differ from it under the same number.
install_wheel() {
    if has_pip; then
        set -- "$python" -m pip install --quiet --disable-pip-version-check --no-input "$1"
        "$@" && "$@" --force-reinstall --no-deps
    elif have uv; then
        uv pip install --quiet --python "$python" --reinstall-package hostd "$1"
    else
        die "$python has no pip" "$python -m ensurepip"
    fi
}

main() {
    [ $# -le 1 ] || die "this script takes a token and nothing else" "hostctl token create prints the whole line"
    token=${1:-}
    choose_environment
    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    trap 'exit 130' INT
    set --
    [ -z "$SERVED_PIN" ] || set -- -k --pinnedpubkey "$SERVED_PIN"
    case $SERVED_BY in https:*) set -- "$@" --proto-redir =https ;; esac
    curl -fsSL --connect-timeout 30 --max-time 600 "$@" -o "$scratch/$WHEEL" "$SERVED_BY/hostd.whl" ||
        die "the client could not be fetched from $SERVED_BY" "is the host reachable from here?"
    install_wheel "$scratch/$WHEEL" || die "the client could not be installed" "see the message above; pip's own settings apply"
    [ -z "$own" ] || link_hostctl
    if [ -n "$token" ]; then
        printf '%s\n' "$token" | "$python" -m hostd.cli login "$URLS" --ca "$CA"
    else
        "$python" -m hostd.cli login "$URLS" --ca "$CA" --browser
    fi
}

link_hostctl() {
    mkdir -p "$HOME/.local/bin"
    ln -sf "$own/bin/hostctl" "$HOME/.local/bin/hostctl"
    echo "hostctl is $HOME/.local/bin/hostctl; for 'import hostd' in an environment of yours, activate it and run the same line"
    case :$PATH: in
    *:"$HOME/.local/bin":*) ;;
    *) echo "add it to your PATH: export PATH=\"\$HOME/.local/bin:\$PATH\"" ;;
    esac
}

{ main "$@" </dev/null; }
