"""Hints for an exception that says a module or a file is not in the container.

Standard library only: the runner, the SDK and the daemon use it.
"""

PACKAGES = {
    "bs4": "beautifulsoup4",
    "Bio": "biopython",
    "cv2": "opencv-python-headless",
    "dateutil": "python-dateutil",
    "dotenv": "python-dotenv",
    "faiss": "faiss-cpu",
    "fitz": "pymupdf",
    "git": "GitPython",
    "hydra": "hydra-core",
    "jwt": "PyJWT",
    "PIL": "pillow",
    "skimage": "scikit-image",
    "sklearn": "scikit-learn",
    "umap": "umap-learn",
    "yaml": "PyYAML",
}
"""Modules whose package on PyPI has another name."""

FILE_HINT = (
    "a container has only the files of its image and its volumes;"
    " add one of yours with .add_local_file(PATH, REMOTE_PATH) or .add_local_dir(…)"
)


def package_of(module: str) -> str:
    """What pip installs to give this module, most likely."""
    top = module.partition(".")[0]
    return PACKAGES.get(top, top)


def install_hint(module: str) -> str:
    """For a module that the image lacks."""
    return f"add it to the image, for example with .pip_install({package_of(module)!r})"


def hint_for(kind: str, message: str) -> str:
    """For an exception that is known by the name of its class and its text; mostly empty."""
    words = message.split("'")
    if kind == "ModuleNotFoundError" and len(words) == 3 and "." not in words[1]:
        return install_hint(words[1])
    return FILE_HINT if kind == "FileNotFoundError" else ""
