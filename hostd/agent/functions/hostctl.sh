#!/bin/sh
# hostctl in a workspace. Each variable here begins with HOSTD_, so that none of the caller's changes.

# The shell and Python both change the signals and variables that they inherit. So this script notes
# the caller's own for the command of "gpu run" (cli/workspaces/borrowing/caller.py).
HOSTD_ISOLATION=
case " $* " in *" gpu run "* | *" gpus run "*)
    while read -r HOSTD_FIELD HOSTD_VALUE; do
        case $HOSTD_FIELD in
        SigBlk:) export HOSTD_CALLER_BLOCKS="$HOSTD_VALUE" ;;
        SigIgn:) export HOSTD_CALLER_IGNORES="$HOSTD_VALUE" && break ;;
        esac
    done </proc/$$/status
    HOSTD_VALUE=$(command -p base64 2>/dev/null </proc/$$/environ)
    if [ ${#HOSTD_VALUE} -lt 130000 ]; then # The kernel refuses a longer variable.
        export HOSTD_CALLER_VARIABLES="$HOSTD_VALUE"
    fi
    case $1 in gpu | gpus) HOSTD_ISOLATION=-I ;; esac
    ;;
esac

# Run hostctl on the Python of the first argument, unless that is broken, or too old for click.
try() {
    # shellcheck disable=SC2086
    "$1" $HOSTD_ISOLATION -S -c 'import sys; sys.exit(sys.version_info < (3, 10))' \
        </dev/null >/dev/null 2>&1 || return 0
    HOSTD_PROGRAM=$1
    shift
    # shellcheck disable=SC2086
    exec "$HOSTD_PROGRAM" $HOSTD_ISOLATION -c 'import sys
lib = sys.argv.pop(1)
sys.argv[0], sys.path[:] = "hostctl", [lib + "/for_hostctl", lib, *filter(None, sys.path)]
from hostd.cli import main
sys.exit(main())' "/run/hostd/lib" "$@"
}

# The active Python comes first, because "hostctl run" imports the caller's code with its packages.
try python3 "$@"
# Any other one must ignore PYTHONHOME and PYTHONPATH, which are meant for the active one.
HOSTD_ISOLATION=${HOSTD_ISOLATION:--E}
HOSTD_DIRECTORIES=$PATH:/usr/local/bin:/usr/bin:/opt/conda/bin:$HOME/.local/bin:
while [ -n "$HOSTD_DIRECTORIES" ]; do
    HOSTD_DIRECTORY=${HOSTD_DIRECTORIES%%:*} HOSTD_DIRECTORIES=${HOSTD_DIRECTORIES#*:}
    for HOSTD_PROGRAM in "$HOSTD_DIRECTORY"/python3 "$HOSTD_DIRECTORY"/python3.[1-9][0-9]; do
        if [ -x "$HOSTD_PROGRAM" ]; then try "$HOSTD_PROGRAM" "$@"; fi
    done
done
echo "hostctl needs Python 3.10 or newer, which this workspace lacks" >&2
echo "hint: install one beside the others, such as with: uv python install 3.12" >&2
exit 125
