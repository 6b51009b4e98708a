#!/bin/sh
# install.sh: installs hostd on this machine, as a service where systemd runs.
#
# All of it is in functions and the last line calls main: a script that was cut off on its way does
# nothing. It never reads its own file, since a pipe may have brought it.
# scripts/set_up.sh uses these functions too, by reading all but that last line.

set -eu

usage() {
    cat <<'TEXT'
install.sh: installs hostd on this machine, as a service where systemd runs.

  sh install.sh                   install or upgrade; asks before it installs system packages
  sh install.sh --dry-run         say what would be done, change nothing
  sh install.sh --beside          install beside the version that runs, without restarting or replacing it
  sh install.sh --deps-only       system packages only
  sh install.sh --uninstall       remove all of it; asks before it deletes the data
  sh install.sh --sweep DIR       remove what a killed daemon of this run directory left

Through a pipe, options follow "sh -s --".

Options:
  --prefix DIR      where the program goes                      (/opt/hostd)
  --data-dir DIR    where images, blobs and state go            (/var/lib/hostd)
  --source WHAT     a bundle's archive, a wheel, a project directory or a git URL
                    (the archive that this script knows, else the directory of this script)
  --base-url URL    where the archive that this script knows is served
  --join ADDRESS    let this machine join the cluster of a host there; needs --token
  --token TOKEN     from hostctl host token, which prints the whole command
  --python PATH     interpreter to use, 3.15 or newer           (the first suitable one, else the locked one)
  --no-start        install the service, do not start it
  --keep-data       with --uninstall: keep the data directory
  --yes, -y         do not ask
  --quiet, -q       print warnings and errors only
  --help, -h        this text

A bundle needs no Python, compiler or package. For other sources, pip and the package manager are
used as they are configured on the machine, and no package is ever removed. A machine whose Python
or SQLite is too old gets the bundle's from conda-forge; CONDA_CHANNEL_ALIAS names a mirror of it.
Proxy variables of the environment (http_proxy, https_proxy, no_proxy) are kept for the service in
/etc/hostd/hostd.env. Safe to run twice: the directories of an earlier installation are the defaults.

Exit status: 0 done, 2 usage, 3 this machine is not suitable, 5 a step failed, 6 the service did
not become ready.
TEXT
}

UNIT=/etc/systemd/system/hostd.service
DROP_IN=$UNIT.d/10-mounts.conf
NEEDRESTART=/etc/needrestart/conf.d/hostd.conf
APPARMOR=/sys/kernel/security/apparmor
SERVICE_POLICY=/usr/sbin/policy-rc.d
PODMANS_INIT=/usr/libexec/podman/catatonit # Rocky and Alma have catatonit only there
CONFIG_DIR=/etc/hostd
RUN_DIR=/run/hostd
LINK_DIR=/usr/local/bin
SUDO_LINK_DIR=/usr/bin # for a sudo that does not search LINK_DIR, as on Rocky and Alma
GROUP=hostd # its members may use the daemon's socket
READY_WAIT_S=60
NEEDED_MIB=1024 # for a bundle, and as much again for its base image in the data directory
KEPT=share/hostd # in an environment from a bundle: the archive, which this host serves to others
# make bundle and a host that serves this script fill these in: NAME:SHA256 of each archive, and where they are.
BUNDLES=''
BUNDLE_URL=''
# A host that serves this script fills these in: where hostd comes from, and the key of that host.
SERVED_BY=''
SERVED_PIN=''

say() { [ "$quiet" = 1 ] || printf '%s\n' "$*"; }
warn() { printf 'warning: %s\n' "$*" >&2; }
die() {
    status=$1
    shift
    printf 'error: %s\n' "$1" >&2
    [ $# -lt 2 ] || printf 'hint: %s\n' "$2" >&2
    exit "$status"
}
have() { command -v "$1" >/dev/null 2>&1; }

# Runs a command, or prints it under --dry-run. Standard input is closed: this script may itself
# be what a pipe feeds to the shell.
run() {
    if [ "$dry_run" = 1 ]; then
        say "would run: $*"
    else
        "$@" </dev/null
    fi
}
run_as_root() {
    if [ "$(id -u)" = 0 ]; then
        run "$@"
    elif have sudo; then
        run sudo "$@"
    elif have doas; then
        run doas "$@"
    elif have run0; then
        run run0 "$@"
    else
        die 3 "installing needs root" "run this script as root"
    fi
}

# Writes standard input to a file, whole or not at all; a file with this content stays as it is.
write_file() {
    path=$1
    mode=$2
    content=$(cat)
    if [ -f "$path" ] && [ "$(cat "$path" 2>/dev/null || true)" = "$content" ]; then
        return 0
    fi
    if [ "$dry_run" = 1 ]; then
        say "would write: $path"
        return 0
    fi
    mkdir -p "$(dirname "$path")"
    (umask 077 && printf '%s\n' "$content" >"$path.new")
    chmod "$mode" "$path.new"
    mv "$path.new" "$path"
}

parse() {
    while [ $# -gt 0 ]; do
        case $1 in
        --prefix | --data-dir | --source | --base-url | --python | --sweep | --join | --token)
            [ $# -ge 2 ] || die 2 "$1 needs a value" "sh install.sh --help"
            case $1 in
            --prefix) prefix=$(absolute "$2") ;;
            --data-dir) data_dir=$(absolute "$2") ;;
            --source) if is_git_url "$2"; then source=$2; else source=$(absolute "$2"); fi ;;
            --base-url) BUNDLE_URL=${2%/} ;;
            --python) python=$2 ;;
            --join) join=$2 ;;
            --token) token=$2 ;;
            --sweep) action=sweep run_dir=$(absolute "$2") ;;
            esac
            shift
            ;;
        --dry-run) dry_run=1 ;;
        --no-start) start=0 ;;
        --beside) action=beside ;;
        --deps-only) action=packages ;;
        --uninstall) action=uninstall ;;
        --keep-data) keep_data=1 ;;
        --yes | -y) yes=1 ;;
        --quiet | -q) quiet=1 ;;
        --help | -h) action=usage ;;
        *) die 2 "$1 is not an option of install.sh" "sh install.sh --help" ;;
        esac
        shift
    done
    [ -z "$join" ] || [ -n "$token" ] || die 2 "--join needs --token" "hostctl host token prints the whole command"
    [ -z "$token" ] || [ -n "$join" ] || die 2 "--token needs --join" "hostctl host token prints the whole command"
    [ "$keep_data" = 0 ] || [ "$action" = uninstall ] || die 2 "--keep-data needs --uninstall" "sh install.sh --help"
    default_directories
    check_directory "$prefix"
    check_directory "$data_dir"
}

