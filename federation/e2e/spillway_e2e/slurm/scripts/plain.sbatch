#!/bin/sh
#SBATCH -J first   # The last name counts.
#SBATCH --job-name="plain job"
#SBATCH --time=5:00 --mem 500
#SBATCH --mail-type=END
echo "$SLURM_JOB_NAME: $# arguments: $1, $2; caller: $FROM_CALLER; user: $(id -un)"
#SBATCH --nodes=2
echo "nodes: $SLURM_JOB_NUM_NODES; tasks: ${SLURM_NTASKS-unset}; GPUs: ${SLURM_GPUS_ON_NODE-none} [$CUDA_VISIBLE_DEVICES]"
[ "$PWD" = "$SLURM_SUBMIT_DIR" ] && [ -e "slurm-$SLURM_JOB_ID.out" ] && echo "in the directory of the submission"
echo "to stderr" >&2
exit 3
