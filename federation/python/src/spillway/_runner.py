"""Runs one call of an `Executor` on a node. It is uploaded beside cloudpickle and the files that `_calls.py` writes.

It uses only the syntax of Python 3.6, so that an old interpreter can report its version.

The submitter's script never runs here. A module with its pickled definitions replaces `__main__`.

The file `result` has a pickled dict of texts that every client can load, and then what `dump_result` writes for the
value or the exception.
"""

import json
import os
import pickle
import sys
import traceback
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

FOLDER = os.path.dirname(os.path.abspath(__file__))
MISSING_DEFINITION = (
    "hint: a job has only those classes and functions of the main script that its call refers to;"
    " name the missing one in the function, or pass it as an argument\n"
)


class ScriptSpec(ModuleSpec):
    """Names this file, which `multiprocessing` then runs in new processes. Relative imports stay the script's."""

    @property
    def parent(self) -> str:
        return sys.modules["__main__"].__package__ or ""


def main() -> int:
    with open(os.path.join(FOLDER, "calls.json")) as file:
        calls = json.load(file)
    version = f"{sys.version_info[0]}.{sys.version_info[1]}"
    if version != calls["python"]:
        print(
            f"the call was pickled by Python {calls['python']}, but {sys.executable} on the node is Python {version};"
            " choose another with `python=` or `image=`",
            file=sys.stderr,
        )
        return 1
    work_folder = os.path.dirname(FOLDER)
    sys.path[:0] = [FOLDER] + [os.path.normpath(os.path.join(work_folder, path)) for path in calls["path"]]
    try:
        value = call(calls["offsets"][int(os.environ.get("SPILLWAY_ARRAY_INDEX", "0"))])
    except BaseException as error:
        write_failure(error, summary(error))
        return 1
    try:
        write({}, value)
    except Exception as error:
        write_failure(None, f"cannot pickle the result: {summary(error)}")
        return 1
    return 0


def call(offset: int) -> object:
    function = load_script()
    with open(os.path.join(FOLDER, "arguments"), "rb") as file:
        file.seek(offset)
        args, kwargs = pickle.load(file)
    return function(*args, **kwargs)  # type: ignore[operator]


def load_script() -> object:
    """Replaces `__main__`, and returns the call's function."""
    script = ModuleType("__main__")
    script.__spec__ = ScriptSpec(f"{os.path.basename(FOLDER)}.runner", None)
    sys.modules["__main__"] = script
    with open(os.path.join(FOLDER, "function"), "rb") as file:
        unpickler = pickle.Unpickler(file)
        function = unpickler.load()
        for names in iter(unpickler.load, {}):
            vars(script).update(names)
    return function


def summary(error: BaseException) -> str:
    return "".join(traceback.format_exception_only(type(error), error)).strip()


def write_failure(error: "BaseException | None", text: str) -> None:
    """Reports the exception that is being handled."""
    header = {"summary": text, "traceback": traceback.format_exc()}
    if isinstance(error, AttributeError) and ("module '__main__'" in text or "module '_spillway.runner'" in text):
        header["traceback"] += MISSING_DEFINITION
    print(header["traceback"], end="", file=sys.stderr)
    try:
        write(header, error)
    except Exception:
        write(header, None)


def write(header: "dict[str, str]", value: object) -> None:
    # All tasks of a gang run the call, and the first one answers.
    if os.environ.get("RANK", "0") != "0":
        return
    partial = os.path.join(FOLDER, "result.partial")
    with open(partial, "wb") as file:
        pickle.dump(header, file)
        import_module("_spillway_pickling").dump_result(file, value)
    os.replace(partial, os.path.join(FOLDER, "result"))


if __name__ == "__main__":
    sys.exit(main())
elif __name__ == "__mp_main__":
    # `multiprocessing` builds the new process's `__main__` from these globals.
    load_script()
    globals().update(vars(sys.modules["__main__"]))
