# These steps of scenario.sh run each kind of work, restart the service and the firewall, and remove hostd.
# shellcheck shell=sh

has_rules() { nft list ruleset | grep -q 'table inet hostd_'; }
pid_of_job() { pgrep -f '^python3 /*.*knock\.py'; }

is_bypassed() { hostctl submit --no-files --wait -- grep -q /images/whiteouts: /proc/mounts; }

run_hello() {
    hostctl run examples/hello.py >/tmp/hello
    grep -qF 'many: [0, 1, 4, 9, 16]' /tmp/hello || fail "hello.py said: $(cat /tmp/hello)"
}

run_each_kind() {
    run_hello
    ok function
    said=$(hostctl submit --no-files --wait --cpu 2 -- sh -c 'printenv OMP_NUM_THREADS; cat /sys/fs/cgroup/cpu.weight')
    [ "$said" = "$(printf '2\n200')" ] || fail "a job of 2 cores has these threads and this weight: $said"
    ok job
    within 300 is_bypassed
    said=$(hostctl submit --no-files --wait -- sh -c 'grep -c "/images/whiteouts:" /proc/mounts; ls -d /??
        mkdir /00 && ls /00 && mv /etc/apt /01 && ls -d /01/* | grep -Ec "[0-9a-f]{62}"; python3 -c "import ssl; print(2)"' 2>/dev/null)
    [ "$said" = "$(printf '1\n0\n2')" ] || fail "the kernel does not read the store, or shows it: $said"
    ok image without FUSE
    box=$(hostctl sandbox create -o id)
    [ "$(hostctl sandbox exec "$box" -- echo inside)" = inside ] || fail "the sandbox ran no command"
    hostctl sandbox stop "$box"
    ok sandbox
}

# The job knocks at the web server's port on the host all the time, and ends when it gets SIGUSR1.
restart_under_a_job() {
    job=$(cd job && hostctl submit -o id -- python3 knock.py)
    within 300 says knocking
    pid=$(pid_of_job)
    systemctl restart hostd
    [ "$(pid_of_job)" = "$pid" ] || fail "the job did not outlive the daemon"
    ok service restarted
    systemctl restart nftables
    within 30 has_rules
    hostctl events | grep -i firewall || fail "no event tells of the lost rules"
    ok firewall restarted
    daemon=$(systemctl show -P MainPID hostd)
    kill -STOP "$daemon"
    systemctl restart nftables
    sleep 10
    if has_rules; then fail "the rules were not flushed"; fi
    kill -CONT "$daemon"
    within 30 has_rules
    kill -USR1 "$pid"
    hostctl attach "$job" || fail "the job reached the host, or was lost"
    ok host stayed closed
}

remove() {
    echo | script -qec /opt/hostd/uninstall.sh /dev/null && fail "Enter removed hostd"
    hostctl volume get kept hello.py - | cmp - examples/hello.py
    ok enter keeps the data
    /opt/hostd/uninstall.sh --yes
    for path in /opt/hostd /data/hostd /var/lib/hostd /run/hostd /etc/hostd /usr/local/bin/hostctl; do
        [ ! -e "$path" ] || fail "$path is left"
    done
    left=$(set +e; grep hostd /proc/mounts; pgrep -af '/opt/host[d]'; ip -o link | grep ' hd-'; find /sys/fs/cgroup -name 'hostd-*'; ip xfrm policy)
    [ -z "$left" ] || fail "left: $left"
    if has_rules; then fail "the rules are left"; fi
    ok removed
}
