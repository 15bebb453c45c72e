"""Jupyter's settings in a notebook's job, with the idle limit.

Jupyter's own limit counts the polling of an open tab as activity, and does not know about GPUs.
"""

import os
import shutil
import signal
import subprocess
import threading
import time
import warnings
from pathlib import Path
from typing import Any

from jupyter_server.serverapp import ServerApp
from tornado.web import OutputTransform

IDLE_SECONDS = int(os.environ["NOTEBOOK_IDLE_SECONDS"])
POLL_SECONDS = min(10, IDLE_SECONDS / 4)
BUSY_GPU_PERCENT = 5
ANNOUNCEMENT = Path(os.environ["SPILLWAY_CHECKPOINT_FILE"])


class TransferWatch(OutputTransform):  # type: ignore[misc]
    """Notes each piece of an upload or a download. Jupyter reports an upload only after its last piece."""

    last_piece = 0.0

    def __init__(self, request: Any) -> None:
        is_upload = request.method == "PUT" and request.path.startswith("/api/contents/")
        self.is_transfer = is_upload or request.path.startswith("/files/")
        self.transform_chunk(b"", finishing=False)

    def transform_chunk(self, chunk: bytes, finishing: bool) -> bytes:  # noqa: ARG002, FBT001
        if self.is_transfer:
            TransferWatch.last_piece = time.time()
        return chunk


def announce_save(**_: object) -> None:
    ANNOUNCEMENT.touch()


def has_busy_gpu() -> bool:
    gpus = os.environ.get("CUDA_VISIBLE_DEVICES")
    if not gpus:
        return False
    query = ["nvidia-smi", f"--id={gpus}", "--query-gpu=utilization.gpu", "--format=csv,noheader,nounits"]
    try:
        lines = subprocess.check_output(query, timeout=30).split()
    except (OSError, subprocess.SubprocessError):
        return False
    return any(line.isdigit() and int(line) >= BUSY_GPU_PERCENT for line in lines)


def runs_command(server: Any) -> bool:
    manager = server.web_app.settings.get("terminal_manager")
    shells = [terminal.ptyproc for terminal in manager.terminals.values()] if manager else []
    return any(os.tcgetpgrp(shell.fd) not in (0, shell.pid) for shell in shells)


def runs_cell(server: Any) -> bool:
    return any(kernel["execution_state"] == "busy" for kernel in server.kernel_manager.list_kernels())


def last_activity(server: Any) -> float:
    if runs_cell(server) or runs_command(server) or has_busy_gpu():
        return time.time()
    moments = [server.kernel_manager.last_kernel_activity, server.web_app.settings.get("terminal_last_activity")]
    # JupyterLab writes its workspace when the user opens or arranges something.
    files = [ANNOUNCEMENT, *Path.home().glob(".jupyter/lab/workspaces/*")]
    saves = [file.stat().st_mtime for file in files if file.exists()]
    return max([TransferWatch.last_piece, *saves] + [float(moment.timestamp()) for moment in moments if moment])


def stop_when_idle(server: Any) -> None:
    active = time.time()
    while time.time() - active < IDLE_SECONDS:
        time.sleep(POLL_SECONDS)
        try:
            active = max(active, last_activity(server))
        except (AttributeError, OSError, RuntimeError, ValueError) as error:
            # The server is starting, or a kernel or a terminal has just ended.
            server.log.info("spillway: cannot tell whether the notebook is idle: %r", error)
            active = time.time()
    server.log.warning("spillway: the notebook stops, because it was idle for %d s", IDLE_SECONDS)
    os.kill(os.getpid(), signal.SIGTERM)


def configure(config: Any) -> None:
    config.ServerApp.ip = "127.0.0.1"
    config.ServerApp.port = int(os.environ["NOTEBOOK_PORT"])
    config.ServerApp.port_retries = 0
    config.ServerApp.root_dir = os.environ["HOME"]
    config.ServerApp.allow_root = True
    config.ServerApp.open_browser = False
    # The gateway has checked `Host`, and sends the token. An image must not turn that token off.
    config.ServerApp.allow_remote_access = True
    config.ServerApp.trust_xheaders = True
    config.IdentityProvider.token = os.environ["SPILLWAY_ENDPOINT_SECRET"]
    # A login shell would reset PATH, and so use another Python than the kernels.
    config.ServerApp.terminado_settings = {"shell_command": [shutil.which("bash") or "sh"]}
    config.ServerApp.tornado_settings.update({"transforms": [TransferWatch]})
    config.LabApp.news_url = None
    config.LabApp.check_for_updates_class = "jupyterlab.NeverCheckForUpdate"
    # The trash would be saved with the folder.
    config.FileContentsManager.delete_to_trash = False
    config.FileContentsManager.always_delete_dir = True
    config.FileContentsManager.post_save_hook = announce_save
    warnings.filterwarnings("ignore", "Overriding existing post_save_hook")


configure(globals()["c"])
if os.environ.get("PYTHONNOUSERSITE") == "server":
    del os.environ["PYTHONNOUSERSITE"]
if IDLE_SECONDS and ServerApp.initialized():
    threading.Thread(target=stop_when_idle, args=[ServerApp.instance()], daemon=True).start()
