#!/bin/bash
#SBATCH -N 2
#SBATCH --ntasks-per-node 2
#SBATCH -c1
#SBATCH --gpus-per-node=4
echo "$SLURM_NTASKS $SLURM_NTASKS_PER_NODE $SLURM_TASKS_PER_NODE $SLURM_CPUS_PER_TASK $SLURM_CPUS_ON_NODE"
srun --cpu-bind=none sh -c 'echo "rank $SLURM_PROCID of $SLURM_NTASKS, local $SLURM_LOCALID, node $SLURM_NODEID"'
echo input | srun -n2 -l cat
srun sh -c 'exit $((SLURM_PROCID * 2))'
