# These steps of scenario.sh need cgroup v2. They try two users on NFS, the limits of containers, and late mounts.
# shellcheck shell=sh disable=SC2016,SC2034 # Jobs expand their own scripts, and steps.sh reads $job.

HOG='python3 -c "data = bytearray(600 * 2**20)"'

set_up_site() {
    [ "$(stat -fc %T /sys/fs/cgroup)" = cgroup2fs ] || fail "this guest has no cgroup v2"
    groupadd staff2
    useradd -M -G staff2 ada
    useradd -M bob
    mkdir -p /export/ada /export/bob /export/shared /nfs /data
    echo private >/export/bob/notes
    for user in ada bob; do chown -R "$user:" "/export/$user" && chmod 700 "/export/$user"; done
    chgrp staff2 /export/shared && chmod 2770 /export/shared
    echo '/export 127.0.0.1(rw,root_squash,no_subtree_check)' >/etc/exports
    systemctl restart nfs-server
    echo '127.0.0.1:/export /nfs nfs nofail,_netdev,x-systemd.after=nfs-server.service 0 0' >>/etc/fstab
    systemctl daemon-reload
    mount /nfs
    truncate -s 5G /var/data.img && mkfs.ext4 -q /var/data.img && mount -o loop /var/data.img /data
    mkdir /etc/hostd
    printf '[runtime]\nhost_directories = "/nfs"\npids_max = 150\n' >/etc/hostd/hostd.toml
}

add_users() {
    for user in ada bob; do
        hostctl user add "$user"
        hostctl --json token create --user "$user" | sed -n 's/.*"token": "\([^"]*\)".*/\1/p' >"/root/$user.token"
    done
}

# as USER COMMAND...: runs a command with a user's token.
as() {
    token=$(cat "/root/$1.token")
    shift
    HOSTD_URL=http://127.0.0.1:7900 HOSTD_TOKEN=$token "$@"
}

# Prints only what the job has printed. A slow guest also causes notices of hostd, on standard error.
on_nfs() { as "$1" hostctl -q submit --no-files --wait --host-dir /nfs -- sh -c "exec 2>&1; $2"; }

use_nfs() {
    said=$(on_nfs ada 'id -un; echo mine >/nfs/ada/result; touch /nfs/shared/ada; cat /nfs/bob/notes; true')
    case $said in
    *ada*"Permission denied"*) ;;
    *) fail "ada's job said: $said" ;;
    esac
    owners=$(stat -c %U:%G /export/ada/result /export/shared/ada | xargs)
    [ "$owners" = "ada:ada ada:staff2" ] || fail "her files belong to $owners"
    said=$(on_nfs bob 'cat /nfs/bob/notes; touch /nfs/shared/bob 2>/dev/null; true')
    [ "$said" = private ] || fail "bob's job said: $said"
    [ ! -e /export/shared/bob ] || fail "bob wrote into a directory of another group"
    said=$(as ada hostctl -q shell --host-dir /nfs/ada:/mine -c 'cat /mine/result' </dev/null)
    [ "$said" = mine ] || fail "a shell with a home that root cannot enter said: $said"
    as ada /opt/hostd/current/bin/python3 limits.py nfs
    ok nfs
}

meet_limits() {
    said=$(hostctl -q shell --memory 200M -c "$HOG; echo survived \$?" </dev/null 2>&1)
    echo "$said" | grep -q 'survived 137' || fail "the shell said: $said"
    said=$(hostctl submit --no-files --wait --memory 200M -- sh -c "$HOG" 2>&1) && fail "no limit"
    echo "$said" | grep -Eq 'ran out of memory at a peak of (19.|20.) MiB' || fail "the job said: $said"
    /opt/hostd/current/bin/python3 limits.py memory
    ok memory limits
    said=$(hostctl submit --no-files --wait -- sh -c 'for _ in $(seq 200); do sleep 600 & done' 2>&1) || true
    echo "$said" | grep -q 'limit of 150 processes' || fail "the job said: $said"
    ok process limit
    /opt/hostd/current/bin/python3 limits.py freezing
    ok freezing
    box=$(hostctl sandbox create -o id)
    group=$(find /sys/fs/cgroup -type d -path "*/hostd-*/$box*" | tail -n 1)
    said=$(sh -c "echo \$\$ >$group/cgroup.procs; head -c 1 /dev/zero | wc -c; head -c 1 /dev/vda" 2>&1) || true
    case $said in
    1*"Operation not permitted") ;;
    *) fail "a process in the sandbox's control group said: $said" ;;
    esac
    hostctl sandbox stop "$box"
    ok device rules
    /opt/hostd/current/bin/python3 limits.py forks
    ok forked containers
}

# Nothing mounts the data disk or starts the file server at the next boot, until this script does.
delay_mounts() {
    systemctl disable nfs-server
    as ada hostctl submit -o id --no-files --host-dir /nfs -- sh -c \
        '[ "$HOSTD_ATTEMPT" != 1 ] || { echo waiting; sleep 3600; }; echo again >/nfs/ada/after' >/root/job
    job=$(cat /root/job)
    within 300 says waiting
    systemctl stop hostd
    umount /nfs
}

waits_for() { journalctl -b -u hostd | grep -q "waiting for $1 to be mounted"; }

after_the_reboot() {
    within 600 waits_for /data
    mount -o loop /var/data.img /data
    within 600 waits_for /nfs
    systemctl start nfs-server
    systemctl start nfs.mount
    within 600 hostctl status
    hostctl volume list | grep -q kept || fail "hostd began an empty lab"
    hostctl attach "$(cat /root/job)"
    [ "$(cat /export/ada/after)" = again ] || fail "the job did not write to the file server"
    mkdir /bare && mount --bind / /bare && mount --make-private /bare
    stray=$(find /bare/nfs /bare/data -mindepth 1)
    [ -z "$stray" ] || fail "written below the mount points: $stray"
    ok late mounts
}
