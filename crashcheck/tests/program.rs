//! End-to-end tests of recording and exploring. This binary is the harness, the workloads and the checkers.
//!
//! With a role in its environment it acts as a workload or checker. Otherwise it runs each case against the real
//! `crashcheck`. Without root and `/dev/fuse` the cases are counted as ignored.

use std::env;
use std::process::ExitCode;

use program::harness::{self, Case, skip};

mod common;

mod program {
    pub(crate) mod advice;
    pub(crate) mod basics;
    pub(crate) mod causes;
    pub(crate) mod circumstances;
    pub(crate) mod classes;
    pub(crate) mod cluster;
    pub(crate) mod containers;
    pub(crate) mod controls;
    pub(crate) mod corruption;
    pub(crate) mod escaping;
    pub(crate) mod fixture;
    pub(crate) mod forged_recordings;
    pub(crate) mod fuzz;
    pub(crate) mod go;
    pub(crate) mod hardening;
    pub(crate) mod harmless;
    pub(crate) mod harness;
    pub(crate) mod interpreters;
    pub(crate) mod ipc;
    pub(crate) mod isolation;
    pub(crate) mod judged;
    pub(crate) mod kills;
    pub(crate) mod metadata;
    pub(crate) mod mount;
    pub(crate) mod negative_controls;
    pub(crate) mod one_step;
    pub(crate) mod ordinary_user;
    pub(crate) mod output_limits;
    pub(crate) mod ptrace;
    pub(crate) mod reports;
    pub(crate) mod roles;
    pub(crate) mod scope;
    pub(crate) mod search;
    pub(crate) mod servers;
    pub(crate) mod sparse_files;
    pub(crate) mod stopped;
    pub(crate) mod subjects;
    pub(crate) mod unmapping;
    pub(crate) mod usage;
    pub(crate) mod verdicts;
}

/// Pairs each function with its path, which is the name of the case.
macro_rules! cases {
    ($($module:ident::$case:ident,)*) => {
        &[$((concat!(stringify!($module), "::", stringify!($case)), program::$module::$case)),*]
    };
}

