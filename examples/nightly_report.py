"""A report that makes itself every night, with its history in a Dict.

    hostctl deploy examples/nightly_report.py      # from now on it runs at 2:30, also after restarts
    hostctl schedule list                          # when it is due next
    hostctl schedule run nightly.report            # now
    hostctl logs nightly
"""

import datetime
import random

import hostd

app = hostd.App("nightly")
history = hostd.Dict.from_name("nightly-history", create_if_missing=True)


@app.function(retries=3)
def measure(station: int) -> float:
    """Stands for whatever takes long: a query, a simulation, a sensor."""
    draws = random.Random(station)
    return sum(draws.gauss(20, 5) for _ in range(100_000)) / 100_000


@app.function(schedule=hostd.Cron("30 2 * * *", timezone="Europe/Berlin"), timeout=3_600)
def report(due: datetime.date) -> str:
    values = list(measure.map(range(6)))
    history[due.isoformat()] = sum(values) / len(values)
    lines = [f"{day}  {mean:6.3f} °C" for day, mean in sorted(history.items())]
    text = "\n".join(["mean over all stations", *lines[-7:]])
    print(text)
    return text


if __name__ == "__main__":
    # Without a schedule: the same report from any program.
    print(hostd.Function.from_name("nightly", "report").remote(datetime.date.today()))
