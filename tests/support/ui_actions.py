"""Every action of the web UI, with what a test needs to reach it. ``test_ui_forms.py`` uses them."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess

_numbers = itertools.count()
APP = """
import hostd, os, pathlib, time
app = hostd.App("{name}")  # {comment}

@app.function(cpu=0.05, schedule=hostd.Cron("0 8 * * *"))
def daily(): ...

@app.function(cpu=0.05)
def work(seconds: int = 0):
    pathlib.Path(os.environ["HOSTD_OUTPUT"], "out.txt").write_text("out")
    time.sleep(seconds)
"""


@dataclass
class Place:
    """Where an action's button is, and what its dialog needs."""

    page: str
    row: str = ""
    fields: dict[str, str] = field(default_factory=dict)
    """By their labels."""
    elsewhere: Callable[[], object] | None = None
    """Changes what the person has seen. None: the action relies on nothing, as a creation does."""
    undo: Callable[[], object] = bool
    """Brings the button back after that."""
    replies: dict[str, object] = field(default_factory=dict)
    """A lab of one host cannot offer some actions. Their pages get these replies, by path."""


@dataclass
class Things:
    """Makes fresh things on a host."""

    host: DaemonProcess
    directory: Path

    def __post_init__(self) -> None:
        self.name = f"thing{next(_numbers)}x"
        self.image = self.ask("GET", "/workspaces/desk")["request"]["image_id"]

    def ask(self, method: str, path: str, body: object = None) -> Any:
        return self.host.client().request(method, f"/api/v1{path}", body)

    def later(self, method: str, path: str, body: object = None) -> Callable[[], object]:
        return lambda: self.ask(method, path, body)

    def wait(self, path: str, *states: str) -> Any:
        wait_for(f"{path} is {states}", lambda: self.ask("GET", path)["state"] in states)
        return self.ask("GET", path)

    def job(self, **more: object) -> str:
        wanted = {"name": self.name, "image_id": self.image, "command": ["touch", "a"], "cpu": 0.05}
        return "/jobs/" + str(self.ask("POST", "/jobs", wanted | more)["id"])

    def waiting_job(self) -> str:
        return self.job(begin_at_us=round((time.time() + 86_400) * 1e6))

    def ended_job(self) -> tuple[str, Callable[[], object]]:
        """Return a job's path, and the function that runs it to its end once more."""
        self.wait(job := self.job(), "succeeded")
        return job, lambda: (self.ask("POST", f"{job}/rerun"), self.wait(job, "succeeded"))

    def scheduled_job(self) -> str:
        return self.job(schedule={"cron": "0 0 1 7 *", "timezone": "UTC"})

    def object(self, kind: str) -> str:
        wanted = {"kind": kind, "name": self.name, "create": "new"}
        return str(self.ask("POST", "/objects", wanted)["id"])

    def put(self, text: str) -> None:
        (file := self.directory / "a.txt").write_text(text)
        self.host.hostctl("volume", "put", "--force", self.name, str(file), check=True)

    def volume(self) -> str:
        """Return the page of a volume that has two versions of a file."""
        volume = self.object("volume")
        self.put("first")
        self.put("second")
        return f"/volumes/{volume}"

    def secret(self, value: str = "1") -> None:
        self.ask("PUT", "/secrets", {"name": self.name, "env": {"A": value}, "mode": "replace"})

    def deploy(self, comment: str = "") -> dict[str, Any]:
        (file := self.directory / "program.py").write_text(
            APP.format(name=self.name, comment=comment)
        )
        self.host.hostctl("deploy", "--wait", "0", str(file), check=True)
        app = self.ask("GET", f"/deployments/main/{self.name}")["app"]
        functions = self.ask("GET", f"/apps/{app['id']}")["functions"]
        return {"app": app["id"]} | {each["name"]: each["id"] for each in functions}

    def call(self, seconds: int) -> dict[str, Any]:
        self.deploy()
        wanted = {"args": [seconds], "wait_s": 0}
        path = "/calls/" + self.ask("POST", f"/call/main/{self.name}/work", wanted)["id"]
        self.wait(path, "running" if seconds else "succeeded")
        wait_for("its container", lambda: self.ask("GET", path)["container_id"])
        return dict(self.ask("GET", path))

    def sandbox(self) -> str:
        wanted = {"image_id": self.image, "timeout_s": 300}
        return "/sandboxes/" + str(self.ask("POST", "/sandboxes", wanted)["id"])

    def workspace(self) -> str:
        wanted = {"name": self.name, "image_id": self.image, "cpu": 0.1}
        return "/workspaces/" + str(self.ask("POST", "/workspaces", wanted)["id"])

    def user(self) -> str:
        return "/users/" + str(self.ask("POST", "/users", {"name": self.name})["id"])

    def the_host(self) -> str:
        return "/hosts/" + str(self.ask("GET", "/hosts")["items"][0]["id"])


