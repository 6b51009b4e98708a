"""hostctl: parse the command line, call the API, print.

This module holds a static table only, so that ``hostctl --help`` imports no command; a test
compares the table with the commands. A command's module has its click command as ``command``.
The client side runs on Python 3.9 and later and imports neither asyncio nor aiohttp.
"""

from __future__ import annotations

import gc
import sys

SECTIONS = (
    "Jobs and GPUs",
    "Interactive work",
    "Data and images",
    "Functions and apps",
    "The cluster",
    "Access",
    "Tools",
)
"""The sections of the overview, in their order."""
COMMANDS: dict[str, tuple[str, str, str]] = {
    # name: (module below hostd.cli, one line of help, section of the overview)
    "run": ("run", "Run a function or entrypoint now and stream its output.", "Functions and apps"),
    "serve": (
        "serve",
        "Run the apps of a file, and reload them when it changes.",
        "Functions and apps",
    ),
    "deploy": (
        "deploy",
        "Publish an app, so that its functions stay callable.",
        "Functions and apps",
    ),
    "model": (
        "model.commands",
        "Serve language models at one OpenAI-compatible address.",
        "Functions and apps",
    ),
    "submit": ("submit", "Queue a command as a batch job.", "Jobs and GPUs"),
    "job": (
        "jobs.job",
        "Look at the queue of batch jobs; cancel them, fetch their files.",
        "Jobs and GPUs",
    ),
    "origin": (
        "jobs.origin",
        "Find the job that wrote a file, by the file's content.",
        "Jobs and GPUs",
    ),
    "tensorboard": (
        "jobs.tensorboard",
        "Open TensorBoard with the curves of jobs.",
        "Jobs and GPUs",
    ),
    "call": ("call", "Call a deployed function with JSON arguments.", "Functions and apps"),
    "attach": ("attach", "Follow a job or a spawned call to its end.", "Jobs and GPUs"),
    "build": ("build", "Build an image from a Python file or a Dockerfile.", "Data and images"),
    "shell": (
        "shell",
        "Open a shell in an image or in a function's environment.",
        "Interactive work",
    ),
    "workspace": (
        "workspaces.workspace",
        "Keep a container of your own to edit and debug in.",
        "Interactive work",
    ),
    "jupyter": ("jupyter", "Open your own JupyterLab in a sandbox.", "Interactive work"),
    "exec": ("execute", "Run a command in a running container.", "Interactive work"),
    "ssh": ("workspaces.ssh", "Enter a workspace or a running job by SSH.", "Interactive work"),
    "forward": (
        "forward",
        "Reach a port of a workspace, job or container from here.",
        "Interactive work",
    ),
    "stop": ("stop", "Stop work of any kind, or one container.", "Jobs and GPUs"),
    "status": (
        "status",
        "Show free GPUs, the queue, your work and the host's health.",
        "Jobs and GPUs",
    ),
    "top": ("top", "Show how busy hosts and functions are, live.", "The cluster"),
    "work": ("work.listing", "List or search work of all kinds.", "The cluster"),
    "ps": ("ps", "List the containers that run now.", "The cluster"),
    "logs": (
        "logs",
        "Show or follow the log of any work, or of one container.",
        "Jobs and GPUs",
    ),
    "explain": ("explain", "Say why something is waiting, slow or failed.", "Jobs and GPUs"),
    "gpu": ("gpu", "Show GPUs and who uses them.", "Jobs and GPUs"),
    "usage": ("usage", "Show GPU-hours and core-hours, held and used.", "Jobs and GPUs"),
    "events": ("events", "Show who changed what.", "The cluster"),
    "open": ("open", "Open the web UI, signed in, at an object.", "Jobs and GPUs"),
    "app": (
        "app",
        "Look at apps and their versions; roll back or stop them.",
        "Functions and apps",
    ),
    "function": (
        "function",
        "Look at functions, and change how many containers they have.",
        "Functions and apps",
    ),
    "schedule": (
        "schedule",
        "Look at schedules, pause them, run and backfill them.",
        "Functions and apps",
    ),
    "environment": (
        "environment",
        "Separate apps, data and secrets: dev, prod.",
        "Functions and apps",
    ),
    "calls": ("calls", "Look at function calls, cancel and retry them.", "Functions and apps"),
    "container": ("container", "Look into containers: processes and files.", "The cluster"),
    "sandbox": (
        "sandbox",
        "Start containers of your own, work in them and end them.",
        "Interactive work",
    ),
    "endpoint": ("endpoint", "Look at web endpoints and their addresses.", "Functions and apps"),
    "image": ("image", "Look at images, bring them in and send them out.", "Data and images"),
    "dict": ("dict", "Look at dicts and what they hold.", "Functions and apps"),
    "queue": (
        "queue",
        "Show the jobs that wait; look at programs' queues of items.",
        "Jobs and GPUs",
    ),
    "volume": ("volume", "Keep files for containers; look at them from here.", "Data and images"),
    "fetch": (
        "fetch",
        "Put a model or data set of Hugging Face into the model cache.",
        "Data and images",
    ),
    "secret": ("secret", "Store secret environment variables for containers.", "Data and images"),
    "host": ("host", "Look at the cluster's hosts; add, drain and remove them.", "The cluster"),
    "cloud": (
        "cloud.commands",
        "Let the leader launch cloud instances when the lab is full.",
        "The cluster",
    ),
    "user": ("user", "Decide who may use the cluster, and for what.", "Access"),
    "share": ("share", "See who is entitled to what; set groups, weights and caps.", "Access"),
    "token": ("token", "Manage the tokens that programs and laptops log in with.", "Access"),
    "login": ("login", "Save the address of a cluster and your token for it.", "Access"),
    "logout": ("logout", "Forget the token of the context in use.", "Access"),
    "context": ("context", "Choose among the clusters that you have logged in to.", "Access"),
    "whoami": ("whoami", "Show your user name and role in the cluster.", "Access"),
    "notify": ("notify", "Choose where notifications about your jobs are sent.", "Tools"),
    "cluster": ("cluster", "Change the lab's settings, and check its members.", "The cluster"),
    "upgrade": (
        "upgrade",
        "Switch all hosts to another version of hostd, while work goes on.",
        "The cluster",
    ),
    "backup": ("backup", "Back up the whole lab to a directory or a bucket.", "The cluster"),
    "disk": ("disk", "Show what fills a host's disk, and whose it is.", "The cluster"),
    "cas": ("cas", "Look after the store of content: statistics, garbage, damage.", "The cluster"),
    "doctor": ("doctor", "Check this machine and the host; say how to fix what is wrong.", "Tools"),
    "modal": ("modal.commands", "Let programs written for Modal run here unchanged.", "Tools"),
    "slurm": ("slurm", "Let scripts and tools written for Slurm use this queue.", "Tools"),
    "completion": ("completion", "Print shell completion.", "Tools"),
    "manual": ("manual", "Print a page of the manual.", "Tools"),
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
    "gpus": "gpu",
    "volumes": "volume",
    "secrets": "secret",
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
