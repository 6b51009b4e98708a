"""Hints for an exception that says a module or a file is not in the container.

Standard library only: the runner, the SDK and the daemon use it.
"""

import sys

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
    "pkg_resources": "setuptools",
    "skimage": "scikit-image",
    "sklearn": "scikit-learn",
    "umap": "umap-learn",
    "yaml": "PyYAML",
}
"""Modules whose package on PyPI has another name."""
WELL_KNOWN = (
    *("accelerate", "aiohttp", "anndata", "boto3", "click", "dask", "diffusers", "einops"),
    *("fastapi", "flask", "flax", "gymnasium", "h5py", "httpx", "huggingface_hub", "jax", "joblib"),
    *("keras", "lightgbm", "lightning", "matplotlib", "networkx", "nltk", "numba", "numpy"),
    *("omegaconf", "openai", "optuna", "pandas", "peft", "polars", "psutil", "pyarrow", "pydantic"),
    *("pysam", "pytest", "pytorch_lightning", "rdkit", "requests", "rich", "safetensors", "scanpy"),
    *("scipy", "seaborn", "sentencepiece", "six", "statsmodels", "sympy", "tensorboard"),
    *("tensorflow", "tiktoken", "timm", "torch", "torchaudio", "torchvision", "tqdm"),
    *("transformers", "vllm", "wandb", "xarray", "xgboost"),
)
"""Hints name only these packages and those above. Any other module may be the user's own, and a
stranger may have its name on the index."""
UNKNOWN = "PACKAGE"
NOT_IN_EVERY_PYTHON = (
    "annotationlib",
    "compression",
    "concurrent.interpreters",
    "profiling",
    "string.templatelib",
    "tomllib",
)
"""The standard library has gained these modules since Python 3.9."""

FILE_HINT = (
    "a container has only the files of its image and its volumes;"
    " add one of yours with .add_local_file(PATH, REMOTE_PATH) or .add_local_dir(…)"
)


def package_of(module: str) -> str:
    """Return the package that gives a well-known module, or else a placeholder."""
    top = module.partition(".")[0]
    return PACKAGES.get(top, top if top in WELL_KNOWN else UNKNOWN)


def install_hint(module: str) -> str:
    """For a module that the image lacks."""
    if package_of(module) == UNKNOWN:
        return (
            f"if it is your own, add it with .add_local_python_source({module!r});"
            " otherwise add its package to the image with .pip_install(…)"
        )
    return f"add it to the image, for example with .pip_install({package_of(module)!r})"


def other_version_of(error: BaseException) -> str:
    """Name the package of which a pickle needs another version than this process has imported.

    Returns:
        Its name and the version here, such as ``numpy 1.24.4``. Empty if that is not the error.
    """
    words = str(error).split("'")
    module = ""
    if isinstance(error, ModuleNotFoundError) and "." in (error.name or ""):
        module = error.name or ""
    elif isinstance(error, AttributeError) and " on <module " in words[:-1]:
        module = words[words.index(" on <module ") + 1]
    elif isinstance(error, AttributeError) and words[0] == "module " and len(words) > 1:
        module = words[1]  # This is the wording of Python 3.14.
    top = module.partition(".")[0]
    version = getattr(sys.modules.get(top), "__version__", None)
    return f"{PACKAGES.get(top, top)} {version}" if isinstance(version, str) else ""


def same_version_hint(error: BaseException) -> str:
    """Return a hint if a package's version keeps a container from opening a pickle, or else ''."""
    if not (found := other_version_of(error)):
        return ""
    package = found.partition(" ")[0]
    return (
        f"the image has {found}, and the caller has another version; use the same on both sides,"
        f" for example with .pip_install('{package}==VERSION')"
    )


def hint_for(kind: str, message: str) -> str:
    """For an exception that is known by the name of its class and its text; mostly empty."""
    words = message.split("'")
    if kind == "ModuleNotFoundError" and len(words) == 3 and "." not in words[1]:
        return install_hint(words[1])
    return FILE_HINT if kind == "FileNotFoundError" else ""