Finder = Callable[[Things], Place]
ACTIONS: dict[tuple[str, str], Finder] = {}
"""By the source file and the text of the button."""


def action(source: str, *texts: str) -> Callable[[Finder], Finder]:
    def register(find: Finder) -> Finder:
        ACTIONS.update({(source, text): find for text in texts})
        return find

    return register


@action("new_job", "New job")
def _new_job(lab: Things) -> Place:
    return Place("/queue", fields={"Name": lab.name, "Command": "true", "Cores": "0.05"})


@action("new_workspace", "New workspace")
def _new_workspace(lab: Things) -> Place:
    build = {"recipe": {"steps": [{"op": "from", "image": "debian_slim"}]}, "name": "plain"}
    list(lab.host.client().lines("POST", "/api/v1/builds", build))
    return Place("/workspaces", fields={"Name": lab.name, "Image": "plain", "Cores": "0.1"})


@action("job_change", "Change")
def _change_job(lab: Things) -> Place:
    job = lab.waiting_job()
    elsewhere = lab.later("POST", f"{job}/update", {"retries": 3})
    return Place(job, fields={"Time limit": "2", "Variables": "A=1"}, elsewhere=elsewhere)


@action("job_change", "Change and resubmit")
def _resubmit(lab: Things) -> Place:
    job, again = lab.ended_job()
    return Place(job, fields={"Command": "true"}, elsewhere=again)


@action("job_change", "Delete files")
def _purge(lab: Things) -> Place:
    job, again = lab.ended_job()
    return Place(f"{job}?tab=files", elsewhere=again)


@action("jobs", "Rerun")
def _rerun(lab: Things) -> Place:
    job, again = lab.ended_job()
    return Place(job, elsewhere=again)


@action("jobs", "Run now", "End schedule")
def _scheduled_job(lab: Things) -> Place:
    return Place(lab.scheduled_job())


@action("jobs", "Hold")
def _hold(lab: Things) -> Place:
    job = lab.waiting_job()
    hold, release = (lab.later("POST", f"{job}/{verb}") for verb in ("hold", "release"))
    return Place(job, elsewhere=hold, undo=release)


@action("jobs", "Release")
def _release(lab: Things) -> Place:
    place = _hold(lab)
    assert place.elsewhere is not None
    place.elsewhere()
    return Place(place.page, elsewhere=place.undo, undo=place.elsewhere)


@action("jobs", "Priority")
def _priority(lab: Things) -> Place:
    elsewhere = lab.later("POST", f"{lab.waiting_job()}/priority", {"priority": 2})
    return Place(f"/queue?q={lab.name}", fields={"Priority": "7"}, elsewhere=elsewhere)


@action("jobs", "Cancel job")
def _cancel_job(lab: Things) -> Place:
    job = lab.job(is_held=True, command=["sleep", "600"], grace_s=0)
    return Place(
        job, elsewhere=lambda: (lab.ask("POST", f"{job}/release"), lab.wait(job, "running"))
    )


@action("jobs", "Cancel task")
def _cancel_task(lab: Things) -> Place:
    return Place(lab.job(is_held=True, array="0-1") + "_1")


@action("of_job", "Keep")
def _keep(lab: Things) -> Place:
    return Place(lab.ended_job()[0])


@action("of_job", "Stop keeping")
def _stop_keeping(lab: Things) -> Place:
    job, _ = lab.ended_job()
    keep, drop = (lab.later("POST", f"{job}/keep", {"is_kept": e}) for e in (True, False))
    keep()
    return Place(job, elsewhere=drop, undo=keep)


