# These steps of arm.sh run containers under Yama and AppArmor, which are set up as on Ubuntu.
# shellcheck shell=sh disable=SC2016,SC2034 # Jobs expand their own scripts, and steps.sh reads $job.

# The host's profile for this program lets it start, and denies it the file.
READ='/usr/bin/head -c 4 /etc/passwd'
PROFILE_OF_HEAD='profile head /usr/bin/head { file, deny /etc/passwd r, }'

restrict_the_host() {
    echo 1 >/proc/sys/kernel/yama/ptrace_scope
    echo "$PROFILE_OF_HEAD" | apparmor_parser --replace --quiet
    if $READ 2>/dev/null; then fail "the profile does not apply on the host"; fi
    mkdir -p /root/waiter
    cat >/root/waiter/waiter.py <<'PYTHON'
import os, time, hostd  # A warm job needs an installed package.
def wait_for_rank():
    print("waiting as", os.getpid(), flush=True)
    time.sleep(3600)
wait_for_rank()
PYTHON
}

# start_waiter OPTION...: sets job to a Python program that runs until it is cancelled.
start_waiter() {
    job=$(cd /root/waiter && hostctl submit -o id --cpu 0.1 "$@" python waiter.py)
    within 600 says '^waiting'
}

has_profile() { grep -q '^hostd-container ' /sys/kernel/security/apparmor/profiles; }
unload_profile() { printf hostd-container >/sys/kernel/security/apparmor/.remove; }

check_the_waiter() {
    hostctl explain --stacks "$job" | tee /tmp/stacks
    grep -qF 'wait_for_rank (waiter.py:4)' /tmp/stacks || fail "the stack is missing"
    pid=$(hostctl logs "$job" | sed -n 's/^waiting as //p')
    # Yama refuses a command what it has allowed py-spy.
    expect "root refused hostd-container (enforce)" hostctl exec "$job" -- sh -c \
        "$READ; true </proc/$pid/mem || echo ' refused'; cat /proc/$pid/attr/current" </dev/null
    hostctl job cancel "$job"
}

# use_runtime NAME: restarts hostd with this OCI runtime.
use_runtime() {
    printf '[runtime]\noci = "%s"\n' "$1" >/etc/hostd/hostd.toml
    systemctl restart hostd
    within 600 hostctl status
}

# check_a_job RUNTIME: the argument only names the step.
check_a_job() {
    expect root hostctl submit --no-files --wait -- sh -c "$READ"
    start_waiter
    check_the_waiter
    ok stacks and profiles with "$1"
}

check_a_forked_job() {
    start_waiter --warm
    hostctl exec "$job" -- readlink /proc/1/exe </dev/null | grep python || fail "$(hostctl logs "$job")"
    check_the_waiter
    ok stacks and profiles of a forked job
}

lose_the_profile() {
    start_waiter
    unload_profile
    expect root hostctl exec "$job" -- sh -c "$READ" </dev/null
    hostctl job cancel "$job"
    unload_profile
    expect root hostctl submit --no-files --wait -- sh -c "$READ"
    ok the profile comes back
}

lose_the_parser() {
    mv /usr/sbin/apparmor_parser /root
    unload_profile
    expect unconfined hostctl submit --no-files --wait -- grep -o unconfined /proc/self/attr/current
    journalctl -u hostd -o cat | grep 'AppArmor profiles apply' || fail "the daemon has not warned"
    mv /root/apparmor_parser /usr/sbin
    ok jobs run without the parser
}

remove_with_the_profile() {
    systemctl restart hostd
    within 600 has_profile
    /opt/hostd/uninstall.sh --yes
    if has_profile; then fail "the profile is left"; fi
    ok removed
}
