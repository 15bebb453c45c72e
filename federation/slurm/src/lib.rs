//! Slurm's options, batch scripts and commands, for clients and agents.