# Those of the installation that is here, if there is one.
default_directories() {
    if [ -z "$prefix" ]; then
        link=$(readlink "$LINK_DIR/hostd" || true)
        case $link in
        /*/current/bin/hostd) prefix=${link%/current/bin/hostd} ;;
        *) prefix=/opt/hostd ;;
        esac
    fi
    installed_data_dir=
    if [ -L "$prefix/current" ] && [ -r "$CONFIG_DIR/hostd.env" ]; then
        installed_data_dir=$(sed -n "s/^HOSTD_DATA_DIR=[\"']\{0,1\}\([^\"']*\).*/\1/p" "$CONFIG_DIR/hostd.env" | tail -n 1)
    fi
    [ -n "$data_dir" ] || data_dir=$(absolute "${installed_data_dir:-/var/lib/hostd}")
}

is_git_url() {
    case $1 in
    git+*://* | git@*:* | *://*.git | *://*.git@* | git://* | ssh://*) return 0 ;;
    *://*) die 2 "--source $1 is no git URL" "write git+$1 for a repository; download other files first" ;;
    *) return 1 ;;
    esac
}

# Refuses directories that are not hostd's own: these are removed whole.
check_directory() {
    case $1 in
    / | /bin | /boot | /dev | /etc | /home | /lib* | /opt | /proc | /root | /run | /sbin | /srv | /sys | /tmp | /usr | /usr/bin | /usr/lib* | /usr/local | /usr/local/bin | /usr/sbin | /usr/share | /var | /var/lib)
        die 2 "$1 cannot be a directory of hostd's own" "name one below it, such as ${1%/}/hostd"
        ;;
    esac
}

absolute() {
    case $1 in
    /*) path=$1 ;;
    *) path=$(pwd)/$1 ;;
    esac
    while [ "$path" != "${path%/}" ]; do path=${path%/}; done
    printf '%s\n' "${path:-/}"
}

# --- the machine ---------------------------------------------------------------------------------

check_machine() {
    [ "$(uname -s)" = Linux ] || die 3 "this is $(uname -s), hostd runs on Linux" "a laptop needs only the client: hostctl token create on a host prints the line that installs it"
    case $(uname -m) in
    x86_64 | aarch64) ;;
    *) warn "hostd is untested on $(uname -m); it is tested only on x86_64 and aarch64" ;;
    esac
    kernel=$(uname -r)
    major=${kernel%%.*}
    minor=${kernel#*.}
    minor=${minor%%[!0-9]*}
    if [ "$major" -lt 5 ] || { [ "$major" = 5 ] && [ "$minor" -lt 10 ]; }; then
        die 3 "the kernel is $kernel, hostd needs 5.10 or newer" "install a newer kernel of your distribution"
    fi
    if have apt-get; then
        packager=apt
    elif have dnf; then
        packager=dnf
    else
        packager=none
    fi
    has_systemd=0
    [ ! -d /run/systemd/system ] || has_systemd=1
}

check_root() {
    [ "$(id -u)" = 0 ] || [ "$dry_run" = 1 ] || die 3 "$1 needs root" "run this script as root: sudo sh install.sh, or curl ... | sudo sh"
}

# require PROGRAM...: ends the script, and names every one of these programs that is missing.
require() {
    packages=
    for program in "$@"; do
        if have "$program"; then continue; fi
        printf 'error: %s is not here\n' "$program" >&2
        package=$(package_of "$program")
        case "$packages " in *" $package "*) ;; *) packages="$packages $package" ;; esac
    done
    [ -n "$packages" ] || return 0
    case $packager in
    apt) advice="apt-get install$packages" ;;
    dnf) advice="dnf install$packages" ;;
    *) advice="install$packages" ;;
    esac
    printf 'hint: %s, then run this script again; nothing was changed\n' "$advice" >&2
    exit 3
}

package_of() {
    case $packager:$1 in
    *:awk) echo gawk ;;
    *:find) echo findutils ;;
    *:modprobe) echo kmod ;;
    *:sha256sum) echo coreutils ;;
    apt:getconf | apt:getent) echo libc-bin ;;
    *:getconf | *:getent) echo glibc-common ;;
    apt:groupadd) echo passwd ;;
    *:groupadd) echo shadow-utils ;;
    *) echo "$1" ;;
    esac
}

# Checks at once for all programs that this installation needs and a minimal system may lack.
check_programs() {
    set -- awk find grep sed
    [ "$action" = beside ] || set -- "$@" getent groupadd
    if [ -z "$source" ] && [ -n "$BUNDLE_URL$SERVED_BY" ]; then set -- "$@" curl; fi
    if needs_unpacking; then set -- "$@" tar gzip getconf sha256sum; fi
    require "$@"
}

# Whether a bundle will be unpacked: the source, or the installed one whose Python a wheel gets.
needs_unpacking() {
    if [ -z "$python" ] && [ -f "$prefix/current/$KEPT/bundle.tar" ]; then return 0; fi
    case $source in
    '') [ -n "$BUNDLES" ] && [ -z "$python" ] ;;
    *.whl) return 1 ;;
    *) [ -f "$source" ] ;;
    esac
}

# What no container can do without. hostd doctor has the finer checks.
check_kernel_features() {
    for module in overlay fuse; do
        if grep -qw "$module" /proc/filesystems; then continue; fi
        require modprobe
        modprobe -nq "$module" 2>/dev/null ||
            die 3 "this kernel has no $module" "install the modules of your kernel; a container cannot be a host"
    done
}

check_space() {
    place=$1
    while [ ! -d "$place" ]; do place=$(dirname "$place"); done
    free_mib=$(df -Pk "$place" | awk 'NR == 2 {print int($4 / 1024)}')
    [ "$free_mib" -ge "$NEEDED_MIB" ] || die 3 "$place has $free_mib MiB free, hostd needs $NEEDED_MIB there" "free some, or $2"
}

check_data_dir() {
    [ ! -e "$data_dir" ] || [ -d "$data_dir" ] || die 2 "$data_dir is no directory" "name another with --data-dir DIR"
    if [ -n "$installed_data_dir" ] && [ "$(absolute "$installed_data_dir")" != "$data_dir" ]; then
        warn "the service keeps its data in $installed_data_dir; to move it, change HOSTD_DATA_DIR in $CONFIG_DIR/hostd.env"
        data_dir=$(absolute "$installed_data_dir")
    fi
    if [ ! -e "$data_dir/lock" ] && [ -n "$(find "$data_dir/" -mindepth 1 -maxdepth 1 ! -name lost+found 2>/dev/null)" ]; then
        warn "$data_dir has other files, which --uninstall would delete with hostd's; --data-dir $data_dir/hostd keeps them apart"
    fi
}

# --- system packages -----------------------------------------------------------------------------

# An OCI runtime is there already when runc is, or when Docker's own packages bring one (they conflict
# with the distribution's runc).
runc_package() {
    if have runc; then return 0; fi
    if [ "$packager" = apt ] && dpkg-query -W -f '${Status}\n' containerd.io 2>/dev/null | grep -q ' installed$'; then
        return 0
    fi
    echo runc
}

wanted_packages() {
    runc_package
    if [ "$packager" = dnf ]; then
        have catatonit || echo "$PODMANS_INIT"
        echo crun fuse3 fuse3-devel pkgconf-pkg-config gcc redhat-rpm-config python3 python3-devel \
            git nftables libseccomp ca-certificates iproute
    else
        echo crun catatonit fuse3 libfuse3-dev pkg-config gcc libc6-dev python3-dev python3-venv \
            mmdebstrap debian-archive-keyring git nftables libseccomp2 ca-certificates iproute2
    fi
}

is_installed() {
    if [ "$packager" = dnf ]; then
        rpm -q --whatprovides "$1" >/dev/null 2>&1
    else
        dpkg-query -W -f '${Status}\n' "$1" 2>/dev/null | grep -q ' installed$'
    fi
}

# Prints those of the packages on standard input that are not installed.
missing_packages() {
    tr ' ' '\n' | while read -r package; do
        is_installed "$package" || printf '%s ' "$package"
    done
}

install_packages() {
    if [ "$packager" = none ]; then
        warn "neither apt-get nor dnf is here; install these yourself: runc or crun, catatonit, fuse3 with headers, pkg-config, gcc, python3 with headers and venv, mmdebstrap, git, nftables, libseccomp, iproute2"
        return 0
    fi
    missing=$(wanted_packages | missing_packages)
    offer_packages "$missing"
    install_missing_packages
}

# offer_packages NAMES: asks whether to install them, and then updates the package lists.
offer_packages() {
    if [ -z "$1" ]; then
        say "system packages: all there"
        return 0
    fi
    say "system packages to install: $1"
    ask "Install them now? [Y/n]" y "install them" || die 3 "nothing was installed"
    [ "$packager" != apt ] || apt_get update || warn "apt-get update failed; going on with the lists that are there"
}

install_missing_packages() {
    [ -n "$missing" ] || return 0
    hold_services
    advice="see its message above; hostd never lets it remove a package, so a conflict is yours to settle"
    # shellcheck disable=SC2086  # a list of names on purpose
    case $packager in
    apt) apt_get -y --no-remove install --no-install-recommends $missing || die 5 "apt-get could not install: $missing" "$advice" ;;
    dnf) run_as_root dnf -q -y --setopt=install_weak_deps=False --setopt=obsoletes=False install $missing || die 5 "dnf could not install: $missing" "$advice" ;;
    esac
    release_services
}

# needrestart would restart other people's services, and a site's apt may remove unused packages.
apt_get() {
    run_as_root env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 HOSTD_HOLDS_SERVICES=1 \
        apt-get -q -o DPkg::Lock::Timeout=300 -o APT::Get::AutomaticRemove=false "$@"
}

installed_packages() {
    if [ "$packager" = dnf ]; then
        rpm -qa --queryformat '%{NAME}\n'
    else
        dpkg-query -W -f '${db:Status-Status} ${binary:Package}\n' | awk '$1 != "not-installed" && $1 != "config-files" {print $2}'
    fi | sort
}

# Debian starts the service of each package that it installs, unless a policy forbids that. This
# policy applies only to this script's apt, so it does no harm if a power cut leaves it behind.
hold_services() {
    [ "$dry_run" = 0 ] || return 0
    make_scratch
    installed_packages >"$scratch/packages-before"
    holds_services=1
    if [ "$packager" != apt ] || [ -e "$SERVICE_POLICY" ] || [ -L "$SERVICE_POLICY" ]; then return 0; fi
    cat >"$scratch/policy" <<'SCRIPT'
#!/bin/sh
[ -z "$HOSTD_HOLDS_SERVICES" ] || exit 101
SCRIPT
    run_as_root install -m 755 "$scratch/policy" "$SERVICE_POLICY"
}

# Disables the services of the new packages, which would otherwise start at the next boot.
release_services() {
    [ "$holds_services" = 1 ] || return 0
    holds_services=0
    if grep -qs HOSTD_HOLDS_SERVICES "$SERVICE_POLICY"; then run_as_root rm -f "$SERVICE_POLICY"; fi
    have systemctl || return 0
    for unit in $(units_of_new_packages); do
        [ "$(systemctl is-enabled "$unit" 2>/dev/null)" = enabled ] || continue
        say "disabling $unit, which came with a package and which hostd does not need"
        run_as_root systemctl disable --quiet "$unit" || warn "$unit is still enabled; run: systemctl disable $unit"
        # A site's own policy may have let it start.
        [ "$has_systemd" = 0 ] || run_as_root systemctl stop "$unit" || warn "$unit still runs; run: systemctl stop $unit"
    done
}

units_of_new_packages() {
    # The units of systemd itself are what boots a machine.
    installed_packages | comm -13 "$scratch/packages-before" - | grep -vx systemd | while read -r package; do
        if [ "$packager" = dnf ]; then rpm -ql "$package"; else dpkg-query -L "$package"; fi
    done | sed -nE 's,.*/systemd/system/([^/@]+\.(service|socket|timer|path))$,\1,p'
}

