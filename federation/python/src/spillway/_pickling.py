"""Pickles the main script's definitions: its classes and functions that `pickle` finds by name.

Arguments and results only name definitions. Loading a class by value would replace the methods of the existing class.
The runner uses this module too, so it imports nothing from this package.
"""

import functools
import marshal
import re
import struct
import sys
from types import CodeType, FunctionType, ModuleType
from typing import IO, Any, NewType, cast

import cloudpickle

# A result file ends with the offset of its definitions, and Python's major and minor version.
RESULT_TRAILER = struct.Struct("<QBB")

_CACHED_FUNCTION: type = type(functools.cache(len))
_DISPATCH_CODE: CodeType = cast(FunctionType, functools.singledispatch(len)).__code__
_DEFINITION_TYPES: tuple[Any, ...] = (type, FunctionType, _CACHED_FUNCTION, NewType)


class ValuePickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Pickles definitions by value. It adds those that it meets to `definitions`, under their global names."""

    def __init__(self, file: IO[bytes], definitions: dict[str, object]) -> None:
        super().__init__(file)
        self.definitions = definitions

    def reducer_override(self, value: Any) -> object:
        self.collect(value)
        kind: type = type(value)
        # Cloudpickle would drop the file's name, which tracebacks need.
        if kind is CodeType:
            return marshal.loads, (marshal.dumps(value),)
        if kind is _CACHED_FUNCTION and value.__module__ == "__main__":
            decorator = functools.lru_cache(**value.cache_parameters())
            return decorator, (value.__wrapped__,), vars(value)
        if kind is FunctionType and value.__code__ is _DISPATCH_CODE and value.__module__ == "__main__":
            return _reduce_dispatcher(value)
        if kind is NewType and value.__module__ == "__main__":
            return NewType, (value.__name__, value.__supertype__), vars(value)
        # It has a lock before Python 3.12.
        if kind is functools.cached_property:
            return kind, (value.func,), {"attrname": value.attrname}
        reduced = super().reducer_override(value)
        if reduced is not NotImplemented and reduced[0] is cloudpickle.cloudpickle._make_skeleton_class:
            # Cloudpickle would drop both, and pickles of instances would not match the original class.
            class_body = reduced[1][3]
            attributes = reduced[2][0]
            attributes["__qualname__"] = value.__qualname__
            if vars(value).get("__slots__"):
                class_body["__slots__"] = value.__slots__
        return reduced

    def collect(self, value: Any) -> bool:
        """Returns whether the value is a definition."""
        if not issubclass(type(value), _DEFINITION_TYPES) or getattr(value, "__module__", None) != "__main__":
            return False
        script = sys.modules["__main__"]
        qualified_name = getattr(value, "__qualname__", "")
        if find(script, qualified_name) is not value:
            return False
        name = qualified_name.partition(".")[0]
        self.definitions[name] = getattr(script, name)
        if isinstance(value, type):
            self.definitions.update(_annotation_types(value, script))
        return True


class NamePickler(ValuePickler):
    """Pickles definitions by name, as `pickle` does."""

    def reducer_override(self, value: Any) -> object:
        return NotImplemented if self.collect(value) else super().reducer_override(value)


def dump_function(file: IO[bytes], function: object, definitions: dict[str, object]) -> None:
    """Writes the function, and then dicts of global names until an empty one. The pickles share their memo."""
    script = sys.modules["__main__"]
    pickler = ValuePickler(file, definitions)
    # The script's functions get the namespace of the loading process's `__main__` as their globals.
    pickler.globals_ref[id(vars(script))] = _MainNamespace()
    pickler.dump(function)
    pickler.dump({name: vars(script)[name] for name in ("__name__", "__file__", "__package__") if name in vars(script)})
    written: set[str] = set()
    while remaining := {name: value for name, value in definitions.items() if name not in written}:
        pickler.dump(remaining)
        written.update(remaining)
    pickler.dump({})


def dump_result(file: IO[bytes], value: object) -> None:
    """Writes the value, its definitions for a program that lacks them, and the trailer."""
    definitions: dict[str, object] = {}
    NamePickler(file, definitions).dump(value)
    offset = file.tell()
    try:
        ValuePickler(file, {}).dump(definitions)
    except Exception:
        # A method may use a global that the call has set to an open file. The submitter can still load the value.
        file.seek(offset)
        file.truncate()
        cloudpickle.dump({}, file)
    file.write(RESULT_TRAILER.pack(offset, *sys.version_info[:2]))


def find(namespace: object, qualified_name: str) -> object:
    """Returns `None` for an unknown name."""
    for name in qualified_name.split("."):
        namespace = getattr(namespace, name, None)
    return namespace


def _reduce_dispatcher(function: Any) -> tuple[object, ...]:
    # A local function is pickled by value, so the job does not import this package.
    def register(dispatcher: Any, registry: dict[type, object]) -> None:
        for kind, implementation in registry.items():
            dispatcher.register(kind, implementation)

    return functools.singledispatch, (function.__wrapped__,), dict(function.registry), None, None, register


def _annotation_types(owner: type, script: ModuleType) -> dict[str, object]:
    """The globals that `get_type_hints` needs, except those of packages that the node may lack."""
    types: dict[str, object] = {}
    for name in re.findall(r"(?<![\w.])\w+", repr(list(vars(owner).get("__annotations__", {}).values()))):
        value = vars(script).get(name)
        if isinstance(value, ModuleType):
            module = value.__name__
        elif isinstance(value, type) or type(value).__module__ == "typing":
            module = value.__module__
        else:
            continue
        if module == "__main__" or module.partition(".")[0] in sys.stdlib_module_names:
            types[name] = value
    return types


class _MainNamespace:
    def __reduce__(self) -> tuple[Any, ...]:
        return vars, (sys.modules["__main__"],)