/// The cases that run concurrently. A case that is in neither list is reported as dead code.
const PARALLEL: &[Case] = cases![
    advice::names_only_options_of_the_subcommand,
    basics::rename_without_sync_is_found,
    basics::file_sync_alone_can_lose_the_rename,
    basics::rename_with_both_syncs_passes,
    basics::options_take_units_stdin_and_tilde,
    basics::mapped_writes_are_recorded,
    basics::msync_covers_only_its_range,
    basics::io_uring_is_recorded,
    basics::write_that_missed_a_group_commit_is_found,
    basics::every_operation_is_recorded,
    basics::dsync_write_is_a_write_and_a_sync,
    basics::lookup_is_an_acknowledgement,
    basics::changes_by_the_checker_are_undone,
    basics::persistent_checker_gives_the_same_result,
    basics::same_seed_gives_the_same_states,
    basics::state_is_replayed,
    basics::recording_over_a_limit_is_not_measured,
    basics::failing_workload_is_reported,
    basics::unreadable_recording_is_rejected,
    basics::crash_during_recovery_is_found,
    basics::fail_fast_stops_at_the_first_failure,
    basics::undetected_sync_removals_are_reported,
    basics::injected_errors_are_followed_by_crashes,
    basics::interrupt_leaves_nothing_behind,
    basics::directory_can_stall_again_at_once,
    basics::program_may_be_inside_the_directory,
    basics::kill_leaves_nothing_behind,
    causes::every_needed_sync_is_named_and_no_other,
    causes::unanswered_question_confirms_nothing,
    causes::acknowledgements_are_never_reordered,
    causes::torn_page_gets_advice_for_pages,
    causes::truncation_within_a_block_is_not_atomic,
    causes::title_tells_the_error_and_old_baselines_match,
    causes::torn_overwrite_is_one_class_without_a_sync,
    causes::append_can_both_tear_and_lack_a_sync,
    causes::torn_write_does_not_hide_a_sync_with_the_same_message,
    causes::flaky_checker_is_its_own_verdict,
    causes::random_directories_match_the_baseline,
    causes::random_name_in_a_baseline_hides_no_other_file,
    causes::fault_in_many_files_is_explained_once,
    causes::narrow_races_and_incomplete_profiles_are_labelled,
    circumstances::checker_has_the_users_umask,
    circumstances::message_of_a_checker_is_no_timeout,
    circumstances::sync_covers_no_other_file_system,
    circumstances::link_that_only_the_sandbox_refuses_is_no_finding,
    circumstances::control_can_be_overridden,
    circumstances::pruning_misses_nothing_that_the_checker_sees,
    circumstances::spare_time_goes_to_pruned_states,
    circumstances::default_check_explains_what_it_finds_and_leaves_out,
    circumstances::endless_file_is_no_recording,
    circumstances::fdatasync_covers_a_truncation,
    circumstances::rename_before_the_write_fails_despite_a_later_sync,
    circumstances::empty_replacement_differs_from_a_new_file,
    circumstances::replacing_the_directory_ends_the_recording,
    circumstances::program_that_writes_only_elsewhere_is_not_accused,
    circumstances::finding_of_a_rerun_is_not_gone_without_one,
    circumstances::rerun_changes_nothing_outside_the_sandbox,
    classes::unsynced_mapping_is_one_class,
    classes::varying_messages_are_one_class,
    classes::random_file_names_match_the_baseline,
    classes::finding_lists_the_profiles_of_its_state,
    classes::torn_sectors_are_reported_separately,
    cluster::one_node_fails_while_another_runs,
    cluster::nothing_is_acknowledged_after_the_cut,
    cluster::seed_decides_what_is_lost,
    cluster::disk_faults_affect_one_node,
    cluster::a_marked_sector_is_unreadable_until_it_is_overwritten,
    cluster::nodes_join_network_namespaces,
    cluster::ordinary_user_keeps_ids_and_modes,
    cluster::bad_requests_are_refused,
    cluster::stalled_clients_delay_nobody,
    cluster::nothing_outlives_the_harness,
    cluster::incomplete_run_does_not_pass,
    containers::verdicts_need_no_flag,
    containers::root_without_sys_admin_gets_a_user_namespace,
    containers::directory_returns_after_a_signal,
    containers::next_run_puts_back_what_a_killed_one_left,
    containers::kill_between_two_moves_loses_nothing,
    containers::full_disk_is_no_finding,
    containers::directory_may_come_from_the_image,
    containers::server_shares_the_network,
    containers::what_cannot_work_names_the_options,
    containers::rerun_changes_nothing_outside,
    containers::directory_keeps_a_group_that_the_user_cannot_set,
    containers::recovery_that_writes_outside_is_not_accused,
    containers::failure_to_restore_is_no_pass,
    containers::shared_memory_of_others_is_no_write,
    containers::emulation_is_named,
    controls::correct_stores_pass,
    controls::repair_of_a_torn_state_is_explored,
    corruption::checksums_pass_and_their_absence_is_found,
    corruption::case_is_written_to_a_directory,
    corruption::finding_must_repeat_between_right_controls,
    corruption::server_that_exits_refuses_and_one_that_is_killed_crashes,
    corruption::no_wrapper_hides_the_crash_of_a_server,
    corruption::pass_needs_a_command_that_could_have_noticed,
    corruption::unsuitable_command_is_an_error,
    escaping::control_characters_never_reach_the_output,
    forged_recordings::replaced_directory_is_untouched,
    forged_recordings::foreign_recording_needs_at,
    forged_recordings::directory_name_is_quoted,
    forged_recordings::impossible_recording_is_rejected,
    forged_recordings::modes_grant_nothing,
    forged_recordings::second_recorder_is_refused,
    fuzz::finds_the_minimal_program,
    go::call_sites_in_every_kind_of_build,
    go::call_sites_through_cgo,
    hardening::needed_directories_are_not_mounted_over,
    hardening::working_directory_is_not_interpreted,
    hardening::small_recording_takes_little_memory,
    hardening::endless_renames_are_rejected,
    hardening::insecure_key_is_not_trusted,
    hardening::compressible_recording_round_trips,
    hardening::recorder_keeps_its_umask_and_follows_no_link,
    hardening::user_option_drops_privileges,
    hardening::mutated_recording_is_rejected_or_usable,
    hardening::root_commands_are_confined,
    hardening::states_are_written_as_the_checkers_user,
    harmless::file_moved_into_a_copy_is_kept,
    harmless::original_that_is_emptied_after_a_copy_is_kept,
    harmless::edit_at_a_path_of_the_checker_is_kept,
    harmless::edit_in_a_large_file_of_the_checker_is_kept,
    harmless::rerun_repeats_no_effect,
    harmless::rerun_sends_no_signal,
    harmless::recovery_that_needs_the_network_is_not_accused,
    harmless::files_saved_during_the_search_are_kept,
    harmless::file_moved_to_a_path_of_the_checker_is_kept,
    harmless::recovery_cannot_harm_what_a_link_leads_to,
    harmless::linked_data_under_usr_is_protected,
    harmless::further_link_is_protected_among_many,
    harmless::link_that_cannot_be_protected_is_refused,
    interpreters::call_sites_in_debug_rust,
    interpreters::call_sites_in_python,
    interpreters::call_sites_in_node,
    interpreters::fork_server_matches_a_fresh_process,
    ipc::no_boot_or_state_finds_earlier_objects,
    ipc::data_may_be_in_dev_shm,
    isolation::temporary_directories_are_private,
    isolation::mounts_in_temporary_directories_stay_visible,
    isolation::unrelated_mount_may_go_away,
    isolation::missing_overlay_is_reported,
    judged::overwritten_data_needs_a_judge,
    judged::pass_says_what_was_judged,
    judged::each_update_is_judged_by_itself,
    judged::guess_neither_accuses_nor_passes,
    judged::database_is_recognised_by_its_contents,
    judged::controls_run_without_a_home,
    judged::many_outside_files_hide_no_log,
    judged::long_log_with_acknowledged_lines_needs_a_judge,
    kills::orphan_does_not_ask_to_be_traced,
    metadata::states_have_what_the_program_saw,
    metadata::changes_apply_from_their_crash_point,
    metadata::boots_have_what_the_program_saw,
    metadata::checker_cannot_change_later_states,
    metadata::forged_recording_grants_nothing,
    mount::finds_only_the_injected_bug,
    mount::restarts_on_the_crash_state,
    mount::checks_acknowledgements_of_earlier_boots,
    mount::stops_all_nodes_at_once,
    mount::takes_several_directories,
    mount::hangs_syncs_and_flips_bits,
    mount::reacts_to_signals_and_renames,
    negative_controls::pass_names_the_control_that_was_caught,
    negative_controls::pass_names_a_control_that_was_missed,
    negative_controls::unrecognised_acknowledgements_do_not_pass,
    negative_controls::acknowledgement_is_not_dropped_silently,
    negative_controls::working_directory_and_failed_clone_are_recorded,
    negative_controls::fault_that_never_occurs_does_not_pass,
    negative_controls::fault_needs_a_sound_run_without_one,
    negative_controls::failures_with_all_syncs_detect_no_removal,
    negative_controls::program_that_cannot_write_is_named_before_the_checker,
    negative_controls::buffered_acknowledgements_are_pointed_out,
    negative_controls::data_outside_the_directory_does_not_pass,
    negative_controls::check_that_cannot_miss_a_write_does_not_pass,
    negative_controls::test_of_consistency_alone_passes,
    negative_controls::several_directories_are_recorded_together,
    negative_controls::mount_point_in_the_directory_does_not_pass,
    negative_controls::mount_and_fault_run_controls,
    negative_controls::cluster_node_with_its_data_outside_does_not_pass,
    one_step::finds_a_bug_without_a_checker,
    one_step::checks_a_command_that_runs_only_once,
    one_step::one_cause_in_several_files_is_explained_once,
    one_step::baseline_gives_no_pass_at_the_limit_of_classes,
    one_step::temporary_file_may_be_in_tmpdir,
    one_step::matches_record_and_explore,
    one_step::failed_or_idle_command_does_not_pass,
    one_step::example_in_the_usage_finds_a_bug,
    ordinary_user::keeps_their_ids_and_gains_no_capabilities,
    ordinary_user::missing_user_namespaces_are_explained,
    output_limits::checker_that_does_not_read_times_out,
    output_limits::unsolicited_answer_is_rejected,
    ptrace::records_the_same_steps_as_fuse,
    ptrace::records_concurrent_threads,
    ptrace::finds_mapped_writes_by_comparison,
    ptrace::io_uring_is_refused_or_not_measured,
    ptrace::write_to_a_closed_descriptor_acknowledges,
    ptrace::files_move_in_and_out,
    ptrace::needs_no_privileges,
    ptrace::leaves_nothing_behind,
    ptrace::missing_permission_is_an_error,
    ptrace::finding_has_the_call_site,
    ptrace::secondary_thread_may_exec,
    ptrace::changed_executable_gives_no_symbols,
    ptrace::no_stacks_omits_call_sites,
    reports::html_is_complete_and_self_contained,
    reports::every_verdict_is_reported,
    reports::finding_is_brief_and_its_command_replays_it,
    reports::broken_run_leaves_no_earlier_report,
    reports::full_disk_leaves_no_partial_output,
    reports::closed_output_changes_no_verdict,
    reports::unsynced_append_is_possible_under_every_profile,
    reports::sync_and_syncfs_are_recorded,
    reports::syncfs_of_another_file_system_is_ignored,
    reports::tracing_keeps_signals_and_exit_codes,
    scope::client_comes_first_and_can_be_searched_alone,
    scope::ignored_files_make_no_states,
    scope::pruning_changes_no_result,
    scope::pruning_does_not_change_which_states_a_budget_covers,
    search::expect_opens,
    search::expect_sqlite,
    search::expect_sqlite_needs_the_changed_database,
    search::expect_log_kv_and_consensus,
    search::baseline_accepts_only_known_findings,
    search::random_stage_ends_without_new_states,
    search::resume_continues_the_search,
    search::incomplete_search_does_not_pass,
    servers::finding_keeps_the_output,
    servers::each_state_has_its_own_network,
    servers::refusal_to_start_fails_the_state,
    servers::daemon_is_reported,
    servers::dying_server_is_reported,
    servers::reply_before_the_sync_is_found,
    sparse_files::holes_take_no_memory,
    sparse_files::limit_counts_all_data,
    subjects::run_without_privileges,
    subjects::die_with_crashcheck,
    unmapping::concurrent_unmapping_is_recorded,
    unmapping::endless_unmapping_times_out,
    unmapping::slow_executable_is_no_deadlock,
    usage::errors_suggest_a_fix,
    usage::help_begins_with_what_a_first_run_needs,
    usage::show_and_replay_print_json,
    usage::progress_and_colours_need_a_terminal,
    verdicts::a_known_leftover_hides_no_fault,
    verdicts::acknowledgement_after_a_released_sync_is_no_pass,
    verdicts::slow_client_that_then_waits_briefly_reveals_an_early_reply,
    verdicts::generated_programs_get_their_verdicts,
];