# ask QUESTION DEFAULT WHAT: whether the answer is yes. Enter gives the default, y or n.
ask() {
    if [ "$yes" = 1 ] || [ "$dry_run" = 1 ]; then return 0; fi
    if ! (: </dev/tty) 2>/dev/null; then
        die 2 "there is no terminal to ask on" "add --yes to $3 without a question"
    fi
    printf '%s ' "$1" >/dev/tty
    read -r answer </dev/tty || answer=n
    case ${answer:-$2} in
    [yY] | [yY][eE][sS]) return 0 ;;
    *) return 1 ;;
    esac
}

# --- the source ----------------------------------------------------------------------------------

# Sets source to a file or directory of this machine, and kind: bundle, wheel or project.
find_source() {
    known=
    for each in $BUNDLES; do
        case $each in *"-linux-$(uname -m).tar:"*) known=$each ;; esac
    done
    [ -z "$python" ] || [ -z "$SERVED_BY" ] || known=
    if is_git_url "$source"; then
        clone_source
    elif [ -z "$source" ] && [ -n "$known" ]; then
        fetch_bundle "${known%:*}" "${known#*:}"
    elif [ -z "$source" ] && [ -n "$SERVED_BY" ]; then
        fetch_wheel
    elif [ -z "$source" ] && [ -n "$BUNDLES" ]; then
        die 3 "this script knows no bundle for $(uname -m)" "run make bundle on such a machine, or install from a checkout"
    elif [ -z "$source" ]; then
        source=$(cd "$(dirname "$self")" && pwd)
        [ -f "$self" ] || [ -f "$source/pyproject.toml" ] ||
            die 2 "this install.sh is a checkout's and knows no bundle" "pipe the one that make bundle URL=... writes, or add --source with a git URL"
    fi
    [ -z "$kind" ] || return 0
    # The content decides, because a daemon names every bundle as a wheel for an upgrade.
    if [ -f "$source" ] && tar -xOf "$source" manifest >/dev/null 2>&1; then
        kind=bundle
    elif [ "$source" != "${source%.whl}" ]; then
        kind=wheel
        [ -f "$source" ] || [ "$dry_run" = 1 ] || die 2 "$source is not there"
    elif [ -f "$source" ]; then
        die 2 "$source is neither a whole bundle of hostd nor a wheel" "download it again"
    elif [ -f "$source/pyproject.toml" ] && [ -d "$source/hostd" ]; then
        kind=project
    else
        die 2 "$source has no pyproject.toml of hostd" "name a bundle, a wheel, the project directory or a git URL with --source"
    fi
}

