"""lm-evaluation-harness, as a job, gets the score of one bare llama.cpp from two on two hosts."""

import json
import os

import pytest

import hostd
from hostd.sdk.gpus.engine_builds import llama_cpp_image
from tests.cluster.guests import lab_with_guests
from tests.cluster.lab import wait_for
from tests.model_lab import serve
from tests.support.model_load import idle_engines
from tests.support.small_gguf import small_gguf
from tests.unix_accounts import person

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long, pytest.mark.timeout(3_600)]

MODEL = "smol"
ONE_AT_A_TIME = ("--threads", "1", "--ctx-size", "512", "--parallel", "1")
"""The numbers of a batch depend on what else is in it."""
CAPITALS = {
    "France": "Paris",
    "Japan": "Tokyo",
    "Italy": "Rome",
    "Egypt": "Cairo",
    "Peru": "Lima",
    "Kenya": "Nairobi",
    "Norway": "Oslo",
    "Canada": "Ottawa",
    "Bhutan": "Thimphu",
    "Palau": "Ngerulmud",
    "Belize": "Belmopan",
    "Tuvalu": "Funafuti",
}
TASK = """
task: capitals
dataset_path: json
dataset_kwargs: {data_files: {test: /lab/capitals.json}}
test_split: test
output_type: generate_until
doc_to_text: "What is the capital of {{country}}?"
doc_to_target: "{{capital}}"
generation_kwargs: {until: [".", ","], max_gen_toks: 12, temperature: 0, cache_prompt: false}
filter_list:
  - name: city
    filter: [{function: regex, regex_pattern: " is ([A-Za-z]+)"}, {function: take_first}]
metric_list: [{metric: exact_match, aggregation: mean, higher_is_better: true}]
"""
EVALUATE = f"""
import json, os, lm_eval, lm_eval.tasks
found = lm_eval.simple_evaluate(
    "local-chat-completions",
    f"model={MODEL},num_concurrent=8,timeout=900,base_url={{os.environ['URL']}}/chat/completions",
    tasks=["capitals"],
    task_manager=lm_eval.tasks.TaskManager(include_path="/lab", include_defaults=False),
    apply_chat_template=True,
    bootstrap_iters=0,
)
answers = [each["resps"][0][0] for each in found["samples"]["capitals"]]
print("RESULT", json.dumps([found["results"]["capitals"]["exact_match,city"], answers]))
"""
THROUGH_HOSTD = "URL=$HOSTD_MODELS_URL exec python /lab/evaluate_capitals.py"
BARE = f"""
llama-server --model /lab/smol.gguf --port 8000 {" ".join(ONE_AT_A_TIME)} >/dev/null 2>&1 &
until python -c 'import urllib.request as u; u.urlopen("http://127.0.0.1:8000/health")' 2>/dev/null
do kill -0 $! || exit 1; sleep 1; done
URL=http://127.0.0.1:8000/v1 python /lab/evaluate_capitals.py
"""


def evaluate(who, script):
    """Run the harness in a job, and return its score and the model's answers."""
    offline = {"HF_HUB_OFFLINE": "1", "HF_DATASETS_OFFLINE": "1"}
    job = hostd.Job.submit(
        *("sh", "-c", script),
        image=llama_cpp_image(None).pip_install("lm_eval[api]==0.4.13"),
        cpu=0.1,
        no_files=True,
        env={"OPENAI_API_KEY": who.run("model", "key").stdout.strip(), **offline},
        volumes={"/lab": hostd.Volume.from_name("lab", client=who.client).read_only()},
        client=who.client,
    )
    done = who.run("attach", job.object_id, timeout_s=1_800)
    log = who.run("logs", job.object_id).stdout
    assert done.returncode == 0, log + done.stderr
    return json.loads(log.partition("RESULT ")[2].splitlines()[0])


def test_two_engines_on_two_hosts_give_the_score_of_one_bare_engine(tmp_path):
    rows = [{"country": country, "capital": city} for country, city in CAPITALS.items()]
    (tmp_path / "capitals.json").write_text(json.dumps(rows))
    (tmp_path / "capitals.yaml").write_text(TASK)
    (tmp_path / "evaluate_capitals.py").write_text(EVALUATE)
    files = [small_gguf(), *tmp_path.iterdir()]
    with lab_with_guests("real", members=2, with_api=True) as lab:
        lab.hostctl("host", "cordon", lab.guests["real"].id)
        with person(lab.members[0], "ada") as ada:
            ada.run("volume", "create", "lab").check_returncode()
            for each in files:
                ada.run("volume", "put", "lab", each, each.name, timeout_s=600).check_returncode()
            bare_score, bare_answers = evaluate(ada, BARE)
            assert 0 < bare_score < 1, bare_answers

            over_half_a_host = ("--cpu", len(os.sched_getaffinity(0)) / 2 + 0.1)
            two = ("--min-containers", 2, "--max-containers", 2, *over_half_a_host)
            model = serve(ada, "volume:lab/smol.gguf", "--gpus", 0, *two, "--", *ONE_AT_A_TIME)
            wait_for("both engines", lambda: idle_engines(ada, MODEL) == 2, deadline_s=600)
            assert evaluate(ada, THROUGH_HOSTD) == [bare_score, bare_answers]

            containers = ada.ask("GET", "/containers")["items"]
            engines = [each for each in containers if each["app_id"] == model["app_id"]]
            assert len({each["host_id"] for each in engines}) == 2
            assert min(each["inputs_done"] for each in engines) >= len(CAPITALS) / 4

            def counted():
                return ada.ask("GET", "/model-usage?mine=1")["total"]["requests"]

            wait_for("the usage", lambda: counted() == len(CAPITALS))
