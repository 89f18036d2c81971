//! Compiles the agent's API, without a protoc on the machine.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    tonic_prost_build::configure().compile_fds(protox::compile(["agent.proto"], ["."])?)?;
    println!("cargo:rerun-if-changed=agent.proto");
    Ok(())
}
