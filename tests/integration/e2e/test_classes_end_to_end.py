"""Classes, shared containers, batches and variants in real containers."""

from pathlib import Path

import classes
import idna
import pytest
import yarl

import hostd


@pytest.fixture(scope="module", autouse=True)
def app(daemon):
    with classes.app.run():
        yield classes.app


def test_object_keeps_its_state_and_its_container():
    counter = classes.Counter()
    assert [counter.add.remote(1) for _ in range(3)] == [1, 2, 3]
    assert counter.where.remote() == counter.where.remote()
    assert list(counter.upto.remote_gen(3)) == [0, 1, 2]


def test_parameters_make_objects_of_their_own():
    ten = classes.Counter(start=10)
    assert ten.add.remote(1) == 11
    assert ten.where.remote() != classes.Counter().where.remote()
    assert list(ten.add.map([0, 0])) == [11, 11]


def test_methods_call_methods():
    assert classes.Counter(start=5).through_another.remote(1) == 101 + 5 + 5


def test_inputs_run_side_by_side_in_one_container():
    results = list(classes.together.map(range(40)))
    assert [value for value, _ in results] == list(range(40))
    assert len({ident for _, ident in results}) == 40
    assert classes.together.get_current_stats().num_total_runners == 1


def test_callers_pass_single_values_to_a_batched_function():
    results = list(classes.squares.map(range(8)))
    assert [square for square, _ in results] == [n * n for n in range(8)]
    assert max(size for _, size in results) > 1


def test_enter_that_raises_is_told_with_its_frames():
    with pytest.raises(hostd.exception.EnterError, match=r"weights\.bin") as caught:
        classes.Broken().run.remote()
    assert "classes.py" in str(caught.value)


def test_options_make_containers_of_their_own():
    varied = classes.limits.with_options(env={"MODE": "fast"})
    assert varied.remote()[0] == "fast"
    assert classes.limits.remote()[0] == ""
    varied.update_autoscaler(min_containers=0, scaledown_window=2)


def test_classes_of_deployed_apps_are_found_by_name(daemon):
    deployed = classes.app.deploy(name="counters")
    counter = hostd.Cls.from_name("counters", "Counter")
    try:
        assert counter(start=3).add.remote(4) == 7
        assert list(counter(start=3).upto.remote_gen(5)) == [3, 4]
        assert counter(start=7).add.spawn(1).get() == 8
        with pytest.raises(hostd.exception.NotFoundError, match="has no method fly"):
            counter().fly.remote()
    finally:
        daemon.client().request("POST", f"/api/v1/apps/{deployed.deployment['app']['id']}/stop")


def test_executor_takes_the_place_of_a_process_pool():
    with hostd.Executor(max_workers=2) as pool:
        assert pool.submit(pow, 2, 10).result() == 1024
        assert list(pool.map(lambda a, b: a + b, range(5), range(5))) == [0, 2, 4, 6, 8]
        assert isinstance(pool.submit(lambda: 1 / 0).exception(), ZeroDivisionError)


def test_script_written_for_modal_runs_unchanged(daemon):
    script = Path(__file__).parent / "programs/written_for_modal.py"
    done = daemon.hostctl("run", "--modal", str(script), "--count", "4")
    assert done.stdout.split() == ["modal", "[0,", "1,", "4,", "9]"], done.stderr


def test_methods_can_be_called_from_the_command_line(daemon):
    program = Path(__file__).parent / "programs/classes.py"
    done = daemon.hostctl("run", f"{program}::Counter.add", "--more", "3")
    # What its exit hook prints may come before the end of the run, or after it.
    assert done.stdout.splitlines()[0] == "3", done.stderr


def test_local_objects_run_their_hooks_here(monkeypatch):
    monkeypatch.setenv("HOSTD_CONTAINER_ID", "here")
    counter = classes.Counter(start=3)
    assert (counter.add.local(2), counter.value, counter.start) == (5, 5, 3)


class Shell:
    """What IPython gives an extension."""

    def __init__(self):
        self.user_ns = {"a": 2, "unused": open}  # The latter cannot leave the process.

    def register_magic_function(self, function, kind, name):
        assert (kind, name) == ("cell", "hostd")
        self.run = function


def test_cells_of_notebooks_run_in_containers(daemon):
    shell = Shell()
    hostd.load_ipython_extension(shell)
    cell = "import os\nb = a * 21\ndef f():\n    return b\nos.environ['HOSTD_IS_REMOTE']"
    assert shell.run("cpu=0.5", cell) == "1"
    assert (shell.user_ns["b"], shell.user_ns["f"]()) == (42, 42)
    assert shell.run("cpu=0.5", "f() + 1") == 43
    with pytest.raises(hostd.exception.InvalidError, match="%%hostd was given"):
        shell.run("cpu", "1")
    shell.run.__self__.close()


NOTEBOOK = """
class Model:
    def fit(self):
        self.weights = [1.5]
        steps.append("fitted")
        return self
def count():
    global calls
    calls += 1
prices, steps, calls, gone, untouched = {"tea": 1}, [], 0, 1, [[]]
model, settings = Model(), {"MODE": "test"}
everything, inner = [prices, model, steps], untouched[0]
"""


@pytest.fixture
def notebook(daemon):
    shell = Shell()
    hostd.load_ipython_extension(shell)
    shell.user_ns["__name__"] = "__main__"
    exec(NOTEBOOK, shell.user_ns)
    yield shell
    shell.run.__self__.close()


def test_a_cell_changes_the_notebooks_objects_as_it_would_locally(notebook):
    notebook.run("", "prices['coffee'] = 2; same = model.fit(); count(); del gone; len(untouched)")
    names = notebook.user_ns
    prices, model, steps = names["everything"]
    assert (prices, model.weights, steps) == ({"tea": 1, "coffee": 2}, [1.5], ["fitted"])
    assert (names["calls"], "gone" in names) == (1, False)
    assert names["same"] is names["model"] is model
    assert names["untouched"][0] is names["inner"]


def test_a_cell_follows_the_values_of_its_keywords(notebook):
    line = "env=settings, image=__import__('hostd').Image.debian_slim()"
    cell = "import os\nos.environ['MODE'], os.environ['HOSTD_CONTAINER_ID']"
    first = notebook.run(line, cell)
    assert notebook.run(line, cell) == first
    notebook.user_ns["settings"]["MODE"] = "prod"
    assert (first[0], notebook.run(line, cell)[0]) == ("test", "prod")


@pytest.mark.long
def test_a_cell_has_the_packages_of_its_imports_and_variables_at_the_notebooks_versions(notebook):
    notebook.user_ns["address"] = yarl.URL("http://lab/a")
    found = notebook.run("", "import idna\nidna.__version__, address / 'b'")
    assert found == (idna.__version__, yarl.URL("http://lab/a/b"))
