#!/usr/bin/env bash
# Installs PSI/J, Snakemake and Open MPI. Needs micromamba.
#
#   install.sh DIR
#
# PSI/J's tests are not in its package. Check out the tag 0.9.11 of ExaWorks/psij-python as DIR/psij-python.
set -euo pipefail
readonly prefix="${1:?usage: install.sh DIR}"
micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge python=3.12 pip openmpi=5
"$prefix/bin/pip" install --quiet \
    psij-python==0.9.11 pytest pytest-timeout requests filelock \
    snakemake snakemake-executor-plugin-cluster-generic mypy ruff
