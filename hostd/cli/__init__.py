"""hostctl: parse the command line, call the API, print.

This module holds a static table only, so that ``hostctl --help`` imports no command; a test
compares the table with the commands. A command's module has its click command as ``command``.
The client side runs on Python 3.9 and later and imports neither asyncio nor aiohttp.
"""

from __future__ import annotations

import gc
import sys

COMMANDS: dict[str, tuple[str, str, str]] = {
    # name: (module below hostd.cli, one line of help, section of the overview)
    "run": ("run", "Run a function or entrypoint now and stream its output.", "Run"),
    "serve": ("serve", "Run the apps of a file, and every change as it is saved.", "Run"),
    "deploy": ("deploy", "Publish an app: it stays, with versions.", "Run"),
    "submit": ("submit", "Queue a command as a batch job.", "Run"),
    "job": ("job", "Look at the queue of batch jobs; cancel them, fetch their files.", "Run"),
    "call": ("call", "Call a deployed function with JSON arguments.", "Run"),
    "attach": ("attach", "Follow a job or a spawned call to its end.", "Run"),
    "build": ("build", "Build an image from a Python file or a Dockerfile.", "Run"),
    "shell": ("shell", "Open a shell in an image or in a function's environment.", "Run"),
    "workspace": (
        "workspace",
        "Keep a container of your own to edit and debug in.",
        "Run",
    ),
    "jupyter": ("jupyter", "Open JupyterLab in a sandbox.", "Run"),
    "exec": ("execute", "Run a command in a running container.", "Run"),
    "ssh": ("ssh", "Enter a workspace or a running job by SSH.", "Run"),
    "forward": ("forward", "Reach a port of a workspace, job or container from here.", "Run"),
    "stop": ("stop", "Stop apps and containers, cancel jobs and calls.", "Run"),
    "status": ("status", "Show whether the host is healthy, in one screen.", "Look"),
    "top": ("top", "Show how busy hosts and functions are, live.", "Look"),
    "ps": ("ps", "List the containers that run now.", "Look"),
    "logs": ("logs", "Show or follow logs of a job, app, call, container or build.", "Look"),
    "explain": ("explain", "Say why something is waiting, slow or failed.", "Look"),
    "gpu": ("gpu", "Show GPUs and who uses them.", "Look"),
    "usage": ("usage", "Show GPU-hours and core-hours, held and used.", "Look"),
    "events": ("events", "Show who changed what.", "Look"),
    "open": ("open", "Open the web UI, signed in, at an object.", "Look"),
    "app": ("app", "Look at apps and their versions, go back, stop them.", "Things"),
    "function": (
        "function",
        "Look at functions, and change how many containers they have.",
        "Things",
    ),
    "schedule": ("schedule", "Look at schedules, pause them, run them now.", "Things"),
    "environment": ("environment", "Separate apps, data and secrets: dev, prod.", "Things"),
    "calls": ("calls", "Look at function calls and cancel them.", "Things"),
    "container": ("container", "Look into containers: processes and files.", "Things"),
    "sandbox": ("sandbox", "Start containers of your own, work in them and end them.", "Things"),
    "endpoint": ("endpoint", "Look at web endpoints and their addresses.", "Things"),
    "image": ("image", "Look at images, bring them in and send them out.", "Things"),
    "dict": ("dict", "Look at dicts and what they hold.", "Things"),
    "queue": ("queue", "Look at queues and what waits in them.", "Things"),
    "volume": ("volume", "Keep files for containers; look at them from here.", "Things"),
    "fetch": ("fetch", "Put a model or data set of Hugging Face into the model cache.", "Things"),
    "secret": ("secret", "Keep environment variables for containers.", "Things"),
    "host": ("host", "Look at the cluster's hosts; add, rest and remove them.", "Things"),
    "cloud": ("cloud", "Let the leader launch cloud instances when the lab is full.", "Things"),
    "user": ("user", "Decide who may use the cluster, and for what.", "Access"),
    "share": ("share", "See who is entitled to what; set groups, weights and caps.", "Access"),
    "token": ("token", "Let programs and laptops in, as a user.", "Access"),
    "login": ("login", "Keep the address of a cluster and your token for it.", "Access"),
    "logout": ("logout", "Forget the token of the context in use.", "Access"),
    "context": ("context", "Choose among the clusters that you have logged in to.", "Access"),
    "whoami": ("whoami", "Say who you are to the host, and your role.", "Access"),
    "notify": ("notify", "Say where you are told that your jobs have ended.", "Tools"),
    "cluster": ("cluster", "Look at the replicated state: members, leader, safety.", "Tools"),
    "upgrade": (
        "upgrade",
        "Change the version of hostd, host by host, while work goes on.",
        "Tools",
    ),
    "backup": ("backup", "Back up the whole lab to a directory or a bucket.", "Tools"),
    "disk": ("disk", "Show what fills a host's disk, and whose it is.", "Tools"),
    "cas": ("cas", "Look after the store of content: statistics, garbage, damage.", "Tools"),
    "doctor": ("doctor", "Check this machine and the host; say how to fix what is wrong.", "Tools"),
    "modal": ("modal", "Let programs written for Modal run here unchanged.", "Tools"),
    "slurm": ("slurm", "Let scripts and tools written for Slurm use this queue.", "Tools"),
    "completion": ("completion", "Print shell completion.", "Tools"),
    "version": ("version", "Print the version of hostctl.", "Tools"),
}

ALIASES = {
    "why": "explain",
    "jobs": "job",
    "apps": "app",
    "functions": "function",
    "images": "image",
    "env": "environment",
    "sandboxes": "sandbox",
    "containers": "container",
    "endpoints": "endpoint",
    "hosts": "host",
    "users": "user",
    "tokens": "token",
    "workspaces": "workspace",
}


def main() -> int:
    """Entry point of ``hostctl``."""
    gc.disable()  # Imports make no garbage, and looking for it takes a twentieth of a command.
    from hostd.cli.group import run_command_line

    gc.freeze()
    gc.enable()
    if sys.argv[1:2] != ["submit"]:
        return run_command_line(sys.argv[1:])
    # It is called in loops and runs no code of the user's, whose garbage would have to be closed.
    gc.set_threshold(100_000)
    try:
        return run_command_line(sys.argv[1:])
    finally:
        gc.freeze()


__all__ = ["main"]
