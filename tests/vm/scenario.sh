#!/bin/sh
# A stock guest installs hostd once, with the piped install.sh, and runs the parts that /share/parts
# names. "upgrade" begins with an earlier release and runs main_job.sh. "site" runs host.sh and
# site.sh, which share one reboot.
set -eu
SHARE=/share
# shellcheck source=tests/vm/steps.sh
. /share/steps.sh
# shellcheck source=tests/vm/main_job.sh
. /share/main_job.sh
# shellcheck source=tests/vm/host.sh
. /share/host.sh
# shellcheck source=tests/vm/site.sh
. /share/site.sh

has_part() { grep -qw "$1" /share/parts; }

# The release's hostctl gives the leader only this long to hash the archive.
upgrade() { hostctl --timeout 10m upgrade apply /share/next/hostd-*.tar; }

trap finish EXIT
if [ "$BOOT" = 1 ]; then
    cd /root
    echo "Linux $(uname -r), $(python3 -V), $(nft -v)"
    if command -v cc || command -v runc; then fail "this guest is not bare"; fi
    systemctl start nftables
    if has_part site; then
        set_up_site
        install_hostd --yes --data-dir /data/hostd
    else
        install_hostd --yes
    fi
    ok installed
    if has_part upgrade; then main_job; fi
    has_rules || fail "the firewall has no rules of hostd"
    hostctl doctor
    ok doctor
    has_part site || exit 0
    cd /share
    run_each_kind
    restart_under_a_job
    add_users
    use_nfs
    meet_limits
    hostctl volume create kept
    hostctl volume put kept examples/hello.py
    delay_mounts
    exit 75
fi
cd /share
after_the_reboot
run_hello
ok function after the reboot
rm /etc/hostd/hostd.toml # The removal would keep this file, which the admin wrote.
remove
umount /nfs
