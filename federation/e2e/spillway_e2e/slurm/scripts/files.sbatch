#!/usr/bin/env python3
#SBATCH --job-name=files
#SBATCH --chdir=work
#SBATCH -o %x-%u.out
#SBATCH -e %x.%j.err
#SBATCH --open-mode=append
#SBATCH --export=ALL,EXTRA=1
#SBATCH --no-requeue --gres=gpu:1
import os
import sys

print(os.path.basename(os.getcwd()), os.environ["EXTRA"], os.environ["FROM_CALLER"], sys.argv[1:])
print("to stderr", file=sys.stderr)