@action("workspaces", "Start")
def _start(lab: Things) -> Place:
    return Place(lab.workspace())


@action("workspaces", "Stop")
def _stop_workspace(lab: Things) -> Place:
    path = lab.workspace()
    start, stop = (lab.later("POST", f"{path}/{verb}") for verb in ("start", "stop"))
    start()
    return Place(path, elsewhere=stop, undo=start)


@action("workspaces", "Delete")
def _delete_workspace(lab: Things) -> Place:
    path = lab.workspace()
    return Place(path, elsewhere=lab.later("POST", f"{path}/start"))


@action("workspaces", "Restore")
def _restore_workspace(lab: Things) -> Place:
    lab.ask("DELETE", lab.workspace())
    return Place("/workspaces", row=lab.name)


@action("volumes", "New volume")
def _new_volume(lab: Things) -> Place:
    return Place("/volumes", fields={"Name": lab.name})


@action("volumes", "Bring back")
def _bring_back(lab: Things) -> Place:
    volume = lab.object("volume")
    (delete := lab.later("DELETE", f"/objects/{volume}"))()
    undelete = lab.later("POST", f"/deleted-volumes/{volume}/undelete", {})
    return Place("/volumes", lab.name, {"Name": f"{lab.name}2"}, undelete, delete)


@action("volume_kind", "Change kind")
def _change_kind(lab: Things) -> Place:
    path = f"/volumes/{lab.object('volume')}"
    live = lab.later("PUT", f"{path}/kind", {"live": {"is_one_host": True}})
    return Place(path, elsewhere=live)


@action("volume", "Delete")
def _delete_volume(lab: Things) -> Place:
    volume = lab.object("volume")
    rename = lab.later("POST", f"/objects/{volume}/rename", {"name": f"{lab.name}2"})
    return Place(f"/volumes/{volume}", elsewhere=rename)


@action("volume_files", "New folder")
def _new_folder(lab: Things) -> Place:
    return Place(f"/volumes/{lab.object('volume')}", fields={"Name": "results"})


@action("volume_files", "Get back")
def _get_back(lab: Things) -> Place:
    return Place(f"{lab.volume()}?version=1")


@action("volume_files", "Remove")
def _remove_file(lab: Things) -> Place:
    return Place(lab.volume(), elsewhere=lambda: lab.put("third"))


@action("volume", "Restore")
def _restore_version(lab: Things) -> Place:
    return Place(f"{lab.volume()}?tab=versions", elsewhere=lambda: lab.put("third"))


@action("conflicts", "Discard")
def _discard(lab: Things) -> Place:
    path, author = f"/volumes/{lab.object('volume')}", {"owner": "", "title": "", "work_id": ""}
    lost = {"id": 1, "path": "a", "kind": "collided", "at_us": 1, "written_by": author}
    replies: dict[str, object] = {f"{path}/conflicts": {"items": [lost | {"lost_to": author}]}}
    return Place(f"{path}?tab=conflicts", replies=replies)


@action("secrets", "New secret")
def _new_secret(lab: Things) -> Place:
    return Place("/secrets", fields={"Name": lab.name, "Variables": "KEY=hidden"})


@action("secrets", "Replace")
def _replace_secret(lab: Things) -> Place:
    lab.secret()
    return Place("/secrets", lab.name, {"Variables": "KEY=hidden"}, lambda: lab.secret("2"))


@action("secrets", "Delete")
def _delete_secret(lab: Things) -> Place:
    lab.secret()
    return Place("/secrets", lab.name, elsewhere=lambda: lab.secret("2"))


@action("objects", "Delete")
def _delete_dict(lab: Things) -> Place:
    delete = lab.later("DELETE", f"/objects/{lab.object('dict')}")
    return Place("/objects", lab.name, elsewhere=delete, undo=lambda: lab.object("dict"))


@action("app", "Stop")
def _stop_app(lab: Things) -> Place:
    return Place(f"/apps/{lab.deploy()['app']}", elsewhere=lambda: lab.deploy("second"))


@action("app", "Go back")
def _go_back(lab: Things) -> Place:
    lab.deploy()
    page = f"/apps/{lab.deploy('second')['app']}?tab=versions"
    return Place(page, elsewhere=lambda: lab.deploy("third"))


