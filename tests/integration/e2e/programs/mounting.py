"""A user's file whose functions use directories of the host and a bucket."""

import os

import hostd

app = hostd.App("mounting")
LAB = os.environ.get("LAB_DIRECTORY", "/nowhere")
copied = []
lab = hostd.HostDirectory(LAB)
bucket = hostd.CloudBucketMount(
    "lab",
    bucket_endpoint_url=os.environ.get("LAB_BUCKETS"),
    secret=hostd.Secret.from_dict({"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}),
)


@app.function(volumes={"/lab": lab, "/bucket": bucket}, scaledown_window=600)
def copy(name: str) -> str:
    with open(f"/lab/{name}") as source, open(f"/bucket/{name}", "w") as target:
        target.write(source.read())
    with open("/lab/done", "w") as file:
        copied.append(name)
        file.write(" ".join(copied))
    return open(f"/bucket/{name}").read()


@app.function(volumes={"/etc/host": hostd.HostDirectory("/etc", read_only=True)})
def peek() -> list[str]:
    return os.listdir("/etc/host")


@app.function(volumes={"/link": hostd.HostDirectory(f"{LAB}/link", read_only=True)})
def follow() -> list[str]:
    return os.listdir("/link")