# A directory for downloads, which goes when this script ends.
make_scratch() {
    [ -z "$scratch" ] || return 0
    scratch=$(mktemp -d "${TMPDIR:-/var/tmp}/hostd-install.XXXXXX") || die 5 "no temporary directory could be made" "set TMPDIR"
}

clean_up() {
    release_services
    [ -z "$scratch" ] || rm -rf "$scratch"
    [ -z "$unfinished" ] || rm -rf "$unfinished"
}

# download URL CURL_OPTION...: into the scratch directory. A host that served this script must show its key.
download() {
    make_scratch
    url=$1
    shift
    advice="--base-url URL names another place"
    case $url in https:*) set -- "$@" --proto-redir =https ;; esac
    case $url in "${SERVED_BY:-none}"/*)
        set -- "$@" -k --pinnedpubkey "$SERVED_PIN"
        advice="this machine must reach ${SERVED_BY#*//}: open that port in the host's firewall, or list the host in no_proxy"
        ;;
    esac
    (cd "$scratch" && curl -fsSL --retry 3 --connect-timeout 30 --speed-limit 1000 --speed-time 60 "$@" "$url" </dev/null) ||
        die 5 "$url could not be fetched" "nothing was changed; $advice"
}

fetch_bundle() {
    if [ -z "$BUNDLE_URL" ]; then
        source=$(cd "$(dirname "$self")" && pwd)/$1
        [ -f "$source" ] || die 2 "$1 is not beside this script, which knows no address for it" "add --base-url URL, or make the script with make bundle URL=..."
    elif [ "$dry_run" = 1 ]; then
        say "would fetch $BUNDLE_URL/$1"
        kind=bundle source=$1 version=$(echo "$1" | cut -d- -f2)
        return 0
    else
        check_space "${TMPDIR:-/var/tmp}" "set TMPDIR to a larger disk"
        say "fetching $BUNDLE_URL/$1"
        download "$BUNDLE_URL/$1" -o "$1"
        source=$scratch/$1
    fi
    sha256=$(sha256_of "$source")
    [ "$sha256" = "$2" ] || die 5 "$1 has the SHA-256 $sha256, this script expects $2" "nothing was changed; take install.sh and the archive from the same make bundle"
}

sha256_of() {
    # OpenSSL uses the processor's SHA instructions, which makes it five times as quick.
    if have openssl; then openssl dgst -sha256 -r <"$1"; else sha256sum <"$1"; fi | cut -c1-64
}

# The cluster's own version of hostd, from a host that has no bundle for this machine.
fetch_wheel() {
    if [ "$dry_run" = 1 ]; then
        say "would fetch hostd from $SERVED_BY"
        source=$prefix/hostd-0-py3-none-any.whl
        return 0
    fi
    download "$SERVED_BY/hostd.whl" -OJ
    source=$(find "$scratch" -name 'hostd-*.whl')
}

