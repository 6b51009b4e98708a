#!/bin/sh
# The Arm guest installs hostd from a clone, and runs each kind of work under Yama and AppArmor.
# shellcheck disable=SC2016 # Jobs expand their own scripts.
set -eu
# shellcheck source=tests/vm/steps.sh
. /share/steps.sh
# shellcheck source=tests/vm/host.sh
. /share/host.sh
# shellcheck source=tests/vm/security_modules.sh
. /share/security_modules.sh

install_from_the_clone() {
    cp -R /share/clone /root/clone
    tar -xf /share/python.tar -C /opt
    # Emulated, the optimisation of pyfuse3 would take longer than all other steps.
    PIP_NO_INDEX=1 PIP_FIND_LINKS=/share/packages CFLAGS=-O0 sh /root/clone/install.sh --python /opt/python/bin/python3
    install -D /share/base-image.tar.zst /opt/hostd/current/share/hostd/base-image.tar.zst
    ok installed
}

run_on_arm() {
    cd /root/clone
    expect "aarch64 16384" hostctl submit --no-files --wait -- sh -c 'uname -m; getconf PAGESIZE'
    ok job
    run_hello
    ok function
    start_waiter
    expect "$job root" hostctl ssh "$job" -- "printenv HOSTD_JOB_ID; $READ" </dev/null
    hostctl job cancel "$job"
    ok ssh
    box=$(hostctl sandbox create -o id)
    expect root hostctl sandbox exec "$box" -- sh -c "$READ" </dev/null
    hostctl sandbox stop "$box"
    ok sandbox
    /opt/hostd/current/bin/python3 /share/limits.py forks
    ok forked containers
    (cd /root/waiter && expect root hostctl submit --wait --setup "$READ >/built" -- cat /built)
    ok build
    grep -q ' /run/hostd/images/im-[^ ]* erofs ' /proc/mounts || fail "the kernel serves no image"
    ok images in EROFS
}

# The file ends within a page of 16K, and within a block of 4K.
use_a_volume() {
    head -c 5000001 /dev/urandom >/tmp/data
    hostctl volume create data
    hostctl volume put data /tmp/data
    hostctl submit --no-files --wait --volume data:/data -- python -c 'import mmap
with open("/data/data") as old, open("/data/copy", "wb") as new:
    new.write(mmap.mmap(old.fileno(), 0, prot=mmap.PROT_READ))'
    hostctl volume get data copy - | cmp - /tmp/data
    ok volume
}

trap finish EXIT
echo "Linux $(uname -r) on $(uname -m)"
install_from_the_clone
restrict_the_host
run_on_arm
use_a_volume
hostctl doctor
ok doctor
check_a_job crun
check_a_forked_job
lose_the_profile
use_runtime runc
check_a_job runc
lose_the_parser
remove_with_the_profile
