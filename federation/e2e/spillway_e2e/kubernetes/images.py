"""Builds image archives without a registry."""

import hashlib
import io
import json
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

C_LIBRARY_PARTS = ["libdl.so.2", "libm.so.6", "libpthread.so.0", "libresolv.so.2", "librt.so.1", "libutil.so.1"]


def busybox_tree(root: Path) -> None:
    """A root file system without a C library."""
    for folder in ["bin", "etc", "srv", "tmp"]:
        (root / folder).mkdir(parents=True)
    (root / "tmp").chmod(0o1777)
    (root / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\n")
    (root / "srv/from-image").touch()
    shutil.copy("/bin/busybox", root / "bin")
    for name in subprocess.check_output(["/bin/busybox", "--list"], text=True).split():
        if name != "busybox":
            (root / "bin" / name).symlink_to("busybox")


def agent_tree(root: Path) -> None:
    """A root file system with only `gpu-agent` and its libraries."""
    program = str(shutil.which("gpu-agent"))
    (root / "bin").mkdir(parents=True)
    subprocess.run(["strip", "-o", root / "bin/gpu-agent", program], check=True)
    add_libraries(root, program)


def add_libraries(root: Path, program: str) -> None:
    """Copies the program's libraries, and the parts of the C library that other programs load."""
    libraries = [Path(it) for it in re.findall(r"/\S+", subprocess.check_output(["ldd", program], text=True))]
    libc = next(path for path in libraries if path.name.startswith("libc.so"))
    for path in [*libraries, *(libc.with_name(name) for name in C_LIBRARY_PARTS)]:
        target = root / path.relative_to("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, target)


def layer_of(root: Path) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        archive.add(root, ".")
    return buffer.getvalue()


def write_image(path: Path, name: str, layer: bytes, **settings: object) -> None:
    """Writes the format of `docker save`. The settings are fields of the image's configuration."""
    configuration = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[subprocess.getoutput("uname -m")],
        "os": "linux",
        "config": {"Env": ["PATH=/usr/bin:/bin", "FROM_IMAGE=yes"], **settings},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    files = {
        "layer.tar": layer,
        "config.json": json.dumps(configuration).encode(),
        "manifest.json": json.dumps(manifest).encode(),
    }
    with tarfile.open(path, "w") as archive:
        for file, content in files.items():
            entry = tarfile.TarInfo(file)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
