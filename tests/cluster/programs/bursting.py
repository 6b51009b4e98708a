"""A function and a sandbox that choose a pool."""

import hostd

app = hostd.App("bursting")


@app.function(cloud="gcp", region="us")
def far():
    return "answered"


@app.local_entrypoint()
def main():
    assert far.remote() == "answered"
    with hostd.Sandbox.create(cloud="only", isolation="runc") as sandbox:
        assert sandbox.exec("true").wait() == 0
        print("both run", flush=True)
        input()
