"""Divides 12 by the setting `divisor`."""

import os
from pathlib import Path
from typing import Any

import hydra


def divide(config: Any) -> None:
    Path(f"quotient-{os.environ['SLURM_ARRAY_TASK_ID']}").write_text(str(12 // config.divisor))


if __name__ == "__main__":
    hydra.main(version_base=None)(divide)()
