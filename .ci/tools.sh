# shellcheck shell=bash
# The directories into which .ci/install installs tools, and in which the suites look for them.
export FOCUS="${FOCUS:-/var/tmp/spillway-focus}"
export KUBERNETES="${KUBERNETES:-/var/tmp/spillway-kubernetes}"
export MODEL_SERVERS="${MODEL_SERVERS:-/opt/spillway-model-servers}"
export NOTEBOOKS="${NOTEBOOKS:-/opt/spillway-notebooks}"
export SEAWEEDFS="${SEAWEEDFS:-/opt/spillway-seaweedfs}"
export SLURM_TOOLS="${SLURM_TOOLS:-/opt/spillway-slurm-tools}"
export TRAINERS="${TRAINERS:-/opt/spillway-trainers}"
export WORKFLOWS="${WORKFLOWS:-/var/tmp/spillway-workflows}"