# As pip writes them: [git+]URL[@REVISION].
clone_source() {
    require git
    make_scratch
    url=${source#git+} revision=HEAD
    case $url in *://*) location=${url#*://*/} ;; *) location=${url#*:} ;; esac
    case $location in *@*) revision=${url##*@} url=${url%@*} ;; esac
    git clone --quiet -- "$url" "$scratch/checkout" </dev/null || die 5 "$url could not be cloned"
    git -C "$scratch/checkout" checkout --quiet "$revision" -- </dev/null || die 2 "$url has no revision $revision"
    source=$scratch/checkout
}

# --- a bundle ------------------------------------------------------------------------------------

# scripts/bundle/archive.py describes the archive.
bundle_fact() { tar -xOf "$source" manifest | sed -n "s/^$1=//p"; }

check_bundle() {
    [ -z "$python" ] || die 2 "--python is of no use for a bundle, which has its own Python" "leave it out"
    require tar gzip getconf sha256sum
    [ -f "$source" ] || return 0 # A dry run has fetched nothing.
    version=$(bundle_fact version)
    if [ "$(bundle_fact architecture)" != "$(uname -m)" ]; then
        [ "$action" = beside ] || die 3 "the bundle is for $(bundle_fact architecture), this machine is $(uname -m)"
        # An upgrade brings the same bundle to all hosts of a cluster.
        make_scratch
        tar -xOf "$source" hostd.whl >"$scratch/hostd-$version-py3-none-any.whl"
        kind=wheel source=$scratch/hostd-$version-py3-none-any.whl
        return 0
    fi
    needed=$(bundle_fact glibc)
    glibc=$(getconf GNU_LIBC_VERSION 2>/dev/null | sed 's/^glibc 2\.\([0-9]*\).*/\1/')
    [ "${glibc:-0}" -ge "${needed#2.}" ] || die 3 "the bundle needs glibc $needed or newer, this machine has ${glibc:+2.}${glibc:-none}" "use a newer release of your distribution"
}

# unpack_bundle ARCHIVE: makes the environment, whole or not at all.
unpack_bundle() {
    if [ "$dry_run" = 1 ]; then
        say "would unpack: $1"
        return 0
    fi
    unfinished=$prefix/versions/.unfinished
    rm -rf "$unfinished" "$unfinished.old"
    mkdir -p "$unfinished/$KEPT"
    for part in runtime program; do
        tar -xOf "$1" "$part.tar.gz" | tar -xzf - -C "$unfinished" || die 5 "$1 could not be unpacked into $prefix"
    done
    tar -xf "$1" -C "$unfinished/$KEPT" base-image.tar.zst || die 5 "$1 could not be unpacked into $prefix"
    case $1 in
    "${scratch:-none}"/*) mv "$1" "$unfinished/$KEPT/bundle.tar" ;;
    *) cp "$1" "$unfinished/$KEPT/bundle.tar" ;;
    esac || die 5 "$1 could not be copied into $prefix"
    "$unfinished/bin/python3" -I "$unfinished/$KEPT/relocate.py" "$environment" </dev/null ||
        die 5 "the bundle's Python does not run in $prefix" "is it mounted noexec? --prefix DIR names another place"
    sync -f "$unfinished"
    [ ! -e "$environment" ] || mv "$environment" "$unfinished.old"
    mv "$unfinished" "$environment"
    rm -rf "$unfinished.old"
    if have restorecon; then restorecon -R "$environment" || warn "SELinux labels of $environment were not set"; fi
}

install_bundle() {
    say "hostd $version: $environment"
    [ -n "$sha256" ] || [ "$dry_run" = 1 ] || sha256=$(sha256_of "$source")
    [ "$(cat "$environment/$KEPT/bundle.sha256" 2>/dev/null || echo none)" != "$sha256" ] || return 0
    unpack_bundle "$source"
    echo "$sha256" | write_file "$environment/$KEPT/bundle.sha256" 644
}

# --- a wheel or a project ------------------------------------------------------------------------

is_new_enough() {
    "$1" -c 'import sqlite3, sys
sys.exit(not (sys.version_info >= (3, 15) and sqlite3.sqlite_version_info >= (3, 37)))' >/dev/null 2>&1
}

# Whether an interpreter is new enough and can make environments and compile extensions.
is_suitable() {
    is_new_enough "$1" && "$1" -c 'import ensurepip, os, sys, sysconfig, venv
sys.exit(not os.path.exists(os.path.join(sysconfig.get_path("include"), "Python.h")))' >/dev/null 2>&1
}

# Sets python to the first suitable interpreter.
find_python() {
    for candidate in /usr/bin/python3 python3 python3.15; do
        if have "$candidate" && is_suitable "$candidate"; then
            python=$(command -v "$candidate")
            return 0
        fi
    done
    return 1
}

# Prints an interpreter that can run the steps in hostd/installation.
any_python() {
    for candidate in /usr/bin/python3 python3 python3.9 python3.10 python3.11 python3.12 python3.13 python3.14 python3.15; do
        if "$candidate" -c 'import ssl, sys; sys.exit(sys.version_info < (3, 9))' >/dev/null 2>&1; then
            command -v "$candidate"
            return 0
        fi
    done
    return 1
}

# Before packages are installed: whether there is a Python that will do, or they will bring one.
check_python() {
    if [ -n "$python" ]; then
        is_suitable "$python" || die 3 "$python is not Python 3.15 or newer with SQLite 3.37 or newer, venv and headers" \
            "without --python, hostd fetches a Python of its own"
    elif [ -x /usr/bin/python3 ] && ! any_python >/dev/null; then
        die 3 "this machine has no Python 3.9 or newer" "install one, or install hostd from a bundle, which needs none"
    fi
}

# Runs hostd/installation/__main__.py of the directory in the first argument.
PYTHON_STEP='import runpy, sys; sys.path.insert(0, sys.argv.pop(1)); runpy.run_module("hostd.installation", run_name="__main__")'

# has_locks PYTHON: sets tree to a directory with the source's files.
has_locks() {
    tree=$source
    if [ -f "$source" ]; then
        make_scratch
        tree=$scratch/wheel
        [ -d "$tree" ] || "$1" -I -m zipfile -e "$source" "$tree" 2>/dev/null || die 2 "$source is not a whole wheel" "download it again"
    fi
    [ -d "$tree/hostd/installation" ]
}

# fetch_runtime DIRECTORY: sets python to that of the bundle's locked runtime, which it keeps there.
fetch_runtime() {
    say "Python 3.15, SQLite, libfuse and runc: the locked ones from conda-forge, in $1"
    if [ "$dry_run" = 1 ]; then
        python=$1/python3
        return 0
    fi
    fetcher=$(any_python) && has_locks "$fetcher" || return 1
    locked_runtime=$("$fetcher" -IBc "$PYTHON_STEP" "$tree" runtime "$1" </dev/null) || return 1
    python=$locked_runtime/bin/python3
}

no_python() {
    die 3 "no Python 3.15 or newer with SQLite 3.37 or newer, venv and headers is here, and none could be fetched from conda-forge" \
        "set CONDA_CHANNEL_ALIAS to your site's mirror, name a Python with --python PATH, or install a bundle that make bundle has written on another machine"
}

is_environment() {
    [ ! -d "$1/$KEPT" ] && [ -x "$1/bin/python" ] && "$1/bin/python" -c 'import pip' >/dev/null 2>&1 && is_new_enough "$1/bin/python"
}

make_environment() {
    # A host that is installed again takes the runtime of the new lock, with its security fixes.
    if [ -n "$locked_runtime" ] && ! grep -qsF "$locked_runtime/" "$1/pyvenv.cfg" || ! is_environment "$1"; then
        run "$python" -m venv --clear "$1" || die 5 "$python could not make an environment in $1"
    fi
    # From 1.3 on, the system's runc can do all that hostd needs, and it gets security updates.
    if [ -n "$locked_runtime" ] && ! runc --version 2>/dev/null | grep -qE '^runc version (1\.([3-9]|[1-9][0-9])|[2-9])'; then
        link_program "$locked_runtime/bin/runc" "$1"
    elif [ -L "$1/libexec/hostd/runc" ] && [ -n "$locked_runtime" ]; then
        run rm "$1/libexec/hostd/runc"
    fi
    if ! have catatonit && [ -x "$PODMANS_INIT" ]; then link_program "$PODMANS_INIT" "$1"; fi
    if [ "$dry_run" = 0 ] && [ ! -x "$1/libexec/hostd/catatonit" ] && have catatonit && ! catatonit -h 2>&1 | grep -q '^ *-P'; then
        fetch_catatonit "$1/libexec/hostd" ||
            warn "sandboxes and workspaces need a newer catatonit than this system has; install 0.1.7, or hostd from a bundle"
    fi
}

# fetch_catatonit DIRECTORY: Debian 11's catatonit has no pause mode. Debian 12's is static, so it
# is unpacked from the same mirror, with package lists that the system's apt never sees.
fetch_catatonit() {
    [ "$packager" = apt ] || return 1
    make_scratch
    directory=$1
    # shellcheck disable=SC2016  # apt fills this in
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
    [ -n "$mirror" ] && mkdir -p "$scratch/lists/partial" "$directory" || return 1
    echo "deb $mirror bookworm main" >"$scratch/sources.list"
    set -- apt-get -qq -o "Dir::Etc::sourcelist=$scratch/sources.list" -o Dir::Etc::sourceparts=- \
        -o "Dir::State::lists=$scratch/lists" -o "Dir::Cache=$scratch" -o Acquire::Languages=none -o "APT::Sandbox::User=$(id -un)"
    (cd "$scratch" && "$@" update && "$@" download catatonit/bookworm && dpkg-deb -x catatonit_*.deb unpacked) </dev/null &&
        install -m 755 "$scratch/unpacked/usr/bin/catatonit" "$directory"
}

# link_program PROGRAM ENVIRONMENT: the daemon looks there before it searches its PATH.
link_program() {
    run mkdir -p "$2/libexec/hostd"
    run ln -sf "$1" "$2/libexec/hostd/"
}

install_locked_libraries() {
    if [ "$dry_run" = 1 ]; then
        say "would install the locked libraries"
    elif has_locks "$environment/bin/python"; then
        "$environment/bin/python" -IBc "$PYTHON_STEP" "$tree" libraries </dev/null ||
            die 5 "pip could not install the locked libraries into $environment" "see its message above; pip's own settings (pip config list) apply"
    fi
}

pip_install() {
    where=$1
    shift
    run "$where/bin/python" -m pip install --quiet --disable-pip-version-check --no-input "$@" ||
        die 5 "pip could not install hostd into $where" "see its message above; pip's own settings (pip config list) apply"
}

project_version() {
    case $source in
    *.whl) basename "$source" | cut -d- -f2 ;;
    *) sed -n 's/^version = "\(.*\)"$/\1/p' "$source/pyproject.toml" | head -n 1 ;;
    esac
}

install_with_pip() {
    if [ -n "$runtime" ]; then
        say "hostd $version: $environment (with the Python of the installed bundle)"
        unpack_bundle "$runtime"
        export PIP_ROOT_USER_ACTION=ignore
    else
        say "hostd $version: $environment ($python)"
        make_environment "$environment"
    fi
    install_locked_libraries
    if [ -f "$source" ]; then
        pip_install "$environment" --no-compile "hostd[host] @ file://$source"
    else
        pip_install "$environment" --no-compile "${source}[host]"
    fi
    pip_install "$environment" --no-compile --force-reinstall --no-deps "$source"
    run "$environment/bin/python" -m compileall -q "$environment/lib" || true
}

# --- the program ---------------------------------------------------------------------------------

# Every check comes before the first change.
install_program() {
    check_kernel_features
    find_source
    [ "$kind" != bundle ] || check_bundle
    check_space "$prefix" "name a larger disk with --prefix DIR"
    [ -d "$data_dir/cas" ] || check_space "$data_dir" "name a larger disk with --data-dir DIR"
    runtime=
    if [ "$kind" != bundle ]; then
        version=$(project_version)
        # A host that was installed from a bundle may have no other Python.
        if [ -z "$python" ] && [ -f "$prefix/current/$KEPT/bundle.tar" ]; then
            is_new_enough "$prefix/current/bin/python3" ||
                die 3 "hostd $version needs Python 3.15, and the bundle on this host has an older one" "upgrade with the bundle of hostd $version, which brings its own"
            runtime=$prefix/current/$KEPT/bundle.tar
        else
            check_python
            install_packages
            [ -n "$python" ] || find_python || fetch_runtime "$prefix/runtimes" || no_python
        fi
    fi
    case $version in [!0-9]* | *[!0-9A-Za-z.+!_]* | '') die 2 "$source names no version of hostd" ;; esac
    environment=$prefix/versions/$version
    run mkdir -p "$prefix/versions"
    if [ "$dry_run" = 0 ] && have flock; then
        exec 9<"$prefix/versions"
        flock -n 9 || die 5 "another install.sh is at work in $prefix" "wait for it to end"
    fi
    if [ "$kind" = bundle ]; then install_bundle; else install_with_pip; fi
    for name in hostd hostctl; do
        run "$environment/bin/$name" --version >/dev/null || die 5 "the installed $name does not start"
    done
    try_migration
}

# Nothing switches to a version that cannot take over this host's state and its running work.
try_migration() {
    [ -e "$data_dir/lock" ] || return 0
    present=$(readlink "$prefix/current" || true)
    run "$environment/bin/python3" -I -m hostd.store.rollback.trial "$data_dir" "${present##*/}" </dev/null || exit 5
}

