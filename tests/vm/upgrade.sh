#!/bin/sh
# In a stock guest: the main job, from the last release's piped install.sh, with a real firewall.
set -eu
SHARE=/share
# shellcheck source=tests/vm/steps.sh
. /share/steps.sh
# shellcheck source=tests/vm/main_job.sh
. /share/main_job.sh

# The hostctl of 0.4.0 gives the leader only this long to hash the archive.
upgrade() { hostctl --timeout 10m upgrade apply /share/next/hostd-*.tar; }

trap finish EXIT
cd /root
echo "Linux $(uname -r)"
systemctl start nftables
install_hostd --yes
main_job
nft list ruleset | grep -q 'table inet hostd_' || fail "the firewall has no rules of hostd"
hostctl doctor
