# The main job on a lab's kernel: an upgrade under a running job, the tutorial, a workspace,
# and work that shares a volume.
# tests/support/main_job.py writes the files that it needs into $SHARE. The caller has read
# steps.sh, has started the last release, and has defined the function "upgrade".
# shellcheck shell=sh disable=SC2016,SC2154 # Jobs expand their own scripts.

LIMIT_S=600

# Polling with hostctl would take half of a slow guest's processor from the starting daemon.
runs_version() {
    curl -fsS -m 60 --unix-socket "${HOSTD_SOCKET:-/run/hostd/hostd.sock}" http://hostd/api/v1/status | grep -q "\"version\": *\"$1\""
}

# After the upgrade, the job reads parts of its image and its volume that no cache has.
# It waits in one process. While the daemon takes over a minute to start, as it does under emulation,
# the hostd-fs of a release may take a container for gone if its newest process has just ended.
TRAINER='set -e
echo before | tee checkpoint /tmp/unsaved /versioned/log /live/log >/dev/null
exec 3>>checkpoint
python3 -S -c "
import os, time
print(\"waiting in attempt $HOSTD_ATTEMPT\", flush=True)
while not os.path.exists(\"/live/go\"): time.sleep(3)"
echo after >&3
echo after | tee -a /versioned/log /live/log >/dev/null
python3 -c "import sqlite3, decimal"
echo attempt $HOSTD_ATTEMPT $(cat /tmp/unsaved /versioned/input) >report'

upgrade_under_a_job() {
    within $LIMIT_S runs_version "$(cat "$SHARE/old-version")"
    echo pixels >input
    hostctl volume create versioned
    hostctl volume put versioned input
    hostctl volume create live --live
    job=$(hostctl submit --no-files --volume versioned:/versioned --volume live:/live -- sh -c "$TRAINER")
    within $LIMIT_S says '^waiting'
    # A starved guest may need a second attempt to start the job. The upgrade must not add one.
    attempt=$(hostctl logs "$job" | sed -n 's/^waiting in attempt //p')
    ok the release runs a job
    upgrade
    within $LIMIT_S runs_version "$(cat "$SHARE/new-version")"
    ok upgraded
    touch go
    hostctl volume put live go
    hostctl attach "$job"
    hostctl job get "$job" --to kept
    expect "attempt $attempt before pixels before after" cat kept/report kept/checkpoint
    expect "before after" hostctl volume get versioned log -
    expect "before after" hostctl volume get live log -
    ok the job kept its attempt and files
}

follow_the_tutorial() {
    sh -e "$SHARE/tutorial.sh"
    for model in circle/results/*/model.json; do echo "model: $(cat "$model")"; done
    ok tutorial
}

in_workspace() { hostctl exec "$workspace" -- sh -ec "$1" </dev/null; }

follow_volumes_in_a_workspace() {
    # The default image of workspaces needs a network.
    image=$(hostctl job show "$job" -o json | sed -n 's/.*"image\(_id\)\?": "\(im-[^"]*\)".*/\2/p' | head -n 1)
    hostctl workspace create dev --image "$image" --cpu 0.1 --memory 256M \
        --volume versioned:/versioned --volume live:/live --volume data:/data:ro
    workspace=$(hostctl workspace start dev -o json | sed -n 's/.*"container_id": "\([^"]*\)".*/\1/p')
    expect "0 1 2 pixels before after" in_workspace 'ls /data/results; cat /versioned/input /versioned/log; echo mine >/versioned/notes'
    hostctl submit --no-files --wait --cpu 0.1 --volume versioned:/versioned --volume live:/live -- sh -ec \
        'cd /versioned; echo later | tee -a log /live/log; mkdir new; mv input new/moved'
    expect "before after later" in_workspace 'cat /live/log'
    within $LIMIT_S in_workspace 'cd /versioned; test ! -e input; test -e new/moved; grep later log'
    expect "log new notes before after later pixels mine" in_workspace 'cd /versioned; ls; cat log new/moved notes'
    ok the workspace follows its volumes
    hostctl workspace stop dev
    expect mine hostctl volume get versioned notes -
    ok the workspace saved its file
}

share_files_between_warm_calls_and_under_a_lock() {
    cat >rounds.py <<'EOF'
import pathlib, hostd
app = hostd.App("rounds")
model, mounts = pathlib.Path("/v/model"), {"/v": hostd.Volume.from_name("versioned")}
@app.function(volumes=mounts, cpu=0.1)
def train(number): model.write_text(number)
@app.function(volumes=mounts, cpu=0.1)
def evaluate(): return model.read_text()
@app.local_entrypoint()
def main():
    print(*(train.remote(number) or evaluate.remote() for number in "1234"), file=open("evaluated", "w"))
EOF
    mkdir rounds
    mv rounds.py rounds
    (cd rounds && hostctl run rounds.py </dev/null)
    expect "1 2 3 4" cat rounds/evaluated
    ok warm calls see each others files
    hostctl submit --no-files --wait --cpu 0.1 --array 1-2 --volume versioned:/v -- sh -ec \
        'for _ in 1 2 3; do flock /v/lock sh -c "echo row >>/v/table"; done'
    expect "row row row row row row" hostctl volume get versioned table -
    ok a lock carries its table
}

main_job() {
    upgrade_under_a_job
    follow_the_tutorial
    follow_volumes_in_a_workspace
    share_files_between_warm_calls_and_under_a_lock
}
