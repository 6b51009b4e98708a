#!/bin/sh
# Sets a machine up for work on this checkout. The Makefile calls it; install.sh installs a host.
# shellcheck disable=SC2034,SC2154  # The variables are shared with the functions of install.sh.

set -eu

checkout=$(cd "$(dirname "$0")/.." && pwd)
# The last line of install.sh would run it. All before that only defines functions and constants.
eval "$(sed '$d' "$checkout/install.sh")"

TEST_TOOLS=/opt/hostd-tests

usage() {
    cat <<'TEXT'
Usage: sh scripts/set_up.sh STEP [OPTION]...

Steps:
  demo DIR              a host's system packages, and an environment in DIR that runs this checkout
  develop DIR           the same, with the libraries of the tests and the linters
  test-packages         a host's system packages, and those that only the tests need
  slow-test-packages    the same, and those of make test-slow and make test-vm
  demo-cloud-packages   a host's system packages, and those of make demo-cloud

The options are those of install.sh: --python PATH, --dry-run, --yes and --quiet.
TEXT
}

# --- system packages -----------------------------------------------------------------------------

# A system may lack these. The tests use them to compare with, and need a systemd to install under.
optional_packages() {
    if [ "$packager" = dnf ]; then
        echo chromium openssh-clients rsync busybox procps-ng e2fsprogs iproute-tc iptables-nft skopeo npm
        return 0
    fi
    echo systemd systemd-container dbus
    [ "$step" != demo-cloud-packages ] || return 0
    echo chromium-headless-shell fonts-dejavu-core docker-registry skopeo umoci buildah podman runsc openssh-client rsync busybox-static pebble curl procps e2fsprogs iptables etcd-server etcd-client
    have npm || echo npm
    [ "$step" != slow-test-packages ] || echo sudo tmux ufw firewalld qemu-system-x86 qemu-system-arm qemu-utils prometheus wine wine64 slirp4netns
}

# Whether the system offers these packages, without a snap and without removing any package.
can_install() {
    if [ "$packager" = dnf ]; then
        # dnf prints this heading only for a transaction that it could carry out.
        LC_ALL=C dnf --assumeno --setopt=obsoletes=False install "$@" </dev/null 2>&1 | grep -q '^Transaction Summary'
    else
        plan=$(LC_ALL=C apt-get --simulate --no-remove install --no-install-recommends "$@" </dev/null 2>&1) || return 1
        if printf '%s\n' "$plan" | grep -qE '^Inst (snapd |[^(]*\([^ ]*[0-9]snap[0-9])'; then return 1; fi
    fi
}

# Adds to the missing packages each optional one that can be installed together with them.
# shellcheck disable=SC2086  # lists of names on purpose
add_optional_packages() {
    if [ -z "$optional" ] || [ "$dry_run" = 1 ] || can_install $missing $optional; then
        missing=$missing$optional
        return 0
    fi
    left_out=
    for package in $optional; do
        if can_install $missing "$package"; then missing="$missing$package "; else left_out="$left_out $package"; fi
    done
    warn "these packages are left out, because this system lacks them or they would replace others:$left_out"
}

install_packages_with_optional_ones() {
    if [ "$packager" = none ]; then
        install_packages # It names what to install by hand.
        return 0
    fi
    missing=$(wanted_packages | missing_packages)
    optional=$(optional_packages | missing_packages)
    offer_packages "$missing$optional"
    add_optional_packages
    install_missing_packages
}

# The tests of peer.bucket start a real S3 server. Debian has none, so it comes from conda-forge.
install_s3_server() {
    if have weed || [ -x "$TEST_TOOLS/bin/weed" ]; then return 0; fi
    ask "Install SeaweedFS into $TEST_TOOLS? [Y/n]" y "install it" || return 0
    run_as_root "$(any_python)" -IBc "$PYTHON_STEP" "$checkout" conda "$TEST_TOOLS" 'seaweedfs>=4.18' ||
        warn "SeaweedFS could not be installed, so the tests with a real S3 server are left out"
}

# --- the environment -----------------------------------------------------------------------------

choose_python_of_checkout() {
    if is_environment "$environment"; then
        python=$environment/bin/python
    else
        find_python || fetch_runtime "$environment-runtime" || no_python
    fi
}

install_checkout() {
    check_python
    install_packages
    [ -n "$python" ] || choose_python_of_checkout
    say "environment: $environment ($python)"
    make_environment "$environment"
    install_locked_libraries
    pip_install "$environment" -e "${source}[host]"
}

install_development_tools() {
    requirements=$environment/dev-requirements.txt
    if [ "$dry_run" = 1 ]; then
        say "would write: $requirements"
    else
        # Older pips do not know dependency groups.
        "$environment/bin/python" -c 'import sys, tomllib
with open(sys.argv[1], "rb") as file:
    print(*tomllib.load(file)["dependency-groups"]["dev"], sep="\n")' "$source/pyproject.toml" >"$requirements"
    fi
    pip_install "$environment" -r "$requirements"
}

main() {
    initialize
    step=${1:-}
    case $step in
    demo | develop)
        [ $# -ge 2 ] || die 2 "$step needs a directory" "sh scripts/set_up.sh --help"
        environment=$(absolute "$2")
        shift 2
        ;;
    test-packages | slow-test-packages | demo-cloud-packages) shift ;;
    --help | -h) usage && return 0 ;;
    *) die 2 "${step:-nothing} is not a step of set_up.sh" "sh scripts/set_up.sh --help" ;;
    esac
    parse "$@"
    if [ "$action" = usage ]; then usage && return 0; fi
    source=$checkout
    check_machine
    case $step in
    demo) install_checkout ;;
    develop)
        install_checkout
        install_development_tools
        ;;
    demo-cloud-packages) install_packages_with_optional_ones ;;
    test-packages | slow-test-packages)
        install_packages_with_optional_ones
        install_s3_server
        ;;
    esac
}

main "$@"
