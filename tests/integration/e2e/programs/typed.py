"""A user's program whose functions are called with JSON."""

from __future__ import annotations

import os
from dataclasses import dataclass
from datetime import date, timedelta
from pathlib import Path

import hostd

app = hostd.App("typed", tags={"team": "vision"})


def write(name: str, text: object) -> None:
    path = Path(os.environ["HOSTD_OUTPUT"], name)
    path.parent.mkdir(exist_ok=True)
    path.write_text(str(text))


@dataclass
class Stay:
    first: date
    nights: int = 1


KEY = hostd.Secret.from_name("typed-hook")


@app.function(secrets=[KEY])
def postpone(stay: Stay, days: int = 1) -> Stay | object:
    print(f"by {days} days", flush=True)
    if days != 1:
        write(f"notes/by {days}.txt", days)
    if days < 0:
        raise ValueError("no way back")
    return Stay(stay.first + timedelta(days), stay.nights) if days else object()


@app.function()
@hostd.batched(max_batch_size=4, wait_ms=1)
def years(days: list[date]) -> list[int]:
    write("batch", "any")
    return [day.year for day in days]


@app.cls(secrets=[KEY], callback_url="http://localhost:1/closed")
@hostd.concurrent(max_inputs=4)
class Scale:
    factor: int = hostd.parameter(default=1)

    @hostd.method()
    def apply(self, value: int) -> int:
        write(f"{hostd.current_input_id()}/value", value)
        return self.factor * value

    @hostd.method()
    async def apply_later(self, value: int) -> int:
        return self.apply(value)


@app.function()
def plan(depth: int) -> list[dict]:
    print(f"plan {depth}", flush=True)
    if depth:
        plan.remote(depth - 1)
    else:
        list(years.map([date.min, date.max]))
        years.spawn(date.min).get()
    return hostd.FunctionCall.from_id(hostd.current_function_call_id()).get_call_graph()


@app.function()
def halves(data: bytes) -> list[bytes]:
    return [data[: len(data) // 2], data[len(data) // 2 :] or None]