use_program() {
    if [ -L "$prefix/current" ] && [ "$(readlink "$prefix/current")" != "$environment" ]; then
        say "if the lab has other hosts, run hostctl upgrade apply here to bring them to $version too; hostctl upgrade status names the copy that leads back (docs/admin/upgrades.md)"
    fi
    run ln -sfn "$environment" "$prefix/current"
    for name in hostd hostctl; do
        run ln -sfn "$prefix/current/bin/$name" "$LINK_DIR/$name"
    done
    link_for_sudo
    keep_installer
    write_file "$prefix/uninstall.sh" 755 <<SCRIPT
#!/bin/sh
# Removes what install.sh put on this machine. Options: --keep-data, --yes, --dry-run.
exec sh "$prefix/install.sh" --uninstall --prefix "$prefix" --data-dir "$data_dir" "\$@"
SCRIPT
}

# sudo replaces PATH with its secure_path. Where that lacks LINK_DIR, "sudo hostctl" needs a second link.
link_for_sudo() {
    grep -hs '^[^#]*secure_path *=' /etc/sudoers /etc/sudoers.d/* | grep -qvE "[=:\" ]$LINK_DIR/?([:\", ]|\$)" || return 0
    for name in hostd hostctl; do
        link=$SUDO_LINK_DIR/$name
        [ "$(readlink "$link" || true)" != "$prefix/current/bin/$name" ] || continue
        # Without -f: a file of that name that belongs to something else stays.
        run ln -sn "$prefix/current/bin/$name" "$link" ||
            warn "sudo does not search $LINK_DIR, and $link could not be made; type sudo $LINK_DIR/$name"
    done
}

# The installed version has this script in it; uninstall.sh runs that copy.
keep_installer() {
    for script in "$environment"/lib/python3*/site-packages/hostd/install.sh; do
        if [ -f "$script" ]; then
            write_file "$prefix/install.sh" 755 <"$script"
            return 0
        fi
    done
}

# --- the service ---------------------------------------------------------------------------------

environment_lines() {
    echo "# Environment of the daemon: any HOSTD_ variable of docs/reference/configuration.md. Written by install.sh."
    echo "HOSTD_DATA_DIR=$data_dir"
    for variable in http_proxy https_proxy no_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY; do
        eval "value=\${$variable-}"
        # shellcheck disable=SC2154  # set by eval
        [ -z "$value" ] || printf '%s=%s\n' "$variable" "$value"
    done
}

unit_text() {
    cat <<UNIT
[Unit]
Description=hostd: Python functions on your own machines
After=network-online.target
Wants=network-online.target

[Service]
# The daemon says when it answers (sd_notify).
Type=notify
TimeoutStartSec=300
ExecStart=$prefix/current/bin/hostd agent
ExecReload=/bin/kill -HUP \$MAINPID
EnvironmentFile=-$CONFIG_DIR/hostd.env
Restart=always
RestartSec=1
# Only the daemon itself: it decides what happens to containers and to hostd-fs.
KillMode=process
TimeoutStopSec=60
Delegate=yes
OOMScoreAdjust=-900
LimitNOFILE=1048576
TasksMax=infinity

[Install]
WantedBy=multi-user.target
UNIT
}

