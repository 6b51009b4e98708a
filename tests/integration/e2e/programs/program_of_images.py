"""Images that install with uv and call functions while they are built."""

import os

import hostd

LIMIT = 3


def numbers(count):
    return list(range(min(count, LIMIT)))


def prepare(count, suffix=""):
    import six  # installed by the step before

    assert os.environ["KEY"] == "open sesame"
    with open("/prepared", "w") as file:
        file.write(f"{numbers(count)}{suffix} {six.__name__} {os.environ['WHO']}")


key = hostd.Secret.from_dict({"KEY": "open sesame"})
image = (
    hostd.Image.debian_slim()
    .uv_pip_install("six")
    .run_function(prepare, args=(9,), kwargs={"suffix": "!"}, env={"WHO": "me"}, secrets=[key])
    .run_commands('test "$KEY $WHO" = "open sesame you"', env={"WHO": "you"}, secrets=[key])
    .run_commands('test -z "$KEY$WHO"')
)
app = hostd.App("images", image=image)


@app.function()
def read():
    with open("/prepared") as file:
        return file.read(), os.path.exists("/run/hostd/source")