/// The cases that run alone. `kills` inspects the machine's loop devices. The others give crashcheck a time limit of a
/// few seconds or less, within which some work must get done.
const ALONE: &[Case] = cases![
    basics::broken_checker_is_a_harness_error,
    causes::cause_is_unconfirmed_when_time_runs_out,
    causes::short_budget_is_announced,
    causes::timeout_confirms_nothing,
    corruption::crashes_and_hangs_are_not_refusals,
    fuzz::broken_adapter_is_not_a_finding,
    kills::kill_at_any_moment_leaves_nothing_behind,
    mount::injects_errors_and_fills_the_disk,
    output_limits::checker_output_is_bounded,
    output_limits::program_output_is_bounded,
    servers::hanging_client_is_reported,
    servers::ignored_sigterm_is_reported,
    servers::listening_before_recovery_is_not_a_start,
    servers::server_that_does_not_start_is_reported,
    stopped::signal_keeps_the_recording,
    stopped::time_limit_keeps_the_recording,
];

fn main() -> ExitCode {
    let mut arguments = env::args().skip(1);
    match arguments.next() {
        Some(role) if env::var_os(common::ROLE).is_some() => program::roles::play(&role),
        Some(option) if option == harness::RUN_CASE => {
            let wanted = arguments.next().expect("the name of a case follows");
            let (_, case) =
                PARALLEL.iter().chain(ALONE).find(|(name, _)| *name == wanted).expect("the case exists");
            harness::run_case(*case)
        }
        _ => harness::run(PARALLEL, ALONE),
    }
}
