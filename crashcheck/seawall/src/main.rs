//! The `seawall-check` command; see [`seawall_check::cli`].

fn main() -> std::process::ExitCode {
    seawall_check::cli::main()
}
