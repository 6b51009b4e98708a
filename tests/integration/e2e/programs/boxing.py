"""A user's file whose function works with sandboxes."""

import hostd
from hostd.errors import PermissionDeniedError
from hostd.sdk.client import Client

app = hostd.App("boxing")


@app.function()
def run_in_sandbox() -> str:
    image = hostd.Image.debian_slim().run_commands("echo built > /srv/note")
    owner = hostd.App.lookup("boxes", create_if_missing=True)
    secrets = [hostd.Secret.from_dict({"WORD": "sealed"})]
    with hostd.Sandbox.create(app=owner, image=image, secrets=secrets, isolation="runc") as box:
        return box.filesystem.read_text("/srv/note") + box.exec("printenv", "WORD").stdout.read()


@app.function()
def refusal(method: str, path: str, body: object = None) -> str:
    try:
        Client.shared().request(method, f"/api/v1/{path}", body)
    except PermissionDeniedError as error:
        return error.text
    return ""
