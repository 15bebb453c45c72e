#!/bin/bash
#SBATCH --nodes=2 --ntasks-per-node=2 --gpus-per-task=1 --job-name=streams
both='echo "out $SLURM_PROCID on $SLURM_NODEID with $SLURM_GTIDS"; echo "err $SLURM_PROCID" >&2'
srun -l -m cyclic -o %x_%s_%2t.out -e node%n.err sh -c "$both"
srun -o common.out echo truncated
srun -o common.out sh -c "$both"
srun -o common.out --open-mode=append echo appended
srun -o 2 sh -c "$both"
srun -o none sh -c "$both"
srun -l -i node1.err cat
echo input | srun -l -i 3 sh -c '[ "$SLURM_PROCID" != 3 ] || cat'
srun -D work -o inside%t.out sh -c 'echo "${PWD##*/}"'
A=1 B=2 srun -N1 -n1 --export=A,C=3 /bin/sh -c 'echo "$A,$B,$C,$FROM_CALLER"'
A=1 srun -N1 -n1 --export=ALL,A=2,C=3 sh -c 'echo "$A,$C,$FROM_CALLER"'
printf '%s\n' '1,3 echo odd %t %o' '* echo other' >programs
srun -l --multi-prog programs last
printf '%s\n' '#!/bin/sh' 'echo "export FROM_PROLOG=a $SLURM_PROCID"' >prolog
chmod +x prolog
srun --task-prolog="$PWD/prolog" printenv FROM_PROLOG
srun -N1 -n1 --pty -A other -p other --comment=text echo "options of allocations are ignored"
echo "$(srun sh -c 'echo "$SLURM_NODEID $CUDA_VISIBLE_DEVICES"' | grep -v , | sort -u | wc -l) GPUs"