@action("function", "Scale")
def _scale(lab: Things) -> Place:
    ids = lab.deploy()
    elsewhere = lab.later("PATCH", f"/functions/{ids['work']}/autoscaler", {"max_containers": 9})
    return Place(f"/apps/{ids['app']}/work", fields={"At most": "3"}, elsewhere=elsewhere)


@action("tryit", "Call")
def _try_it(lab: Things) -> Place:
    return Place(f"/apps/{lab.deploy()['app']}/work?tab=try")


@action("schedules", "Run now", "Pause", "Cancel runs")
def _schedule(lab: Things) -> Place:
    return Place(_schedule_page(lab))


@action("schedules", "Resume")
def _resume(lab: Things) -> Place:
    place = _schedule_page(lab)
    lab.ask("POST", f"{place}/pause")
    return Place(place)


def _schedule_page(lab: Things) -> str:
    return f"/schedules/{lab.deploy()['daily']}"


@action("schedule", "Run this day")
def _run_day(lab: Things) -> Place:
    return Place(f"{_schedule_page(lab)}?month=2026-05&day=2026-05-02")


@action("schedule", "Run again")
def _run_again(lab: Things) -> Place:
    page, day = _schedule_page(lab), ("--from=2026-05-02", "--to=2026-05-02")
    lab.host.hostctl("schedule", "run", f"{lab.name}.daily", *day, check=True)
    return Place(f"{page}?month=2026-05&day=2026-05-02")


@action("call", "Cancel call")
def _cancel_call(lab: Things) -> Place:
    return Place(f"/calls/{lab.call(300)['id']}")


@action("call", "Public link")
def _public_link(lab: Things) -> Place:
    return Place(f"/calls/{lab.call(0)['id']}?tab=artifacts")


@action("container", "Stop")
def _stop_container(lab: Things) -> Place:
    return Place(f"/containers/{lab.call(20)['container_id']}")


@action("sandboxes", "New sandbox")
def _new_sandbox(lab: Things) -> Place:
    return Place("/sandboxes", fields={"Name": lab.name, "Minutes": "2"})


@action("sandbox", "Snapshot", "End")
def _sandbox(lab: Things) -> Place:
    return Place(lab.sandbox())


@action("image", "Delete")
def _delete_image(lab: Things) -> Place:
    steps = [{"op": "from", "image": lab.image}, {"op": "run", "command": f"date +%N >/{lab.name}"}]
    *_, built = lab.host.client().lines("POST", "/api/v1/builds", {"recipe": {"steps": steps}})
    return Place(f"/images/{built['image_id']}")


@action("endpoints", "New token")
def _new_proxy_token(lab: Things) -> Place:
    return Place("/endpoints?tab=tokens", fields={"What it is for": lab.name})


@action("endpoints", "Revoke")
def _revoke_proxy_token(lab: Things) -> Place:
    make = lab.later("POST", "/proxy-tokens", {"name": lab.name, "environments": ["main"]})
    token: Any = make()
    revoke = lab.later("DELETE", f"/proxy-tokens/{token['id']}")
    return Place("/endpoints?tab=tokens", lab.name, elsewhere=revoke, undo=make)


@action("index", "New key")
def _new_key(_: Things) -> Place:
    model = {"id": "m", "environment": "main", "state": "asleep", "url": "http://127.0.0.1:1/v1"}
    return Place("/models", replies={"/models": {"items": [model]}})


@action("admin", "Add a user")
def _add_user(lab: Things) -> Place:
    return Place("/admin", fields={"Name": lab.name, "Role": "viewer"})


@action("admin", "Sign-in link", "Disable", "Remove")
def _user(lab: Things) -> Place:
    return Place("/admin", lab.name, elsewhere=lab.later("PATCH", lab.user(), {"role": "viewer"}))


@action("admin", "Change role")
def _change_role(lab: Things) -> Place:
    demote = lab.later("PATCH", lab.user(), {"role": "viewer"})
    return Place("/admin", lab.name, {"Role": "operator"}, demote)


@action("admin", "Enable")
def _enable(lab: Things) -> Place:
    lab.ask("PATCH", lab.user(), {"is_disabled": True})
    return Place("/admin", lab.name)


