"""A pipeline whose functions call each other in every way."""

import time

import hostd

app = hostd.App("nested-run")


@app.function()
def extract(day: str) -> None:
    print(f"extracted {day}", flush=True)


@app.function(max_containers=1)
def check(day: str, part: int) -> None:
    print(f"checked {day} {part}", flush=True)


@app.function(max_containers=1)
def transform(day: str, part: int) -> None:
    print(f"transformed {day} {part}", flush=True)
    if day == "bad" and part == 2:
        raise ValueError("part 2 is torn")
    check.remote(day, part)


@app.function()
def publish(day: str) -> None:
    time.sleep(0.5)  # The call that has spawned it ends first.
    print(f"published {day}", flush=True)


@app.function()
def nightly(day: str, parts: int = 4) -> None:
    print(f"begun {day}", flush=True)
    extract.remote(day)
    list(transform.starmap([(day, part) for part in range(parts)]))
    publish.spawn(day)
    print(f"done {day}", flush=True)


@app.function()
def many(count: int) -> None:
    extract.remote("first")
    for part in range(count):
        check.remote("many", part)


@app.function(max_containers=1)
@hostd.concurrent(max_inputs=2)
def beside(part: int) -> None:
    time.sleep(0.2)
    print(f"beside {part}\n", end="", flush=True)
    time.sleep(0.2)


@app.function()
def hold(gate: str) -> None:
    print("holding", flush=True)
    extract.remote("before")
    while not hostd.Dict.from_name(gate, create_if_missing=True).get("open"):
        time.sleep(0.1)
    extract.remote("after")
    print("released", flush=True)


@app.function()
def held(gate: str) -> None:
    hold.remote(gate)
    print("over", flush=True)


@app.function()
def release(gate: str) -> None:
    hostd.Dict.from_name(gate)["open"] = True