# A drop-in, so that an upgrade can add it without touching a unit that the administrator has edited.
# The settings may name other directories later: hostd/boot_mounts.py reads them at each start.
drop_in_text() {
    cat <<UNIT
# Written by install.sh, and again at each upgrade.
[Unit]
RequiresMountsFor=$(unit_word "$prefix") $(unit_word "$data_dir")
# Order alone: hostd starts even if one of these fails or is not installed.
After=remote-fs.target autofs.service nss-user-lookup.target nvidia-fabricmanager.service nvidia-persistenced.service
# A daemon whose disk fails must be started again when that disk is back.
StartLimitIntervalSec=0

[Service]
# Unlike Nice=, these are not inherited by containers, which have a control group of their own.
CPUWeight=1000
# The kernel heeds this one only on a disk with the BFQ scheduler or iocost; hostctl doctor tells.
IOWeight=1000
# Versions up to 0.2.0 lack the module, and a host may go back to one of them.
ExecStartPre=$(unit_word "$prefix/current/bin/python3") -I -c "import importlib.util, runpy; name = 'hostd.boot_mounts'; importlib.util.find_spec(name) and runpy.run_module(name, run_name='__main__')"
UNIT
}

unit_word() { printf '"%s"' "$1" | sed 's/%/%%/g'; }

# needrestart would restart hostd after each update of a library, on all hosts in the same hour.
exempt_from_needrestart() {
    [ -d "${NEEDRESTART%/*}" ] || return 0
    write_file "$NEEDRESTART" 644 <<'PERL'
# Written by hostd's install.sh. Restart hostd yourself, on one host at a time.
$nrconf{override_rc}{qr(^hostd\.service$)} = 0;
1;
PERL
}

# hostctl upgrade runs this script with --beside. It gives the service what a new installation has.
update_service() {
    grep -qsF "ExecStart=$prefix/current/bin/hostd " "$UNIT" || return 0
    link_for_sudo
    [ "$has_systemd" = 1 ] || return 0
    drop_in_text | write_file "$DROP_IN" 644
    exempt_from_needrestart
    run systemctl daemon-reload || warn "systemd has not read $DROP_IN; it does at the next boot"
    # The daemon is not started anew by systemd, and the next boot must know its data disk.
    [ ! -e "$data_dir/lock" ] || run "$environment/bin/python3" -I -m hostd.boot_mounts --record "$data_dir" ||
        warn "the mount point of $data_dir is not recorded"
}

join_cluster() {
    [ -n "$join" ] || return 0
    run "$prefix/current/bin/hostd" join --data-dir "$data_dir" "$join" "$token" ||
        die 5 "this machine could not join the cluster at $join"
}

install_service() {
    getent group "$GROUP" >/dev/null || run groupadd --system "$GROUP" || die 5 "the group $GROUP could not be made"
    environment_lines | write_file_keeping_changes "$CONFIG_DIR/hostd.env" 600
    if [ "$has_systemd" = 0 ]; then
        say "systemd does not run here; start the daemon with: HOSTD_DATA_DIR=$data_dir hostd agent"
        return 0
    fi
    unit_text | write_file "$UNIT" 644
    drop_in_text | write_file "$DROP_IN" 644
    exempt_from_needrestart
    run systemctl daemon-reload
    [ "$start" = 1 ] || return 0
    run systemctl enable --quiet hostd.service
    run systemctl restart hostd.service || die 6 "the service did not start" "journalctl -u hostd.service -n 20"
    [ "$dry_run" = 1 ] || await_ready
}

# The administrator may have edited the file: it is written once.
write_file_keeping_changes() {
    if [ -f "$1" ]; then
        cat >/dev/null
    else
        write_file "$1" "$2"
    fi
}

await_ready() {
    waited=0
    # The command prints the status of a daemon that answers, even if it then fails for lack of a leader.
    until [ -n "$("$prefix/current/bin/hostctl" -q status 2>/dev/null)" ]; do
        if [ "$waited" -ge "$READY_WAIT_S" ]; then
            journalctl -u hostd.service -n 20 --no-pager >&2 || true
            die 6 "the service did not answer within $READY_WAIT_S s" "journalctl -u hostd.service"
        fi
        sleep 1
        waited=$((waited + 1))
    done
    if [ "${SUDO_USER:-root}" != root ] && ! id -nG "$SUDO_USER" | grep -qw "$GROUP"; then
        say "hostd runs; try: sudo hostctl status"
        say "to use it without sudo, as an admin: sudo usermod -aG $GROUP $SUDO_USER, then log in again"
    else
        say "hostd runs; try: hostctl status"
    fi
    if ! findings=$("$prefix/current/bin/hostctl" doctor 2>&1 </dev/null); then
        warn "jobs will fail on this machine until this is put right (hostctl doctor):"
        printf '%s\n' "$findings" | grep -A2 '^fail' >&2 || printf '%s\n' "$findings" >&2
    fi
}

# --- removal -------------------------------------------------------------------------------------

