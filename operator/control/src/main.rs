//! Runs the program `redoubt-operator`.

fn main() -> std::process::ExitCode {
    redoubt_operator::main()
}
