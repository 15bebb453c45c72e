"""Pickles calls, and divides them into arrays."""

import io
import json
import py_compile
import sys
import tempfile
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any

import cloudpickle

from ._pickling import NamePickler, dump_function

# The folder of the runner and its files, in the job's work folder.
FOLDER = "_spillway"
RUNNER = f"{FOLDER}/runner.py"
RESULT = f"{FOLDER}/result"
# Every call's job has this label.
EXECUTOR_LABEL = "spillway.executor"

ARRAY_CALLS_MAX = 10_000
# Every element of an array downloads the arguments of all. So they are limited, and large ones get their own job.
ARRAY_BYTES_MAX = 16 << 20
SHARED_CALL_BYTES_MAX = 1 << 20

Arguments = tuple[tuple[Any, ...], Mapping[str, Any]]


@dataclass
class Batch:
    """The calls of one array."""

    function_file: Path
    arguments_file: Path
    # For each call, its position among all calls, and the offset of its pickle in `arguments_file`.
    positions: list[int] = field(default_factory=list)
    offsets: list[int] = field(default_factory=list)
    size: int = 0

    def fits(self, pickled: bytes) -> bool:
        return len(self.positions) < ARRAY_CALLS_MAX and self.size + len(pickled) <= ARRAY_BYTES_MAX

    def add(self, position: int, pickled: bytes) -> None:
        self.positions.append(position)
        self.offsets.append(self.size)
        with self.arguments_file.open("ab") as file:
            self.size += file.write(pickled)

    def entries(self, upload: Path | None) -> dict[str, Path]:
        """The files that the runner needs, by their names in the archive."""
        index = self.arguments_file.with_suffix(".json")
        version = f"{sys.version_info.major}.{sys.version_info.minor}"
        index.write_text(json.dumps({"python": version, "path": _import_path(upload), "offsets": self.offsets}))
        sources = sorted(Path(cloudpickle.__file__).parent.glob("*.py"))
        compiled = index.with_name(f"cloudpickle.{sys.implementation.cache_tag}.pyc")
        compiled.write_bytes(_cloudpickle_bytecode())
        return {
            RUNNER: Path(__file__).with_name("_runner.py").resolve(),
            f"{FOLDER}/_spillway_pickling.py": Path(__file__).with_name("_pickling.py").resolve(),
            f"{FOLDER}/calls.json": index,
            f"{FOLDER}/function": self.function_file,
            f"{FOLDER}/arguments": self.arguments_file,
            **{f"{FOLDER}/cloudpickle/{source.name}": source.resolve() for source in sources},
            f"{FOLDER}/cloudpickle/__pycache__/{compiled.name}": compiled,
        }


def pickle_calls(folder: Path, function: Callable[..., object], calls: Iterable[Arguments]) -> list[Batch]:
    """Writes the pickles into `folder`."""
    function_file = folder / "function"
    definitions: dict[str, object] = {}
    batches = []
    shared = None
    for position, arguments in enumerate(calls):
        pickled = _dumps(arguments, definitions)
        is_small = len(pickled) <= SHARED_CALL_BYTES_MAX
        if is_small and shared is not None and shared.fits(pickled):
            shared.add(position, pickled)
            continue
        batch = Batch(function_file, folder / f"arguments-{position}")
        batch.add(position, pickled)
        batches.append(batch)
        if is_small:
            shared = batch
    with function_file.open("wb") as file:
        dump_function(file, function, definitions)
    return batches


def _dumps(value: object, definitions: dict[str, object]) -> bytes:
    buffer = io.BytesIO()
    NamePickler(buffer, definitions).dump(value)
    return buffer.getvalue()


@cache
def _cloudpickle_bytecode() -> bytes:
    """Compiling it takes a third of a short call's time. It is not checked against modification times."""
    source = str(Path(cloudpickle.__file__).with_name("cloudpickle.py"))
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "cloudpickle.pyc")
        mode = py_compile.PycInvalidationMode.UNCHECKED_HASH
        py_compile.compile(source, str(file), doraise=True, optimize=0, invalidation_mode=mode)
        return file.read_bytes()


def _import_path(upload: Path | None) -> list[str]:
    """The folders of the upload from which this process imports, and then the upload itself."""
    folders = [Path(entry).resolve() for entry in sys.path]
    inside = [str(folder.relative_to(upload)) for folder in folders if upload and folder.is_relative_to(upload)]
    return list(dict.fromkeys([*inside, "."]))
