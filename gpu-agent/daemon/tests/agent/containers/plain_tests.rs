//! Runs the supervisor's tests of plain jobs once more, in a container that has the node's programs.

use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::Arc;

use gpu_agent_daemon::protocol::{Assignment, AttemptLimits, ContainerPlan, IsolationPlan};
use specs::job::container::ContainerSpec;
use specs::job::files::WORK_FOLDER;
use specs::unit::Millis;

use super::{NODE_PROGRAMS, build_image, has_tools};
use crate::agent::support::directory;

thread_local! {
    /// The image of the test on this thread.
    static ARCHIVE: RefCell<Option<PathBuf>> = const { RefCell::new(None) };
}

/// Adds the container if the calling test is to run in one.
pub(crate) fn adapt(assignment: &Assignment) -> Assignment {
    let mut assignment = assignment.clone();
    let Some(archive) = ARCHIVE.with_borrow(Clone::clone) else { return assignment };
    // Tests exchange files with their jobs in the temporary directory.
    let temporary = std::env::temp_dir().canonicalize().unwrap().display().to_string();
    let mounts = vec!["/usr:ro".to_owned(), "/etc/alternatives:ro".to_owned(), temporary];
    let image = ContainerSpec::of(format!("oci-archive:{}", archive.display()));
    let spec = Arc::make_mut(&mut assignment.launch.spec);
    spec.container = Some(Box::new(ContainerSpec { mounts: mounts.clone(), ..image }));
    spec.require_features();
    assignment.isolation = Some(IsolationPlan {
        user_name: Some("root".into()),
        limits: AttemptLimits { memory_mib: 64, share_ppm: 1_000_000, ..AttemptLimits::default() },
        ..IsolationPlan::default()
    });
    assignment.container = Some(ContainerPlan {
        runtime: "runc".into(),
        maps_ids: true,
        allowed_mounts: mounts,
        cdi_directories: Vec::new(),
        cdi_devices: Vec::new(),
        allows_docker_images: false,
        pull_stall_max: Millis(300_000),
        seccomp_filter: None,
    });
    assignment
}

/// The path at which the job of the calling test sees its work folder.
pub(crate) fn work_folder(on_node: PathBuf) -> PathBuf {
    if ARCHIVE.with_borrow(Option::is_some) { WORK_FOLDER.into() } else { on_node }
}

fn in_container(test: fn()) {
    if !has_tools() {
        return;
    }
    let (_guard, folder) = directory();
    build_image(&folder.join("image.tar"), "{}", &[NODE_PROGRAMS]);
    ARCHIVE.set(Some(folder.join("image.tar")));
    test();
    ARCHIVE.set(None);
}

macro_rules! again {
    ($($module:ident::$test:ident,)*) => {$(
        #[test]
        fn $test() {
            in_container(crate::agent::$module::$test);
        }
    )*};
}

again! {
    supervisor::death_by_signal_is_reported_as_in_a_shell,
    supervisor::the_exit_code_is_the_tasks_own,
    supervisor::missing_command_exits_with_127,
    supervisor::a_command_that_cannot_be_executed_exits_with_126,
    supervisor::output_is_captured_and_input_is_empty,
    supervisor::task_gets_its_rank_but_not_the_agents_environment,
    supervisor::failed_task_ends_the_others,
    supervisor::no_descendant_outlives_a_stop,
    supervisor::no_descendant_outlives_its_task,
    supervisor::stop_sends_sigterm_first,
    supervisor::trainer_saves_behind_shells_and_filters,
    supervisor::data_loader_is_signalled_only_after_its_trainer_has_saved,
    supervisor::script_is_paused_while_its_trainer_saves_and_does_not_continue,
    supervisor::a_signal_before_the_limit_ends_neither_the_shell_nor_the_launcher_of_a_trainer,
    supervisor::process_orphaned_by_its_shell_gets_the_rest_of_the_grace_period,
    supervisor::ignored_stop_kills_after_the_grace_period,
    supervisor::the_time_limit_stops,
    supervisor::limit_signal_reaches_processes_with_a_handler,
    output::filters_finish_after_the_script_has_exited,
    output_files::files_and_logs_are_complete_when_the_attempt_ends,
    output_files::file_follows_the_output_to_the_end_of_a_stopped_job,
    environment::torchrun_gets_defaults_with_one_task_per_node,
    environment::exported_shell_functions_reach_the_task,
}
