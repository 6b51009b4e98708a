"""hostctl model: serve, list, stop, logs, key."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from hostd.cli.amounts import Duration
from hostd.cli.app import stop_app
from hostd.cli.group import CommandGroup
from hostd.cli.logs import TAIL_DEFAULT
from hostd.cli.logs import command as logs_command
from hostd.cli.output import Columns, Item, print_list, print_notes, print_record
from hostd.cli.settings import Settings, environment_option
from hostd.cli.units import plain
from hostd.errors import ConflictError, Error, InvalidError, NoCapacityError, NotFoundError
from hostd.sdk.sandbox_network import warn_of_address

if TYPE_CHECKING:
    from hostd.sdk.serving.model_app import Serving

BASE = "/api/v1/models"
COLUMNS: Columns = (
    ("MODEL", lambda item: ", ".join([item["id"], *item["adapters"]])),
    ("STATE", lambda item: item["state"]),
    ("ENGINE", lambda item: item["engine"] or "-"),
    ("OWNER", lambda item: item["owner"] or "-"),
    (">WAITING", lambda item: str(item["requests_queued"])),
    (">RUNNING", lambda item: str(item["requests_running"])),
    ("URL", lambda item: item["url"] or "-"),
)


@click.group(cls=CommandGroup)
def command() -> None:
    """Serve language models at one OpenAI-compatible address."""


@command.command("serve")
@click.argument("source", metavar="hf:ORG/NAME|volume:NAME/PATH|job:ID/PATH")
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED, metavar="[-- ARGUMENT...]")
@click.option("--name", help="What requests name as their model; default: the source's name.")
@click.option(
    "--base",
    metavar="SOURCE|none",
    help="The model under a LoRA adapter; default: the one on the hub that the adapter names.",
)
@click.option(
    "--engine",
    type=click.Choice(["vllm", "llama.cpp", "command"]),
    help="Default: vllm with GPUs, else llama.cpp. With command, the arguments are your own.",
)
@click.option(
    "--gpus", "--gpu", metavar="N|TYPE[:N]", help="Default: 1 if the lab has any; 0 none."
)
@click.option("--cpu", type=float, metavar="CORES", help="The number of cores to request.")
@click.option("--memory", metavar="SIZE", help="Memory asked for: 16G.")
@click.option("--host", "hosts", multiple=True, help="Run only on one of these hosts; repeatable.")
@click.option("--include", multiple=True, metavar="GLOB", help="Only these files of the hub.")
@click.option(
    "--gguf-type",
    type=click.Choice(["auto", "f16", "q8_0"]),
    default="auto",
    help="Of weights that are converted for llama.cpp; auto keeps their precision.",
)
@click.option("--image", help="One that has the engine: a name, an id or a Dockerfile.")
@click.option(
    "--pip", multiple=True, metavar="PACKAGE", help="Install this package in the image; repeatable."
)
@click.option("--entrypoint", is_flag=True, help="Start through the ENTRYPOINT of --image.")
@click.option("--env", multiple=True, metavar="KEY[=VALUE]", help="For the engine; repeatable.")
@click.option("--secret", multiple=True, metavar="NAME", help="For the download, such as HF_TOKEN.")
@click.option("--health-path", default="/health", metavar="PATH", help="Of the engine (/health).")
@click.option(
    "--idle",
    type=Duration(least=2, most=3_600),
    default="15m",
    help="It sleeps after so long (15m).",
)
@click.option(
    "--startup-timeout",
    type=Duration(least=2, most=43_200),
    default="20m",
    help="For the engine (20m).",
)
@click.option("--min-containers", type=click.IntRange(0), default=0, help="That never sleep (0).")
@click.option("--max-containers", type=click.IntRange(1), default=1, help="Under load (1).")
@environment_option
@click.pass_obj
def serve(settings: Settings, /, source: str, environment: str | None, **given: Any) -> None:
    """Publish a model. It starts at its first request, and makes way when it is idle.

    What follows -- goes to the engine. Serving a name again replaces that model without a failed
    request.
    """
    from dataclasses import replace

    from hostd.cli.model import adapters
    from hostd.cli.model.model_sources import Preparer, parse_source
    from hostd.cli.progress import progress
    from hostd.sdk.secrets import Secret
    from hostd.sdk.serving import model_app
    from hostd.sdk.submission import job_options

    origin, base = parse_source(source), given["base"]
    if base not in (None, adapters.NO_BASE):
        parse_source(base)
    if given["engine"] == model_app.OWN and not given["arguments"]:
        raise InvalidError("--engine command needs a command", hint="write it after --")
    gpu = _gpus(settings, given["gpus"], given["engine"])
    serving = model_app.Serving(
        name=model_app.check_model_name(given["name"] or origin.usual_name),
        source=source,
        engine=given["engine"] or (model_app.VLLM if gpu else model_app.LLAMA_CPP),
        arguments=given["arguments"],
        gpu=gpu,
        cpu=job_options.cores(given["cpu"]),
        memory_mib=job_options.mebibytes(given["memory"]),
        hosts=job_options.hosts(given["hosts"]),
        image=given["image"],
        runs_entrypoint=given["entrypoint"],
        pip=given["pip"],
        env=job_options.variables(given["env"]),
        health_path=given["health_path"],
        idle_s=given["idle"],
        startup_timeout_s=given["startup_timeout"],
        min_containers=given["min_containers"],
        max_containers=given["max_containers"],
    )
    model_app.model_app(serving, None)  # A wrong option must not show only after the download.
    _check_free(settings, serving, environment)
    resources = {key: given[key] for key in ("cpu", "memory")}
    resources |= {"gpus": gpu, "host": list(given["hosts"]), "environment": environment}
    _check_room(settings, serving.name, resources)
    serving, note = _for_drivers(settings, serving, is_engine_given=bool(given["engine"]))
    secrets = [Secret.from_name(each) for each in job_options.secrets(given["secret"])]
    preparer = Preparer(settings, serving.name, environment, secrets)
    weights = preparer.weights_of(origin, given["include"])
    adapter = adapters.adapter_to_serve(preparer, serving, weights, base)
    if adapter is not None:
        base = base or adapter.base()
        print_notes(settings, [f"this is a LoRA adapter, and its base model is {base}"])
        weights = adapters.base_weights(preparer, base)
        serving = replace(serving, source=f"{source} on {base}")
    is_gguf = any(name.endswith(".gguf") for name, _, _ in preparer.files_of(weights))
    if (is_gguf or (adapter and adapter.config is None)) and given["engine"] is None:
        serving, note = _for_drivers(settings, replace(serving, engine=model_app.LLAMA_CPP))
    print_notes(settings, [note] if note else [])
    if adapter is not None:
        weights = adapters.with_adapter(preparer, serving, weights, adapter, given["gguf_type"])
    elif serving.engine == model_app.LLAMA_CPP:
        weights = preparer.as_gguf(weights, given["gguf_type"])
    app = model_app.model_app(serving, weights)
    with (shown := progress(settings)).shown():
        app.deploy(environment_name=environment, client=settings.client(), observer=shown)
    _print(settings, _find(settings, serving.name, environment))
    if not settings.quiet:
        print("hint: hostctl model key makes a key for OpenAI's clients", file=sys.stderr)


def _for_drivers(
    settings: Settings, serving: Serving, *, is_engine_given: bool = True
) -> tuple[Serving, str]:
    """Return the model with an engine build that its GPUs run, and a note if that is unusual."""
    from dataclasses import replace

    from hostd.sdk.gpus import engine_builds
    from hostd.sdk.serving.model_app import LLAMA_CPP, OWN, VLLM

    if serving.gpu is None or serving.image is not None or serving.engine == OWN:
        return serving, ""
    cards = engine_builds.cards_for(settings.api, serving.gpu, serving.hosts)
    engine = serving.engine if is_engine_given or engine_builds.runs_vllm(cards) else LLAMA_CPP
    major, why = engine_builds.choose_cuda(cards, is_vllm=engine == VLLM)
    name = f"vLLM {engine_builds.VLLM_VERSIONS[major]}" if engine == VLLM else engine
    note = why and f"the engine is {name} for CUDA {major} in place of the newest build: {why}"
    if engine == VLLM:
        note = "; ".join(filter(None, [note, engine_builds.ptx_warning(cards, major)]))
    return replace(serving, engine=engine, cuda=major), note


def _gpus(settings: Settings, text: str | None, engine: str | None) -> str | None:
    """Return the GPUs that were asked for; by default vLLM gets one, if the lab has any."""
    from hostd.sdk.submission.job_options import gpus

    if text is None and engine is None:
        hosts = settings.request("GET", "/api/v1/hosts")["items"]
        text = str(int(any((each["usage"] or {}).get("gpus") for each in hosts)))
    wish = gpus("1" if text is None and engine == "vllm" else text)
    if wish is None and engine == "vllm":
        raise InvalidError("vLLM needs a GPU", hint="--engine llama.cpp runs without one")
    return wish


def _models(settings: Settings, environment: str | None) -> dict[str, Item]:
    items = settings.request("GET", BASE)["items"]
    return {each["id"]: each for each in items if each["environment"] == (environment or "main")}


def _find(settings: Settings, name: str, environment: str | None) -> Item:
    models = _models(settings, environment)
    if (found := models.get(name.removeprefix("hf:"))) is not None:
        return found
    for model in models.values():
        if name in model["adapters"]:
            text = f"{plain(name)} is an adapter in the engine of {plain(model['id'])}"
            raise InvalidError(text, hint="name that model")
    raise NotFoundError(f"no model {plain(name)} is served", hint="hostctl model list")


def _check_free(settings: Settings, serving: Serving, environment: str | None) -> None:
    """Refuse a name that another app has, since requests would go on reaching that one."""
    from hostd.sdk.serving.model_app import served_adapters, stored_name

    wanted = {serving.name, *served_adapters(serving)}
    for model in _models(settings, environment).values():
        if not (taken := wanted & {model["id"], *model["adapters"]}):
            continue
        app = settings.request("GET", f"/api/v1/apps/{model['app_id']}")
        if app["name"] != stored_name(serving.name):
            hint = f"choose another {'--name' if serving.name in taken else 'name for the adapter'}"
            raise ConflictError(f"app {app['name']} serves {', '.join(sorted(taken))}", hint=hint)


def _check_room(settings: Settings, name: str, resources: dict[str, Any]) -> None:
    """Refuse resources that no host has, before the weights are downloaded.

    An app cannot be checked without its weights, so the cluster checks a job of the same size.
    """
    from hostd.sdk.submission.job_arguments import options_of
    from hostd.sdk.submission.job_draft import JobDraft
    from hostd.sdk.submission.job_submit import check

    given = {**resources, "no_files": True}
    job = JobDraft(["true"], None, *options_of(given, None, warnings.warn), warnings.warn)
    try:
        check(settings.client(), job, timeout_s=settings.timeout_s)
    except NoCapacityError as error:
        text = error.text.replace(f"job {job.name}", f"model {name}")
        raise NoCapacityError(text, hint=error.hint, **error.fields) from None
    except Error:
        pass  # A rule for jobs need not hold for a model, and the deployment checks all others.


def _print(settings: Settings, model: Item) -> None:
    warn_of_address(model)
    url = model["url"] or "none: the admin has turned web.listen off"
    lines: Sequence[tuple[str, object]] = [
        ("model", model["id"]),
        *(("adapter", each) for each in model["adapters"]),
        ("base URL", url),
        *((key, model[key]) for key in ("engine", "source", "state")),
        ("volume version", model.get("volume_version") or "-"),
        ("app", model["app_id"]),
    ]
    print_record(settings, model, lines)


@command.command("list")
@click.pass_obj
def list_models(settings: Settings) -> None:
    """List the served models and their address; this starts none."""
    found = settings.request("GET", BASE)
    print_list(settings, found, COLUMNS)
    for model in found["items"]:
        warn_of_address(model)


@command.command("stop")
@click.argument("name")
@environment_option
@click.pass_obj
def stop(settings: Settings, name: str, environment: str | None) -> None:
    """Take a model off the address, and end its answers. Its weights stay in their volume."""
    model = _find(settings, name, environment)
    stop_app(settings, model["app_id"])
    print_record(settings, model, [("stopped", model["id"])])


@command.command("logs")
@click.argument("name")
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines until Ctrl-C.")
@click.option(
    "--tail",
    type=click.IntRange(0, 1_000_000),
    metavar="N",
    help=f"How many of the last lines ({TAIL_DEFAULT}, or all of a range of time).",
)
@click.option("--since", metavar="TIME", help="Only lines from this time on, such as 2h or 08:00.")
@click.option("--until", metavar="TIME", help="Only lines up to this time.")
@environment_option
@click.pass_context
def logs(context: click.Context, /, name: str, environment: str | None, **wanted: object) -> None:
    """Show or follow what a model's engine has written."""
    app_id = _find(context.obj, name, environment)["app_id"]
    context.invoke(logs_command, id=app_id, **wanted)


@command.command("key")
@environment_option
@click.pass_obj
def key(settings: Settings, environment: str | None) -> None:
    """Make a key of yours for OpenAI's clients. It is shown once, and cannot run code."""
    wanted = {"environments": [environment or "main"], "name": "models"}
    record = settings.client().request("POST", "/api/v1/proxy-tokens", wanted)
    text = f"{record['id']}.{record['secret']}"
    if settings.output == "table":
        print(text)
    else:
        print_record(settings, {**record, "api_key": text}, ())
    if not settings.quiet:
        print(f"hint: hostctl endpoint token revoke {record['id']} ends it", file=sys.stderr)
        if record.get("workspace"):
            print("note: the key ends when this workspace stops", file=sys.stderr)
