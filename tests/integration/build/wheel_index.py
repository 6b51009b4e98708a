"""A package index with small wheels, and a comparison of the images that are made of them."""

import base64
import hashlib
import http.server
import io
import marshal
import re
import tarfile
import zipfile
from posixpath import basename

SITE = "/usr/local/lib/python3.11/dist-packages"


def wheel(name, version, files, *, metadata=""):
    """A wheel's file name and bytes; a path that ends in ``*`` is executable."""
    info = f"{name}-{version}.dist-info"
    files = {
        **{path.replace("@", f"{name}-{version}"): text for path, text in files.items()},
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{metadata}",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    data, rows = io.BytesIO(), []
    with zipfile.ZipFile(data, "w", zipfile.ZIP_DEFLATED) as archive:
        for path, text in files.items():
            entry = zipfile.ZipInfo(path.rstrip("*"))
            entry.external_attr = (0o100755 if path.endswith("*") else 0o100600) << 16
            archive.writestr(entry, text)
            hashed = base64.urlsafe_b64encode(hashlib.sha256(text.encode()).digest()).rstrip(b"=")
            rows.append(f'"{entry.filename}",sha256={hashed.decode()},{len(text.encode())}\n')
        archive.writestr(f"{info}/RECORD", "".join(rows) + f"{info}/RECORD,,\n")
    return f"{name}-{version}-py3-none-any.whl", data.getvalue()


def sdist(name):
    """A source package whose build needs no other package."""
    built, data = wheel(name, "1", {f"{name}.py": "BUILT = True\n"})
    files = {
        "pyproject.toml": '[build-system]\nrequires=[]\nbuild-backend="b"\nbackend-path=["."]\n',
        "PKG-INFO": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n",
        "b.py": "def build_wheel(to, *_, **__):\n"
        f"    open(to + '/{built}', 'wb').write({data!r})\n    return '{built}'\n",
    }
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as tar:
        for path, text in files.items():
            entry = tarfile.TarInfo(f"{name}-1/{path}")
            entry.size = len(text)
            tar.addfile(entry, io.BytesIO(text.encode()))
    return f"{name}-1.tar.gz", packed.getvalue()


TOOL = {
    "tool/__init__.py": "def main():\n    print('tool', 2)\n" + "# so that it is a blob\n" * 99,
    "tool/deep/er/names.py": '"""Said."""\nassert True\nDASH = "\\N{EM DASH}"\n',
    "tool/python2.py": "print 'does not compile'\n",
    "tool/empty.py": "",
    "tool/run.sh*": "#!/bin/sh\n",
    "tool/with space, é.txt": "x" * (3 << 20),
    "single.py": "ONE = 1\n",
    "@.data/scripts/old-style*": "#!python\nprint('old')\n",
    "@.data/data/share/tool/notes.txt": "notes\n",
    "@.data/headers/tool.h": "int tool;\n",
    "@.data/purelib/moved.py": "MOVED = 1\n",
    "@.dist-info/entry_points.txt": "[console_scripts]\ntool = tool:main\n",
}
NEEDS = 'Requires-Dist: needed\nProvides-Extra: more\nRequires-Dist: more; extra == "more"\n'
PACKAGES = dict(
    [
        wheel("tool", "1", {"tool/__init__.py": "", "tool/gone/a.py": "", "single.py": "ONE = 0"}),
        wheel("tool", "2", TOOL, metadata=NEEDS),
        wheel("needed", "1", {"space/needed.py": "N = 1\n"}),
        wheel("more", "1", {"space/more.py": "M = 1\n"}),
        wheel("plain", "1", {"plain.py": "VALUE = 'honest'\n"}),
        wheel("clash", "1", {"@.data/purelib/plain.py": "VALUE = 'clash'\n"}),
        wheel("odd", "1", {"odd/../odd.py": "ODD = 1\n"}),
        sdist("source"),
    ]
)


def index_of(packages, downloads):
    """A handler for the simple repository API, which notes the files that it sends.

    A package whose key is ``DIRECTORY/FILE`` belongs to a further index below that directory.
    """

    class Index(http.server.BaseHTTPRequestHandler):
        def do_HEAD(self):
            name = self.path.strip("/")
            links = (
                f'<a href="/{file}#sha256={hashlib.sha256(data).hexdigest()}">{basename(file)}</a>'
                for file, data in packages.items()
                if re.sub("[_.]", "-", file.partition("-")[0].lower()) == name
            )
            body = packages.get(name) or "".join(links).encode()
            self.send_response(200)
            self.send_header(
                "Content-Type", "binary/octet-stream" if name in packages else "text/html"
            )
            self.send_header("Content-Length", str(len(body)))
            if name.endswith(".tar.gz"):  # Else uv builds it every time.
                self.send_header("Cache-Control", "max-age=9999")
            self.end_headers()
            if self.command == "GET":
                downloads.extend({name} & packages.keys())
                self.wfile.write(body)

        do_GET = do_HEAD

        def log_message(self, *args):
            pass

    return Index


def files_of(workshop, image):
    """All of an image but times. Bytecode stands for its code, and must fit its source."""
    tree, found = workshop.images.tree(image), {}
    base = workshop.images.tree(workshop.base)
    for path, node in tree.walk():
        content = node.digest or node.inline or node.target
        if path.endswith(b".pyc") and base.lookup(path) is None:
            data = workshop.read(image, path.decode())
            source = tree.lookup(re.sub(rb"__pycache__/(.*)\.cpython-\d+\.pyc", rb"\1.py", path))
            head = (0, source.mtime_ns // 10**9, source.size)
            assert data[4:16] == b"".join(each.to_bytes(4, "little") for each in head), path
            code = marshal.loads(data[16:])
            content = (data[:4], code, code.co_filename)
        found[path.decode()] = (oct(node.mode), node.uid, node.gid, node.xattrs, content)
    return found


def differences(workshop, image, other):
    """The paths at which two images differ, with what each has there."""
    ours, theirs = files_of(workshop, image), files_of(workshop, other)
    return {
        path: (ours.get(path), theirs.get(path))
        for path in ours.keys() | theirs.keys()
        if ours.get(path) != theirs.get(path)
    }
