//! Runs the program `redoubt-agent`.

fn main() -> std::process::ExitCode {
    redoubt_agent::main()
}
