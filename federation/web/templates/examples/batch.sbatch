#!/bin/bash
#SBATCH --job-name=batch
#SBATCH --ntasks=2
#SBATCH --gpus-per-task=1
#SBATCH --time=10

srun bash -c 'echo "task $SLURM_PROCID has GPU $CUDA_VISIBLE_DEVICES"'
