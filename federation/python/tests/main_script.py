"""A user's script without a main guard. It prints the ids of a call, a failed call and a call without a class."""

import dataclasses
import enum
import functools
import multiprocessing
import pickle
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Literal, NamedTuple, NewType, get_type_hints

import spillway

Steps = NewType("Steps", int)
offset = 0


class Mode(enum.Enum):
    FAST = 1


class Point(NamedTuple):
    x: int


@dataclasses.dataclass(slots=True)
class Settings:
    @dataclasses.dataclass(frozen=True)
    class Schedule:
        steps: Steps

        @functools.cached_property
        def half(self) -> int:
            return self.steps // 2

    mode: Mode
    point: Point
    schedule: Schedule

    def shifted(self) -> int:
        return factorial(self.schedule.half) + offset


class Optimizer:
    pass


class Arguments:
    precision: "Literal['half']"
    optimizers: list["Optimizer"]


@functools.singledispatch
def count(value: object) -> int:
    return 1


@count.register(list)
def _(values: list[object]) -> int:
    return sum(map(count, values))


class Diverged(Exception):
    pass


@functools.cache
def factorial(number: int) -> int:
    return number * factorial(number - 1) if number else 1


def set_offset(value: int) -> None:
    global offset
    offset = value


def diverge() -> None:
    raise Diverged("loss")


def train(settings: object) -> object:
    Path("saved").write_bytes(pickle.dumps(settings))
    assert len(get_type_hints(Arguments)) == 2
    for method in ["fork", "spawn", "forkserver"]:
        with ProcessPoolExecutor(1, multiprocessing.get_context(method), set_offset, (10,)) as workers:
            assert workers.submit(settings.shifted).result() == 16  # type: ignore[attr-defined]
            assert workers.submit(factorial, 4).result() == 24
            assert workers.submit(count, [0, [0, 0]]).result() == 3
            assert isinstance(workers.submit(diverge).exception(), Diverged)
    return pickle.loads(Path("saved").read_bytes())


settings = Settings(Mode.FAST, Point(1), Settings.Schedule(Steps(6)))
with spillway.Executor(spec={"outputs": "saved"}) as pool:
    trained = pool.submit(train, settings)
    failed = pool.submit(diverge)
    incomplete = pool.submit(pickle.loads, pickle.dumps(settings))
    assert trained.result() == settings
    assert pickle.loads(trained.job.download("saved").read_bytes()) == settings
assert isinstance(failed.exception(), Diverged)
set_offset(1)
assert settings.shifted() == 7, "a result must not replace the methods of this script's classes"
print(trained.job.id, failed.job.id, incomplete.job.id)
