#!/usr/bin/env bash
# Installs CPU builds of the frameworks that the examples use. Needs micromamba, and mmdebstrap for the image.
#
#   install.sh DIR
#
# Jobs run as users from the pool, so DIR has to be readable by all and not below /tmp.
set -euo pipefail
readonly prefix="${1:?usage: install.sh DIR}"
micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge \
    python=3.12 pip 'pytorch=*=cpu_generic*' openmpi=5 mpi4py
"$prefix/bin/pip" install --quiet \
    accelerate deepspeed fastapi jax joblib jupyterlab lightning ninja ray tensorboard transformers uvicorn mypy ruff
# An environment holds one MPI.
micromamba create --yes --quiet --prefix "$prefix/mpich" --channel conda-forge python=3.12 mpich mpi4py
micromamba create --yes --quiet --prefix "$prefix/openmpi4" --channel conda-forge python=3.12 openmpi=4 mpi4py
"$(dirname "$0")/../../../../gpu-agent/daemon/tests/images/build.sh" "$prefix/debian.tar" '{}' \
    'mmdebstrap --quiet --variant=apt --include=openmpi-bin,python3-mpi4py,python3-pip,python-is-python3 bookworm .'