uninstall() {
    check_root uninstalling
    require awk find getent sha256sum
    if [ "$keep_data" = 0 ] && [ -n "$(ls -A "$data_dir" 2>/dev/null)" ]; then
        if [ -e "$data_dir/lock" ] || [ -e "$data_dir/state.db" ]; then
            places=$data_dir$({ added_stores; moved_state; } | sed 's/^/ and /' | tr -d '\n')
            ask "Delete all data in $places: images, volumes, secrets, results? [y/N]" n "delete the data" ||
                die 3 "nothing was removed" "--keep-data removes the program and keeps $data_dir"
        else
            keep_data=1 # No daemon has ever run there: what it holds is somebody else's.
        fi
    fi
    PATH=$prefix/current/libexec/hostd:$PATH # A bundle has nft.
    if [ "$has_systemd" = 1 ] && [ -f "$UNIT" ]; then
        run systemctl disable --now --quiet hostd.service || warn "the service could not be stopped"
    fi
    sweep "$RUN_DIR"
    unload_apparmor_profile
    [ "$keep_data" = 1 ] || name_data_that_stays
    unmount_all "$data_dir" inside
    for link in "$LINK_DIR/hostd" "$LINK_DIR/hostctl" "$SUDO_LINK_DIR/hostd" "$SUDO_LINK_DIR/hostctl"; do
        case $(readlink "$link" 2>/dev/null || true) in
        "$prefix"/*) run rm -f "$link" ;;
        esac
    done
    run rm -rf --one-file-system "$UNIT" "$DROP_IN" "$NEEDRESTART" "$CONFIG_DIR/hostd.env" "$CONFIG_DIR/data-mount.json" \
        "$prefix/versions" "$prefix/runtimes" "$prefix/served" "$prefix/current" "$prefix/install.sh" "$prefix/uninstall.sh"
    for directory in "$prefix" "$CONFIG_DIR" "$UNIT.d"; do
        [ ! -d "$directory" ] || run rmdir "$directory" 2>/dev/null || say "kept: $directory (it has files of yours)"
    done
    if [ "$keep_data" = 1 ]; then
        say "kept: $data_dir"
    else
        [ -z "$(moved_state)" ] || run rm -rf --one-file-system "$(moved_state)"
        delete_added_stores # Before the data directory, which has the only list of them.
        # Emptied first: it may be a disk of its own.
        [ ! -d "$data_dir" ] || run find "$data_dir/" -xdev -mindepth 1 -delete
        [ ! -d "$data_dir" ] || run rmdir "$data_dir" 2>/dev/null || say "kept: $data_dir (empty)"
    fi
    if getent group "$GROUP" >/dev/null; then run groupdel "$GROUP" || warn "the group $GROUP stays"; fi
    [ "$has_systemd" = 0 ] || run systemctl daemon-reload
    say "hostd is removed; system packages stay"
}

# hostd/runtime/oci/apparmor.py loads it.
unload_apparmor_profile() {
    grep -qs '^hostd-container (' "$APPARMOR/profiles" || return 0
    run sh -c "printf hostd-container >$APPARMOR/.remove" || warn "the AppArmor profile hostd-container stays until the next boot"
}

# Prints the stores on added disks (fs.directories). hostd/fs/disks/roster.py writes their list.
added_stores() {
    grep -so '"/[^"]*": *{' "$data_dir/cas/directories.json" | sed 's|^"\(.*\)": *{$|\1/hostd-store|'
}

# Prints the state's directory if that is on another disk. hostd/store/location.py makes the link.
moved_state() { readlink "$data_dir/state" | grep '^/.*/hostd-state$' || true; }

delete_added_stores() {
    added_stores | while IFS= read -r store; do
        store_id=$(sed -n 's/.*"store_id": *"\([^"]*\)".*/\1/p' "$data_dir/cas/directories.json")
        if [ ! -f "$store/owner" ]; then
            warn "$store was not found; if its disk is not mounted, mount it and delete that directory"
        elif [ "$(cat "$store/owner")" = "$store_id" ]; then
            run rm -rf --one-file-system "$store"
        else
            say "kept: $store (it belongs to another host)"
        fi
    done
}

name_data_that_stays() {
    if [ -f "$CONFIG_DIR/data-mount.json" ] && [ -z "$(ls -A "$data_dir" 2>/dev/null)" ]; then
        warn "$data_dir is empty; if its disk is not mounted, that disk still has hostd's keys and data"
    fi
    # hostd mounts nothing at this depth. Such a disk may hold other files too, such as backups.
    mount_points "$data_dir" inside | while IFS= read -r point; do
        [ "${point%/*}" != "$data_dir" ] || warn "the disk at $point is unmounted and keeps its files; erase it yourself"
    done
}

# Ends what a daemon of a run directory left: processes by their control groups, mounts from the
# innermost out, the network. The names are those of hostd/runtime/naming.py.
sweep() {
    if [ -f "$1/lock" ] && have flock && ! flock -n "$1/lock" true; then
        die 3 "a daemon runs on $1" "stop it first"
    fi
    tag=$(printf '%s' "$1" | sha256sum | cut -c1-7)
    find /sys/fs/cgroup -type d -name "hostd-$tag" 2>/dev/null | while read -r top; do
        end_group "$top"
    done
    unmount_all "$1"
    sweep_network "$1"
    run rm -rf --one-file-system "$1"
}

# By hostd's own code, which needs no other program. A version without it made a bridge and a table.
sweep_network() {
    for place in "$(dirname "$self")/.venv" "$prefix/current"; do
        # A checkout's environment counts only for that checkout's script.
        [ -f "$self" ] || [ "$place" = "$prefix/current" ] || continue
        if "$place/bin/python3" -I -c 'import hostd.runtime.network_sweep' 2>/dev/null; then
            run "$place/bin/python3" -I -W ignore::RuntimeWarning:runpy -m hostd.runtime.network_sweep "$1" || warn "the network of $1 is not wholly removed"
            return 0
        fi
    done
    if have ip && ip link show "hd-$tag" >/dev/null 2>&1; then
        run ip link delete "hd-$tag" || warn "the bridge hd-$tag could not be removed"
    fi
    if have nft && nft list table inet "hostd_$tag" >/dev/null 2>&1; then
        run nft delete table inet "hostd_$tag" || warn "the nft table hostd_$tag could not be removed"
    fi
}

# Kills every process of a control group and those below it, then removes them.
end_group() {
    say "control group: $1"
    [ "$dry_run" = 0 ] || return 0
    tries=0
    while [ -n "$(group_processes "$1")" ] && [ "$tries" -lt 50 ]; do
        group_processes "$1" | while read -r pid; do kill -KILL "$pid" 2>/dev/null || true; done
        sleep 0.1
        tries=$((tries + 1))
    done
    find "$1" -depth -type d -exec rmdir {} + 2>/dev/null || warn "$1 could not be removed"
}
group_processes() { find "$1" -name cgroup.procs -exec cat {} + 2>/dev/null; }

# mount_points DIRECTORY [inside]: prints the mounts at and below it, or only those below it.
mount_points() {
    awk -v top="$1" -v inside="${2:-}" '{gsub(/\\040/, " ", $5)}
        index($5, top "/") == 1 || ($5 == top && inside == "") {print $5}' /proc/self/mountinfo
}

unmount_all() {
    # First all become private: an unmount below a host directory must not reach the host's own mount.
    mount_points "$@" | while read -r point; do
        [ "$dry_run" = 1 ] || mount --make-rprivate "$point" 2>/dev/null || true
    done
    mount_points "$@" | sort -r | while read -r point; do
        run umount -l "$point" || warn "$point could not be unmounted"
    done
}

initialize() {
    prefix='' data_dir='' kind='' version='' sha256='' scratch='' unfinished='' source='' python='' environment='' run_dir='' join='' token=''
    action=install start=1 keep_data=0 dry_run=0 yes=0 quiet=0 holds_services=0 locked_runtime=''
    PATH=$PATH:/usr/sbin:/sbin:/usr/local/bin
    umask 022
    trap clean_up EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM HUP
}

main() {
    self=$0
    initialize
    parse "$@"
    case $action in
    usage) usage ;;
    packages)
        check_machine
        install_packages
        ;;
    sweep)
        check_directory "$run_dir"
        sweep "$run_dir"
        ;;
    uninstall)
        check_machine
        uninstall
        ;;
    beside)
        check_machine
        check_programs
        install_program
        [ ! -f "$prefix/install.sh" ] || keep_installer
        update_service
        ;;
    install)
        check_machine
        check_root installing
        check_programs
        check_data_dir
        install_program
        use_program
        join_cluster
        install_service
        ;;
    esac
}

{ main "$@"; }
