"""Lists the entries of a folder that belong to an upload, by the rules of `federation job run --upload`."""

import os
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from pathspec import GitIgnoreSpec

from ._retry import LOG

IGNORE_FILE = ".spillwayignore"


def included(root: Path) -> Iterator[Path]:
    """Yields each folder before its entries. `root` is a resolved path."""
    in_repository = any((folder / ".git").exists() for folder in [root, *root.parents])
    rules = Rules(in_repository)
    for folder in reversed(root.parents):
        rules = rules.enter(folder)
    return _walk(root, rules, only_tracked=False)


def _walk(folder: Path, above: "Rules", only_tracked: bool) -> Iterator[Path]:
    rules = above.enter(folder)
    for path in sorted(folder.iterdir()):
        is_folder = path.is_dir() and not path.is_symlink()
        excluded = _decide(rules.own, path, is_folder)
        if excluded or path.name == ".git":
            continue
        ignored = only_tracked or (excluded is None and bool(_decide(rules.git + rules.exclude, path, is_folder)))
        if ignored and (rules.repository is None or path not in rules.repository.tracked):
            continue
        if excluded is None and path.is_dir() and _is_environment(path):
            LOG.warning("%s is a virtual environment, and is left out; create it in the job with `setup`", path)
            continue
        yield path
        if is_folder:
            yield from _walk(path, rules, only_tracked=ignored)


def _is_environment(folder: Path) -> bool:
    return (folder / "pyvenv.cfg").is_file() or (folder / "conda-meta").is_dir()


@dataclass(frozen=True)
class Pattern:
    """One line of an ignore file."""

    # The folder to which it is relative, with a final slash.
    base: str
    regex: re.Pattern[str]
    ignores: bool
    only_folders: bool
    # Whether it matches everything below a folder, as `*` and `data/**` do.
    is_open: bool

    def matches(self, path: Path, is_folder: bool) -> bool:
        if self.only_folders and not is_folder:
            return False
        # The expression also finds the entries of a matching folder, which would let `!data/` keep all below it.
        match = self.regex.search if self.is_open else self.regex.fullmatch
        return match(str(path).removeprefix(self.base)) is not None


class Repository:
    def __init__(self, top: Path) -> None:
        self.top = top

    @cached_property
    def tracked(self) -> set[Path]:
        """The files in the index, and the folders above them."""
        files = [self.top / name for name in self._git("ls-files", "-z", "--cached").split("\0") if name]
        folders = {file.parent for file in files}
        return {*files, *folders, *(above for folder in folders for above in folder.parents)}

    def exclude_file(self) -> Path:
        if (self.top / ".git").is_dir():
            return self.top / ".git/info/exclude"
        return self.top / self._git("rev-parse", "--git-path", "info/exclude").rstrip("\n")

    def _git(self, *arguments: str) -> str:
        # A repository's own configuration could name a program to run as its monitor.
        command = ["git", "-c", "core.fsmonitor=false", *arguments]
        overrides = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE")
        environment = {name: value for name, value in os.environ.items() if name not in overrides}
        try:
            done = subprocess.run(
                command, cwd=self.top, env=environment, stdin=subprocess.DEVNULL, capture_output=True, check=True
            )
        except (OSError, subprocess.CalledProcessError) as error:
            LOG.warning("`.gitignore` also excludes files that Git tracks in %s: %s", self.top, error)
            return ""
        return os.fsdecode(done.stdout)


@dataclass(frozen=True)
class Rules:
    """The patterns that apply in a folder. In each tuple, the first match decides."""

    upload_is_in_repository: bool
    own: tuple[Pattern, ...] = ()
    git: tuple[Pattern, ...] = ()
    exclude: tuple[Pattern, ...] = ()
    repository: Repository | None = None

    def enter(self, folder: Path) -> "Rules":
        git = self.git
        exclude = self.exclude
        repository = self.repository
        if (folder / ".git").exists():
            repository = Repository(folder)
            if self.upload_is_in_repository:
                git = exclude = ()
            exclude = _read(repository.exclude_file(), folder) + exclude
        own = _read(folder / IGNORE_FILE, folder) + self.own
        git = _read(folder / ".gitignore", folder) + git
        return Rules(self.upload_is_in_repository, own, git, exclude, repository)


def _decide(patterns: tuple[Pattern, ...], path: Path, is_folder: bool) -> bool | None:
    return next((pattern.ignores for pattern in patterns if pattern.matches(path, is_folder)), None)


def _read(file: Path, folder: Path) -> tuple[Pattern, ...]:
    """The file's patterns, the last one first."""
    if not file.is_file():
        return ()
    patterns = []
    for line in file.read_text("utf-8-sig", "surrogateescape").split("\n"):
        text = line if line.endswith("\\ ") else line.rstrip()
        name = text.removesuffix("/")
        try:
            parsed = GitIgnoreSpec.from_lines([name]).patterns
        except (ValueError, re.error) as error:
            LOG.warning("cannot parse a pattern in %s, so it has no effect: %s", file, error)
            continue
        is_open = name.endswith("/**") or name.removeprefix("!") in ("*", "**", "**/*", "/**/*")
        for it in parsed:
            if it.regex is not None and it.include is not None:
                patterns.append(Pattern(os.path.join(folder, ""), it.regex, it.include, name != text, is_open))
    return tuple(reversed(patterns))