@action("admin", "Approve", "Reject")
def _request(lab: Things) -> Place:
    asked = {"id": "rq-1", "name": "N", "email": "n@example.org", "asked_at_us": 1}
    replies: dict[str, object] = {"/access-requests": {"items": [asked]}}
    return Place("/admin", "example.org", {"User name": lab.name}, replies=replies)


@action("admin", "New token")
def _new_token(lab: Things) -> Place:
    lab.user()
    return Place("/admin?tab=tokens", fields={"User": lab.name, "What it is for": "desk"})


@action("admin", "Revoke")
def _revoke(lab: Things) -> Place:
    lab.user()
    lab.ask("POST", "/tokens", {"user": lab.name})
    return Place("/admin?tab=tokens", lab.name)


@action("admin", "Let it lead")
def _let_lead(_: Things) -> Place:
    voter = {"id": "m2", "role": "voter", "behind": 0, "silent_s": 0}
    return Place("/admin?tab=members", replies={"/cluster/members": {"items": [voter]}})


@action("invitations", "Invite people")
def _invite(lab: Things) -> Place:
    return Place("/admin?tab=invitations", fields={"User names": lab.name})


@action("invitations", "Invite again")
def _invite_again(lab: Things) -> Place:
    lab.ask("POST", "/invitations", {"people": [{"name": lab.name}]})
    return Place("/admin?tab=invitations", lab.name)


@action("shares", "Set a share")
def _set_share(lab: Things) -> Place:
    return Place("/admin?tab=shares", fields={"or @group": f"@{lab.name}", "Weight": "2"})


@action("shares", "Change", "Remove")
def _share(lab: Things) -> Place:
    lab.ask("PATCH", path := f"/shares/groups/{lab.name}", {"weight": 2})
    elsewhere = lab.later("PATCH", path, {"gpus_max": 1})
    return Place("/admin?tab=shares", lab.name, {"Weight": "5"}, elsewhere)


@action("settings", "Change", "Reset")
def _setting(lab: Things) -> Place:
    lab.ask("PUT", path := "/cluster/settings/mail.user", {"value": "first"})
    elsewhere = lab.later("PUT", path, {"value": "second"})
    return Place("/admin?tab=settings", "mail.user", {"Value": lab.name}, elsewhere)


@action("storage", "Back up now")
def _back_up(_: Things) -> Place:
    status = {"plan": {"destination": "/b", "keep": 1}, "items": []}
    return Place("/admin?tab=storage", replies={"/backups": status})


@action("hosts", "Drain", "Cordon")
def _rest(lab: Things) -> Place:
    path = lab.the_host()
    cordon, back = (lab.later("PATCH", path, {"state": e}) for e in ("cordoned", "active"))
    return Place(path, elsewhere=cordon, undo=back)


@action("hosts", "Take back")
def _take_back(lab: Things) -> Place:
    lab.ask("PATCH", path := lab.the_host(), {"state": "cordoned"})
    return Place(path)


@action("hosts", "Set a label")
def _label(lab: Things) -> Place:
    elsewhere = lab.later("PATCH", path := lab.the_host(), {"labels": {"rack": lab.name}})
    return Place(path, fields={"Key": "rack", "Value": "b"}, elsewhere=elsewhere)


@action("hosts", "Declare lost", "Remove")
def _lost_host(lab: Things) -> Place:
    path = lab.the_host()
    return Place(path, replies={path: lab.ask("GET", path) | {"is_connected": False}})


@action("hosts", "Add a host")
def _add_host(_: Things) -> Place:
    return Place("/hosts", replies={"/host-tokens": {"items": []}})


@action("host", "Collect garbage")
def _collect(lab: Things) -> Place:
    return Place(f"{lab.the_host()}?tab=store")


def _pool(state: str) -> Place:
    pool = {"name": "burst", "provider": "gcp", "region": "r", "types": [], "max": 1}
    use = {"spent": 0, "reserved": 0, "budget": None}
    info = {"pool": pool, "state": state, "instances": 0, "price": 0, "day": use, "month": use}
    info |= {"rests": [], "launches": [], "boot_s": 1}
    return Place("/cloud", replies={"/cloud/pools": {"items": [info]}})


action("cloud", "Pause")(lambda _: _pool("active"))
action("cloud", "Resume")(lambda _: _pool("paused"))
