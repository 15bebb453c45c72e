"""Steps on an engine whose cluster has Pyxis. PYXIS names the plug-in, and enroot has to work for all users."""

import os
from functools import cache

from spillway_e2e.slurm.cluster import cluster
from spillway_e2e.slurm.container_lab import HERE, StepTest


@cache
def image() -> str:
    """Adds Pyxis to the cluster, and returns the option for a squashfs file."""
    (cluster().slurm.directory / "plugstack.conf").write_text(f"required {os.environ['PYXIS']} runtime_path=/dev/shm\n")
    cluster().lab.shell("""
        mkdir -p rootfs/bin rootfs/etc rootfs/tmp
        cp /bin/busybox rootfs/bin
        rootfs/bin/busybox --install rootfs/bin
        echo root:x:0:0::/root:/bin/sh >rootfs/etc/passwd
        echo root:x:0: >rootfs/etc/group
        printf '%s\\n' PATH=/bin A=image B=image >rootfs/etc/environment
        mksquashfs rootfs image.sqsh -quiet -no-progress
    """)
    return f"--container-image={cluster().lab.directory}/image.sqsh"


class Pyxis(StepTest):
    def test_layout_streams_and_exit_codes_are_those_of_any_step(self) -> None:
        self.use_engine()
        self.check_tasks(f"{image()} --mpi=pmix")

    def test_the_variables_of_the_image_win_unless_they_are_named(self) -> None:
        self.use_engine()
        self.check_variables(image())

    def test_directives_run_the_whole_script_in_the_image(self) -> None:
        self.use_engine()
        self.check_whole_script(image())

    def test_cancelled_tasks_have_time_to_save(self) -> None:
        self.use_engine()
        self.check_stop(f"{image()} {HERE}")

    def test_tasks_end_with_their_lease(self) -> None:
        self.check_fencing(f"{image()} {HERE}")

    def test_a_step_reports_the_error_of_pyxis(self) -> None:
        self.use_engine()
        self.assertRegex(self.output(f"srun {image()}.missing true"), "(?s)pyxis: .*Slurm has not started the step")
